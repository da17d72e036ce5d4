//! Single-node demo: the node is killed while its consumer holds leases, then restarts and delivers the remaining messages.

use std::time::{Duration, Instant};

use mortarmq_check::Options;
use mortarmq_client::{ConsumerOptions, Recording, TopicOptions};
use mortarmq_testbed::cluster::Node;
use mortarmq_testbed::workload::{self, Received, Subscription, Tasks, Traffic, Workload};
use tempfile::TempDir;

use super::orders::{BILLING, Orders, PARTITIONS, TOPIC, order, path, path_info};
use crate::admin::{Admin, AdminArgs};
use crate::child;
use crate::commands::{balance, trace};
use crate::errors::Failure;
use crate::output::{RowArgs, grouped, note};

/// Runs the single-node demo.
pub(super) async fn demo(folder: &TempDir, rows: RowArgs) -> Result<(), Failure> {
    let mut node = child::start_node(&folder.path().join("data"))?;
    note(format_args!(
        "started a node in {} (pid {}, {})",
        folder.path().display(),
        node.process().pid(),
        node.client_addr
    ));

    let orders = Orders::new(folder.path(), vec![path_info(BILLING)])?;
    before_the_kill(&mut node, &orders).await?;
    after_the_kill(&node, &orders).await?;
    conclude(&node, &orders, rows)
}

/// Publishes everything, consumes half, and kills the node while the consumer holds messages.
async fn before_the_kill(node: &mut Node, orders: &Orders) -> Result<(), Failure> {
    let workload = orders.workload([&*node]);
    workload.create_topic(TopicOptions::partitions(PARTITIONS)).await?;
    note(format_args!("created topic {TOPIC} with {PARTITIONS} partitions"));

    let started = Instant::now();
    workload.clone().produce("producer".to_owned(), Traffic::default(), (0..MESSAGES).map(order)).await?;
    let took = started.elapsed().as_secs_f64();
    let count = grouped(orders.confirmed());
    note(format_args!("published {count} messages in {took:.1} s, each confirmed after its fsync"));

    let mut consumer = subscribe(&workload, "first").await?;
    ack_until(&mut consumer, orders, MESSAGES / 2).await?;
    let held = hold(&mut consumer).await?;
    let acked = grouped(orders.acked(BILLING));
    note(format_args!("consumed and acked {acked}; the consumer holds {} more without acking them", held.len()));

    note(format_args!("kill -9 {}: the node crashes, and so does its consumer", node.process().pid()));
    let killed_ns = Recording::now_ns();
    node.kill();
    // Drop the consumer only after the kill: with the node running, it would release its leases.
    drop((held, consumer));
    *node = child::start_node(&node.data_dir)?;
    orders.history.record_fault("kill", Some(0), killed_ns);
    note(format_args!("restarted the node (pid {}): {}", node.process().pid(), node.found));
    Ok(())
}

/// Consumes the remaining messages, including those that the lost consumer held.
async fn after_the_kill(node: &Node, orders: &Orders) -> Result<(), Failure> {
    let mut consumer = subscribe(&orders.workload([node]), "second").await?;
    note("consuming the rest; the crashed consumer's messages are redelivered when its session expires");

    let started = Instant::now();
    let left = MESSAGES - orders.acked(BILLING);
    ack_until(&mut consumer, orders, MESSAGES).await?;
    let took = started.elapsed().as_secs_f64();
    note(format_args!("consumed and acked {} in {took:.1} s", grouped(left)));

    // Any unexpected message would arrive now, and show in the tally. The group counts as drained after two empty reads.
    for _ in 0..2 {
        hold(&mut consumer).await?;
    }
    Ok(consumer.close().await?)
}

/// Compares confirmed publishes with deliveries, fetches the node's counters and runs the checker.
fn conclude(node: &Node, orders: &Orders, rows: RowArgs) -> Result<(), Failure> {
    let admin = Admin::new(&AdminArgs::at(&node.admin_addr))?;
    if let Some((partition, sequence)) = orders.tally.redelivered().into_values().min() {
        note(format_args!("\nmessage {sequence} of partition {partition} was delivered twice; its trace shows why:"));
        trace::print(&trace::fetch(&admin, TOPIC, partition, sequence)?, rows)?;
    }

    note("\nthe node's balance:");
    let balance = balance::fetch(&admin, Some(TOPIC))?;
    balance::print(&balance, rows)?;

    let violations = orders.tally.violations(&balance, &[(path(BILLING), 0)]);
    let rules = orders.check(&balance, &Options::default(), violations)?;
    let count = grouped(orders.confirmed());
    note(format_args!(
        "\n{count} confirmed, {count} acked exactly once: none was lost, and none was redelivered after its ack"
    ));
    note(format_args!("checked the clients' history against {rules} rules (mortarmq check):\nverdict: OK"));
    Ok(())
}

/// Subscribes a consumer with a short session timeout, which keeps the demo short.
async fn subscribe(workload: &Workload, name: &str) -> workload::Result<Subscription> {
    let options = ConsumerOptions::default()
        .set("session_ms", 2000)
        .set("retry_backoff_base_ms", 100)
        .set("retry_backoff_max_ms", 1000);
    workload.subscribe(name, BILLING, options).await
}

/// Acks messages until the group has exactly `total` confirmed acks.
async fn ack_until(consumer: &mut Subscription, orders: &Orders, total: u64) -> workload::Result {
    let mut acks = Tasks::default();
    while orders.acked(BILLING) < total {
        for _ in orders.acked(BILLING)..total {
            for received in consumer.receive().await? {
                acks.spawn(async move { received.ack().await });
            }
        }
        acks.join().await?;
    }
    Ok(())
}

/// Receives up to [`HELD`] available messages without acking them.
async fn hold(consumer: &mut Subscription) -> workload::Result<Vec<Received>> {
    let mut held = Vec::new();
    while held.len() < HELD
        && let Ok(batch) = tokio::time::timeout(HOLD_PAUSE, consumer.receive()).await
    {
        held.extend(batch?);
    }
    Ok(held)
}

const MESSAGES: u64 = 2_000;
/// The number of messages that the consumer holds when it crashes.
const HELD: usize = 20;
const HOLD_PAUSE: Duration = Duration::from_millis(500);
