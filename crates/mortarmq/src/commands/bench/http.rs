//! Runs the HTTP phases. Each connection has one request in flight, like most HTTP clients.

mod connection;
mod load;
pub(super) mod sqs;
mod waiting;

use std::path::Path;
use std::time::Duration;

use self::waiting::Waiters;
use super::measure::{Extent, IDLE_WARM_UP, Sample, WARM_UP, watched};
use super::phase::{Entry, HttpPhase, HttpWork, Load};
use super::target::{Side, Target};
use crate::bench::{Recorder, Span};
use crate::errors::Failure;

/// Runs an HTTP phase on an existing topic.
pub(super) async fn run(
    target: &Target,
    topic: &str,
    phase: HttpPhase,
    load: Load,
    extent: Extent,
) -> Result<Sample, Failure> {
    let address = target.http_address(phase.entry).await?;
    match phase.work {
        HttpWork::Produce => {
            let mut waiters = Waiters::prepare(target, &address, topic, load.waiting).await?;
            waiters.start().await?;
            let connections = connection::open_all(&address, load.producers).await?;
            let span = Span::after(WARM_UP, extent.length);
            let (recorder, used) = watched(target, span, load::produce(connections, topic, load, span)).await?;
            waiters.stop().await?;
            Ok(Sample::of(&recorder, recorder.span(), used))
        }
        HttpWork::Consume => {
            let backlog = load::fill(&address, topic, load, extent.backlog).await?;
            let connections = connection::open_all(&address, load.consumers).await?;
            // No warm-up, so that the whole backlog counts.
            let span = Span::after(Duration::ZERO, extent.length);
            let consuming = load::consume(connections, topic, load, span, backlog);
            let (acked, used) = watched(target, span, consuming).await?;
            Ok(Sample::of(&acked, acked.drain_time(backlog), used))
        }
    }
}

/// Measures a broker whose only load is waiting consumers. It starts a new broker, because one that has been under load
/// would reuse freed memory and hide their cost.
pub(super) async fn idle(folder: &Path, nodes: u16, waiting: u16, extent: Extent) -> Result<Sample, Failure> {
    let target = Target::start(Side::Broker, folder, nodes)?;
    let address = target.http_address(Entry::Broker).await?;
    let mut waiters = Waiters::prepare(&target, &address, "idle", waiting).await?;
    tokio::time::sleep(IDLE_WARM_UP).await;
    let before = target.resident_bytes();
    waiters.start().await?;
    let span = Span::after(Duration::ZERO, extent.length);
    let standing = async {
        tokio::time::sleep_until(span.end.into()).await;
        Ok(())
    };
    let ((), used) = watched(&target, span, standing).await?;
    let grown = target.resident_bytes().zip(before).map(|(after, before)| after.saturating_sub(before));
    waiters.stop().await?;
    let bytes_per_waiting = grown.and_then(|bytes| bytes.checked_div(u64::from(waiting)));
    Ok(Sample { bytes_per_waiting, ..Sample::of(&Recorder::new(span), extent.length, used) })
}
