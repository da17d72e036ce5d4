//! Producer load: pipelined or paced single publishes, or batches.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_client::{Client, Producer, ProducerOptions};
use tokio::task::JoinSet;

use super::measure::Plan;
use super::payload::Payload;
use crate::bench::Recorder;
use crate::errors::Failure;

/// Publishes on all connections until the measurement window ends and every request has a response.
pub(super) async fn run(clients: Vec<Client>, plan: &Plan) -> Result<Recorder, Failure> {
    let mut tasks = JoinSet::new();
    for client in clients {
        for _ in 0..plan.load.lines {
            let (client, plan, number) = (client.clone(), plan.clone(), tasks.len());
            tasks.spawn(async move {
                let producer = producer(&client, &plan).await?;
                if plan.load.batch > 1 {
                    batches(producer, &plan).await
                } else if let Some(rate) = plan.load.rate {
                    paced(&producer, &plan, number, rate).await
                } else {
                    singles(&producer, &plan, number).await
                }
            });
        }
    }
    Recorder::merge(plan.span, tasks).await
}

/// Publishes at least `messages` messages in batches, as fast as possible.
pub(super) async fn fill(client: &Client, plan: &Plan, messages: u64) -> Result<(), Failure> {
    let load = super::phase::Load { outstanding: 1000, batch: FILL_BATCH, ..plan.load };
    let plan = Plan { load, ..plan.clone() };
    let producer = Arc::new(producer(client, &plan).await?);
    let mut loops = JoinSet::new();
    let of_each = messages.div_ceil(u64::from(FILL_BATCH)).div_ceil(u64::from(load.batches_under_way()));
    for _ in 0..load.batches_under_way() {
        let (producer, mut payload) = (Arc::clone(&producer), Payload::new(&plan, loops.len()));
        loops.spawn(async move {
            for _ in 0..of_each {
                payload.next();
                let batch = vec![payload.message(); usize::from(FILL_BATCH)];
                producer.publish_batch(&batch).await.map_err(|rejection| rejection.error)?;
            }
            Ok::<_, Failure>(())
        });
    }
    while let Some(ended) = loops.join_next().await {
        ended.expect("a batch task panicked")?;
    }
    Ok(())
}

async fn singles(producer: &Producer, plan: &Plan, number: usize) -> Result<Recorder, Failure> {
    let mut recorder = Recorder::new(plan.span);
    let mut payload = Payload::new(plan, number);
    let mut open = VecDeque::with_capacity(usize::from(plan.load.outstanding));
    loop {
        if open.len() < usize::from(plan.load.outstanding) && !plan.span.is_over() {
            let begun = payload.next();
            let receipt = producer.send(payload.message()).await?;
            open.push_back((begun, receipt));
            continue;
        }
        let Some((begun, receipt)) = open.pop_front() else { return Ok(recorder) };
        receipt.await.map_err(|rejection| rejection.error)?;
        recorder.record(begun, 1);
    }
}

/// Publishes this stream's share of `rate` on a fixed schedule. Latency counts from when a message was due, so a stall also
/// counts for the messages that it kept from being sent. Only the lateness of the timer is left out.
async fn paced(producer: &Producer, plan: &Plan, number: usize, rate: u32) -> Result<Recorder, Failure> {
    let streams = usize::from(plan.load.producers) * usize::from(plan.load.lines);
    let start = Instant::now();
    let schedule = (number as u64..).step_by(streams).map(|count| start + Duration::from_secs(count) / rate);
    let (sent, mut receipts) = tokio::sync::mpsc::channel(usize::from(plan.load.outstanding));

    let send = async move {
        let mut payload = Payload::new(plan, number);
        let mut woken = start;
        for due in schedule.take_while(|due| *due < plan.span.end && !plan.span.is_over()) {
            if due > Instant::now() {
                tokio::time::sleep_until(due.into()).await;
                woken = Instant::now();
            }

            payload.next();
            let receipt = producer.send(payload.message()).await?;
            // The receiver is dropped only together with this future.
            let _ = sent.send((due.max(woken), receipt)).await;
        }
        Ok::<_, Failure>(())
    };

    let record = async {
        let mut recorder = Recorder::new(plan.span);
        while let Some((begun, receipt)) = receipts.recv().await {
            receipt.await.map_err(|rejection| rejection.error)?;
            recorder.record(begun, 1);
        }
        Ok(recorder)
    };

    tokio::try_join!(send, record).map(|((), recorder)| recorder)
}

/// Runs one task per batch in flight. Each task publishes a batch and waits for the response.
async fn batches(producer: Producer, plan: &Plan) -> Result<Recorder, Failure> {
    let producer = Arc::new(producer);
    let mut loops = JoinSet::new();
    for _ in 0..plan.load.batches_under_way() {
        let (producer, plan) = (Arc::clone(&producer), plan.clone());
        let mut payload = Payload::new(&plan, loops.len());
        loops.spawn(async move {
            payload.next();
            let batch = vec![payload.message(); usize::from(plan.load.batch)];
            let mut recorder = Recorder::new(plan.span);
            while !plan.span.is_over() {
                let begun = Instant::now();
                let stored = producer.publish_batch(&batch).await.map_err(|rejection| rejection.error)?;
                recorder.record(begun, stored.len() as u64);
            }
            Ok::<_, Failure>(recorder)
        });
    }
    Recorder::merge(plan.span, loops).await
}

async fn producer(client: &Client, plan: &Plan) -> Result<Producer, Failure> {
    let outstanding = plan.load.outstanding.max(plan.load.batch);
    let options = ProducerOptions { max_outstanding: usize::from(outstanding), ..ProducerOptions::default() };
    Ok(client.producer(&plan.topic, options).await?)
}

/// Batch size used to publish a backlog.
const FILL_BATCH: u16 = 100;
