//! Workload consumers, and how they handle each message.

use std::time::{Duration, Instant};

use mortarmq_client::{Consumer, ConsumerOptions, Delivery, PullOptions};
use mortarmq_util::Rng;
use tokio::task::JoinSet;

use super::site::{AUDIT, BILLING, CHILD_GROUP, GROUPS, LEASE_MS, Phase, Site, TOPIC, id_of};

/// How a consumer gets its messages and keeps its leases.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    topic: &'static str,
    pub(crate) group: &'static str,
    is_pulling: bool,
    is_renewing: bool,
}

/// The consumers that run for the whole workload. The last one of each group lets its leases expire.
pub(crate) const STYLES: &[Style] = &[
    Style::pushed(BILLING),
    Style { is_pulling: true, ..Style::pushed(BILLING) },
    Style { is_pulling: true, is_renewing: false, ..Style::pushed(BILLING) },
    Style::pushed(AUDIT),
    Style { is_pulling: true, is_renewing: false, ..Style::pushed(AUDIT) },
];

impl Style {
    /// A push consumer that renews its leases.
    pub(crate) const fn pushed(group: &'static str) -> Self {
        Self { topic: TOPIC, group, is_pulling: false, is_renewing: true }
    }

    /// The consumer of a child.
    pub(crate) const fn of_child(topic: &'static str) -> Self {
        Self { topic, ..Self::pushed(CHILD_GROUP.name) }
    }

    pub(crate) fn options(self) -> ConsumerOptions {
        let groups = if self.topic == TOPIC { GROUPS } else { &[CHILD_GROUP] };
        let group = groups.iter().find(|group| group.name == self.group);
        let options = group.map(|group| group.options()).unwrap_or_default();
        let credit_messages = if self.is_pulling { Some(0) } else { Some(PUSH_CREDIT) };
        ConsumerOptions { credit_messages, renew: self.is_renewing, ..options }
    }
}

/// Consumes until all groups are empty.
///
/// # Errors
/// If the consumer ends unexpectedly.
pub(crate) async fn run(site: Site, style: Style, number: usize, mut rng: Rng) -> Result<(), String> {
    let told = |error: &dyn std::fmt::Display| format!("a consumer of {}/{}: {error}", style.topic, style.group);
    let client = site.connect(style.group, number).await;
    let mut consumer =
        client.consumer(style.topic, style.group, style.options()).await.map_err(|error| told(&error))?;
    let mut settles = JoinSet::new();
    loop {
        let deliveries = tokio::select! {
            () = site.reached(Phase::End) => break,
            deliveries = next(&site, &mut consumer, style) => deliveries.map_err(|error| told(&error))?,
        };
        for delivery in deliveries {
            settles.spawn(treat(site.clone(), delivery, style, rng.fork()));
        }
        while settles.try_join_next().is_some() {}
    }
    while settles.join_next().await.is_some() {}
    consumer.close().await.map_err(|error| told(&error))?;
    client.close().await;
    Ok(())
}

/// Receives and counts the next deliveries.
pub(crate) async fn next(site: &Site, consumer: &mut Consumer, style: Style) -> Result<Vec<Delivery>, String> {
    let deliveries = if style.is_pulling {
        let options = PullOptions { max_messages: 16, wait_ms: 200, ..PullOptions::default() };
        consumer.pull(options).await.map_err(|error| error.to_string())?
    } else {
        let next = consumer.next().await.ok_or_else(|| "the subscription ended unexpectedly".to_owned())?;
        vec![next.map_err(|error| error.to_string())?]
    };
    for delivery in &deliveries {
        note(site, &format!("{}/{}", style.topic, style.group), delivery);
    }
    Ok(deliveries)
}

/// Counts a delivery for the group at `path`.
pub(crate) fn note(site: &Site, path: &str, delivery: &Delivery) {
    if let Some(id) = id_of(&delivery.value) {
        site.tally.delivered(path, &id);
    }
    site.tally.saw_clock(delivery.published_at.get());
}

/// Acks a delivery, and counts the ack if it is confirmed.
pub(crate) async fn ack(site: &Site, delivery: &Delivery) {
    if delivery.ack().await.is_ok() {
        site.tally.acked();
    }
}

/// Handles one message in a random way. The history records the response to each settle.
async fn treat(site: Site, delivery: Delivery, style: Style, mut rng: Rng) {
    if site.phase() > Phase::Load {
        return ack(&site, &delivery).await;
    }
    match rng.below(100) {
        0..6 => {
            let _ = delivery.nack(0, "not now").await;
        }
        6..9 => {
            let _ = delivery.release().await;
        }
        9 if style.topic == TOPIC => {
            let _ = delivery.dead_letter("no use").await;
        }
        10..16 => {
            tokio::time::sleep(rng.ms(5, 100)).await;
            let _ = delivery.extend().await;
            tokio::time::sleep(rng.ms(5, 100)).await;
            ack(&site, &delivery).await;
        }
        // Let the lease expire. Do not drop the delivery: on resume the broker may immediately release deliveries that the
        // consumer does not list, and the history cannot show that one was not listed.
        16 if !style.is_renewing => {
            let _ = tokio::time::timeout(FORGOTTEN, site.reached(Phase::Calm)).await;
            ack(&site, &delivery).await;
        }
        // Hold for longer than a lease. A renewed lease must stay with this consumer, even across a failover.
        17 if style.is_renewing => {
            tokio::time::sleep(Duration::from_millis(LEASE_MS) + rng.ms(100, 600)).await;
            ack(&site, &delivery).await;
        }
        // Ack twice, after the lease may have expired.
        17..20 if !style.is_renewing => {
            tokio::time::sleep(Duration::from_millis(LEASE_MS) + rng.ms(100, 600)).await;
            ack(&site, &delivery).await;
            let _ = delivery.ack().await;
        }
        20..30 => {
            tokio::time::sleep(rng.ms(1, 50)).await;
            ack(&site, &delivery).await;
        }
        _ => ack(&site, &delivery).await,
    }
}

/// Acks some deliveries and holds the others until `life` has passed. Returns the held deliveries, consumer and client.
pub(crate) async fn live(
    site: &Site,
    group: &'static str,
    life: Duration,
    rng: &mut Rng,
) -> Option<impl Sized + use<>> {
    let style = Style::pushed(group);
    let end = Instant::now() + life;
    let left = || end.saturating_duration_since(Instant::now());
    let client = tokio::time::timeout(left(), site.connect("mortal", 0)).await.ok()?;
    let consumer = tokio::time::timeout(left(), client.consumer(TOPIC, group, style.options())).await;
    let mut consumer = consumer.ok()?.ok()?;
    let mut held = Vec::new();
    while let Ok(Ok(deliveries)) = tokio::time::timeout(left(), next(site, &mut consumer, style)).await {
        for delivery in deliveries {
            if rng.below(3) > 0 {
                drop(delivery.ack());
            } else {
                held.push(delivery);
            }
        }
    }
    Some((held, consumer, client))
}

/// Longer than a lease plus most outages, which do not count against a lease.
const FORGOTTEN: Duration = Duration::from_secs(8);
/// Small, so that a consumer holds few leases when it dies.
const PUSH_CREDIT: u16 = 64;
