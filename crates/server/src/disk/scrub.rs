//! The scrub thread: rereads all stored data in the background at a limited rate and reports corruption (P11).

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use mortarmq_storage::{DamagedRange, Disk, Finding, Scrub, ScrubStep};
use mortarmq_util::error_chain;

use crate::metrics::Metrics;
use crate::runtime::threads::spawn;

/// Starts the scrub, which ends when the sender is dropped. A rate of 0 disables it. On every pass, `on_damage` receives a
/// bounded number of corrupt ranges that a peer may have intact.
pub(crate) fn start(
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    bytes_per_s: u64,
    metrics: Arc<Metrics>,
    on_damage: impl FnMut(DamagedRange) + Send + 'static,
) -> io::Result<(Sender<()>, JoinHandle<()>)> {
    let (sender, stopped) = mpsc::channel();
    let scrub = Scrub::new(disk, data_dir);
    let thread = spawn("scrub", move || {
        if bytes_per_s > 0 {
            Pace { stopped, bytes_per_s }.run(scrub, &metrics, on_damage);
        }
    })?;
    Ok((sender, thread))
}

struct Pace {
    stopped: Receiver<()>,
    bytes_per_s: u64,
}

impl Pace {
    fn run(&self, mut scrub: Scrub, metrics: &Metrics, mut on_damage: impl FnMut(DamagedRange)) {
        let (mut reported, mut named) = (BTreeSet::new(), 0);
        let mut damaged = 0;
        let step_bytes = STEP_BYTES.min(self.bytes_per_s);
        loop {
            let step = scrub.step(step_bytes, &mut |finding| {
                log_finding(&finding, &mut reported);
                if let Some(range) = finding.range().filter(|_| named < REPORTED_MAX) {
                    named += 1;
                    on_damage(range);
                }
            });
            let pause = match step {
                Ok(ScrubStep::Read { bytes }) => {
                    metrics.count_scrubbed(bytes);
                    self.read_duration(bytes)
                }
                Ok(ScrubStep::PassDone(pass)) => {
                    metrics.count_scrub_pass(std::mem::replace(&mut damaged, pass.damaged), pass.damaged);
                    named = 0;
                    tracing::debug!(pass.files, pass.bytes, pass.damaged, "scrub pass complete");
                    BETWEEN_PASSES
                }
                Err(error) => {
                    tracing::warn!("scrub failed: {}", error_chain(&error));
                    BETWEEN_PASSES
                }
            };
            if self.stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return metrics.forget_scrub(damaged);
            }
        }
    }

    /// The time that reading `bytes` takes at the configured rate.
    fn read_duration(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_s)
    }
}

/// Logs each corruption once, not on every pass.
fn log_finding(finding: &Finding, reported: &mut BTreeSet<(PathBuf, u64)>) {
    if !finding.is_damage || reported.len() >= REPORTED_MAX || !reported.insert((finding.path.clone(), finding.offset))
    {
        return;
    }
    let (path, offset, what) = (finding.path.display(), finding.offset, &finding.what);
    match &finding.at {
        Some(at) => {
            let (topic, partition) = (at.topic.to_hex(), at.partition);
            let seq = at.seq.map(mortarmq_types::Seq::get);
            tracing::error!(%path, offset, topic, %partition, seq, "the scrub found corruption: {what}");
        }
        None => tracing::error!(%path, offset, "the scrub found corruption: {what}"),
    }
}

/// The bytes read per step: few enough to barely affect the disk.
const STEP_BYTES: u64 = 256 << 10;
/// The pause between passes. A small data directory is read almost instantly, and once a minute is enough.
const BETWEEN_PASSES: Duration = Duration::from_secs(60);
/// The limit on corrupt ranges reported individually. The metric counts all of them.
const REPORTED_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::start;
    use crate::metrics::Metrics;
    use mortarmq_storage::{Disk, Identity, MemoryDisk};
    use mortarmq_types::NodeId;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    #[test]
    fn p11_scrub_counts_findings_and_stops() {
        let (disk, metrics) = (Arc::new(MemoryDisk::new()), Arc::new(Metrics::new()));
        let identity = Identity {
            cluster_id: [7; 16],
            node_id: NodeId::ZERO,
            incarnation: 1,
            peers: vec![NodeId::ZERO],
            state: mortarmq_storage::IdentityState::Made,
        };
        identity.write(&*disk, Path::new("/data")).expect("an empty disk");
        let file = disk.open(Path::new("/data/identity")).expect("just written");
        file.write_all_at(&[0xFF], 9).expect("no crash");
        let (stop, thread) =
            start(disk, PathBuf::from("/data"), u64::MAX, Arc::clone(&metrics), drop).expect("a thread");
        while metrics.scrub_damaged() == 0 {
            std::thread::yield_now();
        }
        assert_eq!(metrics.scrub_damaged(), 1);

        drop(stop);
        thread.join().expect("it ends in the pause between two passes");
        assert_eq!(metrics.scrub_damaged(), 0, "its replica may have moved away");
    }
}
