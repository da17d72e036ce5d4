//! Runs one phase once against one target.

use std::path::Path;
use std::time::{Duration, Instant};

use mortarmq_client::ConsumerOptions;

use super::phase::{Kind, Load, Phase};
use super::target::{Side, Target, sent_bytes};
use super::{consume, fanout, groups, http, publish};
use crate::bench::{Latency, Recorder, Span, Usage};
use crate::errors::Failure;
use crate::output::note;

/// Parameters shared by the tasks of a phase.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) topic: String,
    pub(super) load: Load,
    pub(super) span: Span,
    /// The origin of the timestamps in message values.
    pub(super) epoch: Instant,
}

/// The duration of a phase and the size of its backlog.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) length: Duration,
    pub(super) backlog: u64,
}

/// The result of one run of one phase.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// Messages acked, or messages confirmed in a phase without consumers.
    pub(super) messages: u64,
    pub(super) elapsed: Duration,
    /// Publish latency, or ack latency in a phase without producers.
    pub(super) latency: Latency,
    /// Latency from publish call to delivery, in phases that both publish and consume.
    pub(super) delivery: Option<Latency>,
    /// Messages published, in phases where `messages` counts acks.
    pub(super) published: Option<u64>,
    /// Throughput of the slowest second relative to the median second.
    pub(super) slowest_second: Option<f64>,
    /// The target's CPU and memory use, if it is local.
    pub(super) usage: Option<Usage>,
    /// Bytes sent between the nodes of a local cluster.
    pub(super) peer_bytes: Option<u64>,
    /// Growth of the target's resident memory per waiting consumer.
    pub(super) bytes_per_waiting: Option<u64>,
    /// Copies that the topic's links made per second, over all children.
    pub(super) copies_per_s: Option<f64>,
}

/// Resources that a target used during a measurement window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Used {
    usage: Option<Usage>,
    peer_bytes: Option<u64>,
}

impl Sample {
    pub(super) fn per_s(&self) -> f64 {
        self.messages as f64 / self.elapsed.as_secs_f64().max(f64::EPSILON)
    }

    /// CPU time per message, in microseconds.
    pub(super) fn cpu_us_per_message(&self) -> Option<f64> {
        let cpu = self.usage?.cpu;
        (self.messages > 0).then(|| cpu.as_secs_f64() * 1e6 / self.messages as f64)
    }

    pub(super) fn of(recorder: &Recorder, elapsed: Duration, used: Used) -> Self {
        Self {
            messages: recorder.messages(),
            elapsed,
            latency: recorder.latency().clone(),
            delivery: None,
            published: None,
            slowest_second: recorder.slowest_second(elapsed),
            usage: used.usage,
            peer_bytes: used.peer_bytes,
            bytes_per_waiting: None,
            copies_per_s: None,
        }
    }
}

/// Runs a phase on a new topic, and deletes the topic even if the phase fails.
pub(super) async fn run(target: &Target, topic: String, phase: &Phase, extent: Extent) -> Result<Sample, Failure> {
    let leadership = target.leadership().await?;
    let client = target.make_topic(&topic).await?;
    let limit = extent.length + WARM_UP + PATIENCE;
    let measured = tokio::time::timeout(limit, on_topic(target, topic.clone(), phase, extent)).await;
    let deleted = client.delete_topic(&topic).await;
    let sample = measured.unwrap_or_else(|_| {
        let what = format!("phase {} did not finish within {} s", phase.name, limit.as_secs());
        Err(Failure::unreachable(what, "check the broker's log and the load on the machine"))
    })?;
    deleted?;
    let now = target.leadership().await?;
    if now != leadership {
        note(format_args!(
            "phase {}: the leader changed from {leadership:?} to {now:?}, so the results include a failover",
            phase.name
        ));
    }
    Ok(sample)
}

