//! Consumer load: receives and acks messages, with many acks in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortarmq_client::{Client, Consumer, ConsumerOptions, SettleReceipt};
use tokio::task::JoinSet;

use super::measure::{Extent, Plan, Sample, watched};
use super::payload::made_at;
use super::phase::Load;
use super::publish;
use super::target::Target;
use crate::bench::{Recorder, Span};
use crate::errors::Failure;
use crate::session;

/// Latencies recorded by the consumers during the measurement window.
pub(super) struct Consumed {
    /// Per message, from the publish call to the delivery.
    pub(super) delivered: Recorder,
    /// Per ack, from the call to the response.
    pub(super) acked: Recorder,
}

/// Publishes a backlog, and measures how fast a group with these options acks it.
pub(super) async fn backlog(
    target: &Target,
    topic: &str,
    load: Load,
    extent: Extent,
    group: ConsumerOptions,
) -> Result<Sample, Failure> {
    let work = async |clients, plan: &Plan| {
        let consumers = subscribe(clients, plan, group.clone()).await?;
        Ok(run(consumers, plan, Some(extent.backlog)).await?.acked)
    };
    on_backlog(target, topic, (load, extent), group.clone(), work).await
}

/// Publishes a backlog, and measures `work`, which gets one connection per consumer and returns its acks.
pub(super) async fn on_backlog(
    target: &Target,
    topic: &str,
    (load, extent): (Load, Extent),
    group: ConsumerOptions,
    work: impl AsyncFnOnce(Vec<Client>, &Plan) -> Result<Recorder, Failure>,
) -> Result<Sample, Failure> {
    // No warm-up: the broker sends a full window of messages as soon as a consumer subscribes.
    let epoch = Instant::now();
    let plan = || Plan { topic: topic.to_owned(), load, span: Span::after(Duration::ZERO, extent.length), epoch };
    let client = target.connect().await?;
    // The group must exist first, so that a baseline server keeps the backlog.
    let consumer = client.consumer(topic, GROUP, ConsumerOptions { credit_messages: Some(0), ..group }).await?;
    consumer.close().await?;
    publish::fill(&client, &plan(), extent.backlog).await?;
    let clients = target.connect_all(load.consumers).await?;
    let plan = plan();
    let (acked, used) = watched(target, plan.span, work(clients, &plan)).await?;
    Ok(Sample::of(&acked, acked.drain_time(extent.backlog), used))
}

/// Subscribes one consumer on each connection.
pub(super) async fn subscribe(
    clients: Vec<Client>,
    plan: &Plan,
    group: ConsumerOptions,
) -> Result<Vec<Consumer>, Failure> {
    let mut consumers = Vec::with_capacity(clients.len());
    for client in clients {
        let options = ConsumerOptions {
            credit_messages: Some(plan.load.credit),
            credit_bytes: Some(CREDIT_BYTES),
            ..group.clone()
        };
        consumers.push(client.consumer(&plan.topic, GROUP, options).await?);
    }
    Ok(consumers)
}

/// Consumes until the measurement window ends or `backlog` messages are acked.
pub(super) async fn run(consumers: Vec<Consumer>, plan: &Plan, backlog: Option<u64>) -> Result<Consumed, Failure> {
    let left = Arc::new(AtomicU64::new(backlog.unwrap_or(u64::MAX)));
    let mut tasks = JoinSet::new();
    for consumer in consumers {
        tasks.spawn(one(consumer, plan.clone(), Arc::clone(&left)));
    }
    let mut all = Consumed { delivered: Recorder::new(plan.span), acked: Recorder::new(plan.span) };
    while let Some(ended) = tasks.join_next().await {
        let part = ended.expect("a consumer task panicked")?;
        all.delivered.add(&part.delivered);
        all.acked.add(&part.acked);
    }
    Ok(all)
}

async fn one(mut consumer: Consumer, plan: Plan, left: Arc<AtomicU64>) -> Result<Consumed, Failure> {
    let mut all = Consumed { delivered: Recorder::new(plan.span), acked: Recorder::new(plan.span) };
    let mut open = VecDeque::new();
    let mut check = tokio::time::interval(CHECK_PERIOD);
    while !plan.span.is_over() && left.load(Ordering::Relaxed) > 0 {
        tokio::select! {
            biased;
            begun = first(&mut open), if !open.is_empty() => {
                all.acked.record(begun?, 1);
                // Another consumer may have acked the last message, so saturate at 0.
                let _ = left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            }
            next = consumer.next() => {
                let Some(delivery) = next else { break };
                let delivery = delivery?;
                let now = Instant::now();
                if let Some(made) = made_at(plan.epoch, &delivery.value) {
                    all.delivered.record_at(made, now, 1);
                }
                open.push_back((now, delivery.ack()));
            }
            _ = check.tick() => {}
        }
    }
    consumer.close().await?;
    Ok(all)
}

/// Waits for the response to the oldest ack and returns its send time. The ack stays in the queue until then, because
/// `select!` may drop this future.
async fn first(open: &mut VecDeque<(Instant, SettleReceipt)>) -> Result<Instant, Failure> {
    let (begun, receipt) = open.front_mut().expect("the caller checked that an ack is in flight");
    let begun = *begun;
    // An ack that is rejected because its lease was lost still counts as a response.
    session::is_settled(receipt.await)?;
    open.pop_front();
    Ok(begun)
}

const GROUP: &str = "bench";
/// Large enough that byte credit is never the bottleneck.
const CREDIT_BYTES: u32 = 64 * 1024 * 1024;
/// How often an idle consumer checks whether the phase has ended.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(50);
