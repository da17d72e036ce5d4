//! The consumers of the mixed workload, and how they handle each message.

use std::sync::Arc;
use std::time::Duration;

use mortarmq_client::ConsumerOptions;
use mortarmq_util::Rng;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{AUDIT, BILLING, CHILD_GROUP, LEASE_MS, Mix};
use crate::workload::{Clients, Phase, Received, Result, Subscription, id_of};

/// A way to handle a delivery. A consumer to which it does not apply acks at once.
#[derive(Clone, Copy, Debug)]
pub enum Handling {
    /// Nack for a retry.
    Nack,
    /// Release without counting the attempt.
    Release,
    /// Dead-letter. Not for children.
    DeadLetter,
    /// Extend the lease, then ack.
    Extend,
    /// Ack after a short pause.
    Slow,
    /// Drop without settling. Not for a strict check: on resume the broker may immediately release deliveries that the
    /// consumer does not list, and the history cannot show that one was not listed.
    Drop,
    /// Hold until the lease has expired, then ack. Only without renewal.
    Expire,
    /// Ack twice, after the lease may have expired. Only without renewal.
    AckLateTwice,
    /// Hold for longer than a lease, which must stay with the consumer even across a failover. Only with renewal.
    Hold,
}

/// How a consumer gets its messages and keeps its leases.
#[derive(Clone, Copy, Debug)]
struct Style {
    child: Option<&'static str>,
    group: &'static str,
    is_pulling: bool,
    is_renewing: bool,
}

impl Mix {
    /// Starts the consumer of the child with this index.
    pub fn start_child_consumer(&self, index: usize, clients: &mut Clients, rng: &mut Rng) {
        let style = Style { child: Some(self.children[index].name), ..Style::pushed(CHILD_GROUP) };
        clients.consumers.spawn(self.clone().consume(style, index, rng.fork()));
    }

    /// Starts the consumers of both groups.
    pub fn start_consumers(&self, clients: &mut Clients, rng: &mut Rng) {
        for (number, style) in STYLES.into_iter().enumerate() {
            clients.consumers.spawn(self.clone().consume(style, number, rng.fork()));
        }

        for group in [BILLING, AUDIT] {
            let mix = self.clone();
            let rng = rng.fork();
            // These stop with the producers, so that the groups can drain.
            clients.producers.spawn_blocking(move || mix.crash_repeatedly(group, rng));
        }
    }

    async fn subscribe(&self, name: &str, style: Style, node: usize) -> Result<Subscription> {
        let topic = style.child.unwrap_or(&self.workload.topic);
        let credit_messages = Some(if style.is_pulling { 0 } else { PUSH_CREDIT });
        let options = ConsumerOptions { credit_messages, renew: style.is_renewing, ..self.options(topic, style.group) };
        self.workload.on_topic(topic).via_node(node).subscribe(name, style.group, options).await
    }

    async fn consume(self, style: Style, node: usize, mut rng: Rng) -> Result {
        let subscription = self.subscribe(style.group, style, node).await?;
        let mix = Arc::new(self);
        let handle = move |received| {
            let handled = Arc::clone(&mix).handle(received, style, rng.fork());
            async move {
                handled.await;
                Ok(())
            }
        };
        subscription.consume(handle).await
    }