async fn on_topic(target: &Target, topic: String, phase: &Phase, extent: Extent) -> Result<Sample, Failure> {
    let load = phase.load;
    let epoch = Instant::now();
    let plan = |topic| Plan { topic, load, span: Span::after(WARM_UP, extent.length), epoch };
    match phase.kind {
        Kind::Publish => {
            let clients = target.connect_all(load.producers).await?;
            let plan = plan(topic);
            let (recorder, used) = watched(target, plan.span, publish::run(clients, &plan)).await?;
            Ok(Sample::of(&recorder, recorder.span(), used))
        }
        Kind::Consume => consume::backlog(target, &topic, load, extent, ConsumerOptions::default()).await,
        Kind::AtOnce => {
            let producers = target.connect_all(load.producers).await?;
            let clients = target.connect_all(load.consumers).await?;
            let plan = plan(topic);
            let consumers = consume::subscribe(clients, &plan, ConsumerOptions::default()).await?;
            let both = async { tokio::try_join!(publish::run(producers, &plan), consume::run(consumers, &plan, None)) };
            let ((published, consumed), used) = watched(target, plan.span, both).await?;
            Ok(Sample {
                latency: published.latency().clone(),
                delivery: Some(consumed.delivered.latency().clone()),
                published: Some(published.messages()),
                ..Sample::of(&consumed.acked, consumed.acked.span(), used)
            })
        }
        Kind::Http(phase) => http::run(target, &topic, phase, load, extent).await,
        Kind::Sqs(phase) => http::sqs::run(target, &topic, phase, load, extent).await,
        Kind::Fanout(phase) => fanout::run(target, &topic, phase, load, extent).await,
        Kind::Group(phase) => groups::run(target, &topic, phase, load, extent).await,
        Kind::Idle => unreachable!("the idle phase does not use a topic"),
    }
}

/// Measures the resource use of a newly started, idle broker.
pub(super) async fn idle(folder: &Path, nodes: u16, extent: Extent) -> Result<Sample, Failure> {
    let target = Target::start(Side::Broker, folder, nodes)?;
    // Skip the background work that follows startup.
    let span = Span::after(IDLE_WARM_UP, extent.length);
    let standing = async {
        tokio::time::sleep_until(span.end.into()).await;
        Ok(())
    };
    let ((), used) = watched(&target, span, standing).await?;
    Ok(Sample::of(&Recorder::new(span), extent.length, used))
}

/// Runs `work` and measures the target's resource use until the window ends or the work finishes.
pub(super) async fn watched<T>(
    target: &Target,
    span: Span,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<(T, Used), Failure> {
    let watch = std::sync::Mutex::new((Used::default(), Used::default()));
    let looking = async {
        tokio::time::sleep_until(span.begin.into()).await;
        target.forget_peak();
        watch.lock().expect("lock poisoned").0.usage = target.usage();
        let sent = peer_bytes(target).await;
        watch.lock().expect("lock poisoned").0.peer_bytes = sent;
        tokio::time::sleep_until(span.end.into()).await;
        watch.lock().expect("lock poisoned").1.usage = target.usage();
        let sent = peer_bytes(target).await;
        watch.lock().expect("lock poisoned").1.peer_bytes = sent;
        // Never complete: only `work` may end the `select!`.
        std::future::pending::<()>().await
    };
    let done = tokio::select! {
        done = work => done?,
        () = looking => unreachable!("the sampling future never completes"),
    };
    let (before, mut after) = watch.into_inner().expect("lock poisoned");
    after.usage = after.usage.or_else(|| target.usage());
    if after.peer_bytes.is_none() {
        after.peer_bytes = peer_bytes(target).await;
    }
    let usage = before.usage.zip(after.usage);
    let usage = usage.map(|(before, after)| Usage { cpu: after.cpu.saturating_sub(before.cpu), ..after });
    let sent = before.peer_bytes.zip(after.peer_bytes);
    Ok((done, Used { usage, peer_bytes: sent.map(|(before, after)| after.saturating_sub(before)) }))
}

async fn peer_bytes(target: &Target) -> Option<u64> {
    let tellers = target.tellers();
    if tellers.is_empty() {
        return None;
    }
    tokio::task::spawn_blocking(move || sent_bytes(&tellers)).await.expect("the metrics scrape panicked")
}

/// Time for connections, buffers and batches to reach a steady state.
pub(super) const WARM_UP: Duration = Duration::from_millis(200);
pub(super) const IDLE_WARM_UP: Duration = Duration::from_secs(1);
/// Extra time allowed for publishing the backlog and finishing the requests in flight.
const PATIENCE: Duration = Duration::from_secs(120);
