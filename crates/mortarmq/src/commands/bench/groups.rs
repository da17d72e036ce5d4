//! The `groups` profile: transactions against a separate publish and ack, and an exclusive group against a shared one.

use std::time::Instant;

use mortarmq_client::{Client, ConsumerOptions, Delivery, Message, Producer, ProducerOptions};
use tokio::task::JoinSet;

use super::consume;
use super::measure::{Extent, Plan, Sample};
use super::phase::{Kind, Load, Phase};
use super::target::Target;
use crate::bench::Recorder;
use crate::errors::Failure;
use crate::session;

/// A workload on a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupPhase {
    work: Work,
    /// The earlier phase whose rate this one is compared with.
    pub(super) compared_with: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// Acks each message in a shared group.
    Shared,
    /// Acks each message in an exclusive group.
    Exclusive,
    /// Publishes each batch of deliveries to another topic, waits for the confirmation, and acks it.
    Separate,
    /// Does the same in one transaction.
    Transaction,
}

/// Returns the phases of the profile.
pub(super) fn phases(value_bytes: u32) -> Vec<Phase> {
    let phase =
        |name, work, load, compared_with| Phase { name, kind: Kind::Group(GroupPhase { work, compared_with }), load };
    let consume = Load { consumers: 4, credit: 256, value_bytes, ..Load::default() };
    let single = Load { consumers: 1, batch: 1, ..consume };
    let batches = Load { batch: 100, credit: 1000, ..single };
    vec![
        phase("shared", Work::Shared, consume, None),
        phase("exclusive", Work::Exclusive, consume, Some("shared")),
        phase("separate-1", Work::Separate, single, None),
        phase("transaction-1", Work::Transaction, single, Some("separate-1")),
        phase("separate-100", Work::Separate, batches, None),
        phase("transaction-100", Work::Transaction, batches, Some("separate-100")),
    ]
}

/// Runs a phase on an existing topic.
pub(super) async fn run(
    target: &Target,
    topic: &str,
    phase: GroupPhase,
    load: Load,
    extent: Extent,
) -> Result<Sample, Failure> {
    let shared = ConsumerOptions::default();
    match phase.work {
        Work::Shared => consume::backlog(target, topic, load, extent, shared).await,
        Work::Exclusive => consume::backlog(target, topic, load, extent, shared.exclusive()).await,
        Work::Separate | Work::Transaction => {
            let output = format!("{topic}-output");
            let client = target.make_topic(&output).await?;
            let work =
                async |clients, plan: &Plan| forward_all(clients, plan, &output, phase.work, extent.backlog).await;
            let sample = consume::on_backlog(target, topic, (load, extent), shared, work).await;
            client.delete_topic(&output).await?;
            sample
        }
    }
}

/// Forwards messages on one connection until the measurement window ends or the backlog is empty.
async fn forward_all(
    clients: Vec<Client>,
    plan: &Plan,
    output: &str,
    work: Work,
    backlog: u64,
) -> Result<Recorder, Failure> {
    let options = ProducerOptions { max_outstanding: usize::from(plan.load.credit), ..ProducerOptions::default() };
    let producer = clients[0].producer(output, options).await?;
    let mut consumer = consume::subscribe(clients, plan, ConsumerOptions::default()).await?.remove(0);
    let (mut acked, mut open, mut batch) = (Recorder::new(plan.span), JoinSet::new(), Vec::new());
    let mut check = tokio::time::interval(consume::CHECK_PERIOD);
    while !plan.span.is_over() && acked.messages() < backlog {
        tokio::select! {
            biased;
            Some(done) = open.join_next() => {
                let (begun, count) = done.expect("a forwarding task panicked")?;
                acked.record(begun, count);
            }
            Some(delivery) = consumer.next() => {
                batch.push(delivery?);
                if batch.len() == usize::from(plan.load.batch) {
                    open.spawn(forward(producer.clone(), std::mem::take(&mut batch), work));
                }
            }
            _ = check.tick() => {}
        }
    }
    open.join_all().await;
    drop(batch);
    consumer.close().await?;
    Ok(acked)
}

/// Publishes and acks one batch. Returns when it began, and its size.
async fn forward(producer: Producer, batch: Vec<Delivery>, work: Work) -> Result<(Instant, u64), Failure> {
    let (begun, count) = (Instant::now(), batch.len() as u64);
    let messages: Vec<_> = batch.iter().map(|delivery| Message::of(&delivery.value)).collect();
    let published = match (work, &messages[..]) {
        (Work::Transaction, _) => producer.publish_and_ack(&messages, &Vec::from_iter(&batch)).await.map(drop),
        (_, [message]) => producer.publish(message.clone()).await.map(drop),
        _ => producer.publish_batch(&messages).await.map(drop),
    };
    published.map_err(|rejection| rejection.error)?;
    if work != Work::Transaction {
        for receipt in Vec::from_iter(batch.iter().map(Delivery::ack)) {
            session::is_settled(receipt.await)?;
        }
    }
    Ok((begun, count))
}
