//! Single-node demo: the node is killed while its consumer holds leases, then restarts and delivers the remaining messages.

mod counters;
mod load;

use std::time::Instant;

use mortarmq_check::{AsText, Verdict};
use mortarmq_client::{Recording, TopicOptions};
use mortarmq_testbed::cluster::Node;
use tempfile::TempDir;

use self::counters::ObservedCounts;
use super::failed;
use super::history::{History, path_info};
use crate::admin::{Admin, AdminArgs};
use crate::child;
use crate::commands::{balance, trace};
use crate::errors::Failure;
use crate::output::{RowArgs, grouped, note};
use crate::session;

/// Runs the single-node demo.
pub(super) async fn demo(folder: &TempDir, rows: RowArgs) -> Result<(), Failure> {
    let mut node = child::start_node(&folder.path().join("data"))?;
    note(format_args!(
        "started a node in {} (pid {}, {})",
        folder.path().display(),
        node.process().pid(),
        node.client_addr
    ));
    let mut counters = ObservedCounts::default();
    let history = History::begin(folder.path(), vec![path_info(TOPIC, GROUP, MAX_ATTEMPTS)])?;
    before_the_kill(&mut node, &mut counters, &history).await?;
    after_the_kill(&node, &mut counters, &history).await?;
    conclude(&node, &counters, history, rows)
}

/// Publishes everything, consumes half, and kills the node while the consumer holds messages.
async fn before_the_kill(node: &mut Node, counters: &mut ObservedCounts, history: &History) -> Result<(), Failure> {
    let client = history.connect_to(&node.client_addr, "first").await?;
    let declared = client.declare_topic(TOPIC, TopicOptions::partitions(PARTITIONS)).await;
    declared.map_err(|error| session::failure(&error))?;
    note(format_args!("created topic {TOPIC} with {PARTITIONS} partitions"));

    let started = Instant::now();
    load::publish(&client, MESSAGES, counters).await?;
    let took = started.elapsed().as_secs_f64();
    let count = grouped(counters.confirmed.len() as u64);
    note(format_args!("published {count} messages in {took:.1} s, each confirmed after its fsync"));

    let mut consumer = load::subscribe(&client).await?;
    load::ack(&mut consumer, MESSAGES / 2, counters).await?;
    let held = load::hold(&mut consumer).await?;
    let acked = grouped(counters.acked.len() as u64);
    note(format_args!("consumed and acked {acked}; the consumer holds {} more without acking them", held.len()));

    note(format_args!("kill -9 {}: the node crashes, and so does its consumer", node.process().pid()));
    let killed = Recording::now_ns();
    node.kill();
    // Drop the consumer only after the kill: with the node running, it would release its leases.
    drop((held, consumer, client));
    *node = child::start_node(&node.data_dir)?;
    history.killed(0, killed, Recording::now_ns());
    note(format_args!("restarted the node (pid {}): {}", node.process().pid(), node.found));
    Ok(())
}

/// Consumes the remaining messages, including those that the lost consumer held.
async fn after_the_kill(node: &Node, counters: &mut ObservedCounts, history: &History) -> Result<(), Failure> {
    let client = history.connect_to(&node.client_addr, "second").await?;
    let mut consumer = load::subscribe(&client).await?;
    note("consuming the rest; the crashed consumer's messages are redelivered when its session expires");
    let started = Instant::now();
    let left = counters.confirmed.len() - counters.acked.len();
    counters.is_restarted = true;
    load::ack(&mut consumer, left, counters).await?;
    let took = started.elapsed().as_secs_f64();
    note(format_args!("consumed and acked {} in {took:.1} s", grouped(left as u64)));
    // Any unexpected message would arrive now. The group counts as drained after two empty reads.
    for _ in 0..2 {
        let surplus = load::hold(&mut consumer).await?;
        counters.surplus.extend(surplus.iter().map(load::message_id));
    }
    consumer.close().await.map_err(|error| session::failure(&error))?;
    client.close().await;
    Ok(())
}

/// Compares confirmed publishes with deliveries, fetches the node's counters and runs the checker.
fn conclude(node: &Node, counters: &ObservedCounts, history: History, rows: RowArgs) -> Result<(), Failure> {
    let admin = Admin::new(&AdminArgs::at(&node.admin_addr))?;
    if let Some((partition, sequence)) = counters.redelivered {
        note(format_args!("\nmessage {sequence} of partition {partition} was delivered twice; its trace shows why:"));
        trace::print(&trace::fetch(&admin, TOPIC, partition, sequence)?, rows)?;
    }
    note("\nthe node's balance:");
    let balance = balance::fetch(&admin, Some(TOPIC))?;
    balance::print(&balance, rows)?;
    let report = history.judge(&balance, false)?;
    let mut faults = counters.faults(&balance);
    if report.verdict != Verdict::Ok {
        faults.push(format!("the checker's verdict is not OK:\n{}", AsText(&report)));
    }
    if faults.is_empty() {
        let count = grouped(counters.confirmed.len() as u64);
        note(format_args!(
            "\n{count} confirmed, {count} acked exactly once: none was lost, and none was redelivered after its ack"
        ));
        let judged = report.rules.iter().filter(|line| line.judged > 0).count();
        note(format_args!(
            "checked the clients' history against {judged} rules (mortarmq check):\nverdict: {}",
            report.verdict.word()
        ));
        return Ok(());
    }
    Err(failed(&faults.join("; ")))
}

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const PARTITIONS: u16 = 4;
const MESSAGES: usize = 2_000;
/// The default attempt limit of a group.
const MAX_ATTEMPTS: u32 = 5;
