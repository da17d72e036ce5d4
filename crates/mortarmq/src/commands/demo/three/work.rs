//! Workload of the three-node demo: a producer of numbered orders, and consumers in three groups.

use std::time::Duration;

use mortarmq_client::{ConsumerOptions, TopicOptions};
use mortarmq_testbed::workload::http::{HttpWorkload, Style};
use mortarmq_testbed::workload::{Clients, Pace, Received, Result, Traffic, Workload, id_of, is_settled};

use super::{AUDIT, DEAD_ORDER, MAX_ATTEMPTS, SHIPPING};
use crate::commands::demo::orders::{BILLING, Orders, PARTITIONS, order};

/// Creates the topic and its groups, and starts the clients. The HTTP consumer tries `urls` in order.
pub(super) async fn start(workload: Workload, orders: &Orders, urls: Vec<String>) -> Result<Clients> {
    workload.create_topic(TopicOptions::partitions(PARTITIONS)).await?;
    let mut clients = Clients::new(&workload);

    // These settings keep the demo short.
    let options = ConsumerOptions::default()
        .set("max_attempts", MAX_ATTEMPTS)
        .set("retry_backoff_base_ms", 100)
        .set("retry_backoff_max_ms", 1000);
    for group in [BILLING, BILLING, SHIPPING] {
        let subscription = workload.subscribe(group, group, options.clone()).await?;
        clients.consumers.spawn(subscription.consume(move |received| settle(received, group)));
    }

    let http = HttpWorkload::new(workload.clone(), orders.history.clone(), orders.tally.clone(), urls, HTTP_TIMEOUT);
    http.start_acking(&mut clients, AUDITOR).await?;

    let traffic = Traffic { pace: Some(Pace::Average(Duration::from_secs(1) / RATE)), ..Traffic::default() };
    clients.producers.spawn(workload.produce("producer".to_owned(), traffic, (0..).map(order)));
    Ok(clients)
}

/// Acks a delivery, except that billing nacks one order every time and some others on their first attempt.
async fn settle(received: Received, group: &str) -> Result {
    let delivery = &received.delivery;
    let order = id_of(&delivery.value).and_then(|id| id.parse::<u64>().ok());
    let order = order.ok_or_else(|| "received a message that is not an order".to_owned())?;

    let error = match group {
        BILLING if order == DEAD_ORDER => "no such customer",
        BILLING if order % NACK_EVERY == 0 && delivery.attempt.get() == 1 => "the card reader is offline",
        _ => return received.ack().await,
    };
    is_settled(delivery.nack(0, error).await)?;
    Ok(())
}

/// Orders per second: enough to have many in flight at the kill, but light even for a slow machine.
pub(super) const RATE: u32 = 500;
/// The HTTP consumer. Its lease is longer than a failover, but short enough that a lost response does not stall the demo.
pub(super) const AUDITOR: Style = Style { group: AUDIT, is_ordered: true, max: Some(100), lease_ms: Some(5000) };
const HTTP_TIMEOUT: Duration = Duration::from_secs(15);
/// Billing nacks every Nth order on its first attempt.
const NACK_EVERY: u64 = 40;