    /// Handles one message in a random way. Ignores the responses, because the history records them for the checker.
    async fn handle(self: Arc<Self>, received: Received, style: Style, mut rng: Rng) {
        let delivery = &received.delivery;
        if self.workload.phase() > Phase::Load {
            return drop(received.ack().await);
        }
        if self.has_poison && style.group == BILLING && id_of(&delivery.value).is_some_and(|id| id.ends_with("77")) {
            return drop(delivery.nack(0, "poison").await);
        }

        let beyond_lease = Duration::from_millis(LEASE_MS) + rng.ms(100, 600);
        match self.choose_handling(&mut rng) {
            Some(Handling::Nack) => return drop(delivery.nack(0, "not now").await),
            Some(Handling::Release) => return drop(delivery.release().await),
            Some(Handling::DeadLetter) if style.child.is_none() => return drop(delivery.dead_letter("no use").await),
            Some(Handling::Drop) => return,
            Some(Handling::Slow) => sleep(rng.ms(1, 50)).await,
            Some(Handling::Hold) if style.is_renewing => sleep(beyond_lease).await,
            Some(Handling::Extend) => {
                sleep(rng.ms(5, 100)).await;
                let _ = delivery.extend().await;
                sleep(rng.ms(5, 100)).await;
            }
            Some(Handling::Expire) if !style.is_renewing => {
                let _ = timeout(UNTIL_EXPIRED, self.workload.reached(Phase::Drain)).await;
            }
            Some(Handling::AckLateTwice) if !style.is_renewing => {
                sleep(beyond_lease).await;
                let _ = received.ack().await;
                return drop(delivery.ack().await);
            }
            Some(Handling::DeadLetter | Handling::Hold | Handling::Expire | Handling::AckLateTwice) | None => {}
        }
        let _ = received.ack().await;
    }

    fn choose_handling(&self, rng: &mut Rng) -> Option<Handling> {
        let mut roll = rng.below(100);
        for (percent, handling) in self.handlings {
            if roll < *percent {
                return Some(*handling);
            }
            roll -= percent;
        }
        None
    }

    /// Runs consumers that crash while holding leases. Their messages are redelivered when their sessions expire.
    fn crash_repeatedly(&self, group: &'static str, mut rng: Rng) -> Result {
        while self.workload.phase() == Phase::Load {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| format!("cannot start a consumer's runtime: {error}"))?;
            let held = runtime.block_on(self.collect_leases(group, &mut rng));

            // The connection is a task of this runtime, so it closes without notifying the node.
            drop(runtime);
            match held {
                Err(error) if !self.workload.retries_rejected_clients => return Err(error),
                held => drop(held),
            }
            std::thread::sleep(rng.ms(100, 500));
        }
        Ok(())
    }

    /// For about a second, acks some deliveries and holds the others. Returns `None` if subscribing took as long.
    async fn collect_leases(
        &self,
        group: &'static str,
        rng: &mut Rng,
    ) -> Result<Option<(Vec<Received>, Subscription)>> {
        let lifetime = rng.ms(300, 1_200);
        let Ok(subscription) = tokio::time::timeout(lifetime, self.subscribe("mortal", Style::pushed(group), 0)).await
        else {
            return Ok(None);
        };
        let mut subscription = subscription?;

        let end = Instant::now() + lifetime;
        let mut held = Vec::new();
        while let Ok(batch) = timeout_at(end, subscription.receive()).await {
            for received in batch? {
                if rng.one_in(3) {
                    held.push(received);
                } else {
                    drop(received.delivery.ack());
                }
            }
        }
        Ok(Some((held, subscription)))
    }
}

impl Style {
    /// A push consumer that renews its leases.
    const fn pushed(group: &'static str) -> Self {
        Self { child: None, group, is_pulling: false, is_renewing: true }
    }
}

/// The consumers that run for the whole workload. The last one of each group lets its leases expire.
const STYLES: [Style; 5] = [
    Style::pushed(BILLING),
    Style { is_pulling: true, ..Style::pushed(BILLING) },
    Style { is_pulling: true, is_renewing: false, ..Style::pushed(BILLING) },
    Style::pushed(AUDIT),
    Style { is_pulling: true, is_renewing: false, ..Style::pushed(AUDIT) },
];
/// Longer than a lease plus most outages, which do not count against a lease.
const UNTIL_EXPIRED: Duration = Duration::from_secs(8);
/// Small, so that a consumer holds few leases when it crashes.
const PUSH_CREDIT: u16 = 64;
