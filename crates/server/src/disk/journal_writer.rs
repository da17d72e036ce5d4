//! The journal writer: writes and fsyncs batches one at a time, and reports each only once it is durable.
//!
//! On a full disk it draws on the reserve. Once the reserve is exhausted it waits for free space; meanwhile nothing is
//! acknowledged and nothing is lost (failure rule 8).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortarmq_node::Spares;
use mortarmq_node::drive::{DiskSpace, JournalBatchWriter};
use mortarmq_shard::command::Batch;
use mortarmq_storage::{JournalBatch, JournalEntry};

use crate::disk::space_watch::{self, FULL_PAUSE};
use crate::metrics::Metrics;
use crate::runtime::event::Event;
use crate::runtime::shared::Status;
use crate::runtime::threads::end_after_disk_failure;

/// A job for the journal writer.
pub(crate) enum JournalJob {
    /// Write a batch.
    Append {
        ready_number: u64,
        batch: JournalBatch,
    },
    /// Zero-fill a piece of the current file, because no batch is waiting.
    Prepare,
    /// Release the files that a checkpoint covers.
    Release {
        log_index: u64,
        keep_bytes: u64,
        spares: Spares,
    },
    Membership {
        membership: Bytes,
    },
}

/// The journal, with the metrics and status that its writes use.
pub(crate) struct JournalWriter {
    journal: JournalBatchWriter,
    metrics: Arc<Metrics>,
    disk_space: Arc<DiskSpace>,
    status: Arc<Status>,
}

impl JournalWriter {
    pub(crate) fn new(
        journal: JournalBatchWriter,
        metrics: &Arc<Metrics>,
        disk_space: &Arc<DiskSpace>,
        status: &Arc<Status>,
    ) -> Self {
        Self { journal, metrics: Arc::clone(metrics), disk_space: Arc::clone(disk_space), status: Arc::clone(status) }
    }

    /// Runs a job and returns the event for the shard loop, if any. While it waits for disk space it also runs jobs
    /// from `later`.
    ///
    /// A full disk does not block shutdown: a batch that was not written was never acknowledged.
    pub(crate) fn execute(&mut self, job: JournalJob, later: &Receiver<JournalJob>) -> Option<Event> {
        match job {
            JournalJob::Append { ready_number, batch } => match self.append(&batch, later) {
                Some(took) => {
                    return Some(Event::JournalWritten { ready_number, took, may_prepare: self.journal.may_prepare() });
                }
                None => tracing::warn!("stopped with no disk space for the last batch; the batch was not acknowledged"),
            },
            JournalJob::Prepare => match self.journal.prepare() {
                Ok(continues) => return continues.then_some(Event::JournalPrepared),
                Err(error) => end_after_disk_failure("the journal", &error),
            },
            JournalJob::Release { log_index, keep_bytes, spares } => {
                self.release(log_index, keep_bytes, spares);
            }
            JournalJob::Membership { membership } => self.journal.set_membership(membership),
        }
        None
    }

    /// Writes a batch, waiting for disk space if necessary. Returns the duration of the write, or `None` if the node
    /// stops first.
    fn append(&mut self, batch: &JournalBatch, jobs: &Receiver<JournalJob>) -> Option<Duration> {
        let mut waiting = None;
        loop {
            let begun = Instant::now();
            let full = match self.journal.append(batch) {
                Ok(None) => {
                    let (bytes, commands) = size(batch);
                    let took = begun.elapsed();
                    self.metrics.count_journal_write(took, bytes, commands);
                    return Some(took);
                }
                Ok(Some(full)) => full,
                Err(error) => end_after_disk_failure("the journal", &error),
            };
            if self.status.is_stopping.load(Ordering::Relaxed) {
                return None;
            }
            waiting.get_or_insert_with(|| {
                space_watch::wait(
                    &self.disk_space,
                    &full.to_string(),
                    "no writes are acknowledged until space is available",
                )
            });
            match jobs.recv_timeout(FULL_PAUSE) {
                // Releasing journal files after a checkpoint frees space.
                Ok(JournalJob::Release { log_index, keep_bytes, spares }) => {
                    self.release(log_index, keep_bytes, spares);
                }
                Ok(JournalJob::Membership { membership }) => self.journal.set_membership(membership),
                Ok(JournalJob::Append { .. }) => unreachable!("the node has only one journal write in flight"),
                Ok(JournalJob::Prepare) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    fn release(&mut self, log_index: u64, keep_bytes: u64, spares: Spares) {
        match self.journal.release(log_index, keep_bytes, spares) {
            Ok(released) => tracing::debug!(log_index, files = released.files, "journal files released"),
            Err(error) => end_after_disk_failure("the journal", &error),
        }
    }
}

/// Bytes of a batch's entries, and how many commands they carry.
fn size(batch: &JournalBatch) -> (u64, u64) {
    let bytes = batch.entries.iter().map(|entry| entry.data.len() as u64).sum();
    let commands = |entry: &JournalEntry| Batch::open(entry.data.clone()).map_or(0, |batch| u64::from(batch.left));
    (bytes, batch.entries.iter().map(commands).sum())
}

#[cfg(test)]
mod tests {
    use super::{JournalJob, JournalWriter};
    use crate::disk::space_watch;
    use crate::metrics::Metrics;
    use crate::runtime::event::Event;
    use crate::runtime::inbox::{Inbox, inbox};
    use crate::runtime::inboxes::Inboxes;
    use crate::runtime::shared::Status;
    use mortarmq_node::drive::{DiskSpace, JournalBatchWriter};
    use mortarmq_storage::{Covered, Disk, Journal, JournalBatch, JournalEntry, JournalOptions, MemoryDisk};
    use mortarmq_types::ShardId;
    use std::path::Path;
    use std::sync::atomic::Ordering;
    use std::sync::mpsc::{Sender, channel};
    use std::sync::{Arc, Mutex};
    use std::thread::JoinHandle;
    use std::time::Duration;

    const MIB: u64 = 1 << 20;
    const FILE_BYTES: u64 = 64 << 10;

    struct Fixture {
        disk: MemoryDisk,
        status: Arc<Status>,
        disk_space: Arc<DiskSpace>,
        jobs: Sender<JournalJob>,
        thread: JoinHandle<()>,
        events: Inbox,
        sent: u64,
    }

    fn options() -> JournalOptions {
        JournalOptions { shard: ShardId::ZERO, file_bytes: FILE_BYTES, zero_step_bytes: FILE_BYTES / 4, spare_files: 2 }
    }

    fn fixture(reserve_bytes: u64) -> Fixture {
        let (disk, data) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir_all(data).expect("a folder");
        disk.set_capacity(Some(32 * MIB));
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (sender, events) = inbox();
        let disk_space = space_watch::open(Arc::clone(&shared), data, reserve_bytes, 0, Inboxes::of(sender.clone()))
            .expect("opened");
        let disk_space = Arc::new(disk_space);
        let found = Journal::recover(shared, data, options(), bytes::Bytes::new(), None, &mut |_| Ok(()));
        let status = Arc::new(Status::new());
        let journal = JournalBatchWriter::new(found.expect("a new journal").0, Arc::clone(&disk_space));
        let mut writer = JournalWriter::new(journal, &Arc::new(Metrics::new()), &disk_space, &status);
        let (jobs, taken) = channel();
        let thread = std::thread::spawn(move || {
            taken.iter().filter_map(|job| writer.execute(job, &taken)).for_each(|event| sender.send(event));
        });
        Fixture { disk, status, disk_space, jobs, thread, events, sent: 0 }
    }

    impl Fixture {
        /// Fills the disk, except for the reserve.
        fn fill(&self) {
            let held: u64 = 32 * MIB - self.disk.free_bytes(Path::new("data")).expect("looked");
            self.disk.set_capacity(Some(held));
        }

        /// Sends the writer a batch of 8 blocks, which is half a file.
        fn send(&mut self) -> u64 {
            self.sent += 1;
            let data = vec![7; 28_000].into();
            let entries = vec![JournalEntry { index: self.sent, term: 1, kind: 1, data }];
            let batch = JournalBatch { entries, ..JournalBatch::default() };
            self.jobs.send(JournalJob::Append { ready_number: self.sent, batch }).expect("the thread runs");
            self.sent
        }

        /// Whether the batch is reported as written before the timeout.
        fn is_written(&mut self, number: u64, within: Duration) -> bool {
            loop {
                match self.events.next_within(within) {
                    Some(Event::JournalWritten { ready_number, .. }) => return ready_number == number,
                    Some(_) => {}
                    None => return false,
                }
            }
        }
    }

    const LONG: Duration = Duration::from_secs(20);
    const SHORT: Duration = Duration::from_millis(300);

    #[test]
    fn rule_8_full_journal_uses_reserve_then_waits() {
        let mut fixture = fixture(8 * MIB);
        fixture.fill();
        let mut confirmed = 0;
        loop {
            let number = fixture.send();
            if !fixture.is_written(number, SHORT) {
                break;
            }
            confirmed = number;
        }
        // Each file holds one batch, which fills three of the file's four allocation steps.
        let used_bytes = confirmed * FILE_BYTES / 4 * 3;
        assert!((7 * MIB..=9 * MIB).contains(&used_bytes), "all of the reserve was used: {used_bytes}");
        assert!(fixture.disk_space.is_full() && fixture.disk_space.is_low() && fixture.disk_space.reserve_bytes() == 0);
        fixture.disk.set_capacity(None);
        assert!(fixture.is_written(confirmed + 1, LONG), "it goes on when there is room");
        assert!(!fixture.disk_space.is_full());
        // Every confirmed batch is on disk.
        let found = Mutex::new(0);
        let shared: Arc<dyn Disk> = Arc::new(fixture.disk.after_power_loss(7));
        Journal::recover(shared, Path::new("data"), options(), bytes::Bytes::new(), None, &mut |_| {
            *found.lock().expect("one thread") += 1;
            Ok(())
        })
        .expect("recovered");
        assert_eq!(found.into_inner().expect("one thread"), confirmed + 1);
    }

    #[test]
    fn rule_8_checkpoint_unblocks_full_journal() {
        let mut fixture = fixture(0);
        for _ in 0..6 {
            let number = fixture.send();
            assert!(fixture.is_written(number, LONG));
        }
        fixture.fill();
        while {
            let number = fixture.send();
            fixture.is_written(number, SHORT)
        } {}
        let waits_for = fixture.sent;
        fixture
            .jobs
            .send(JournalJob::Release { log_index: 4, keep_bytes: 0, spares: super::Spares::Free })
            .expect("it runs");
        assert!(fixture.is_written(waits_for, LONG), "room was made behind its back");
        let shared: Arc<dyn Disk> = Arc::new(fixture.disk.clone());
        let covered = Some(Covered { log_index: 4 });
        Journal::recover(shared, Path::new("data"), options(), bytes::Bytes::new(), covered, &mut |_| Ok(()))
            .expect("nothing else went");
    }

    #[test]
    fn rule_8_a_full_disk_does_not_hold_up_a_stop() {
        let mut fixture = fixture(0);
        fixture.fill();
        while {
            let number = fixture.send();
            fixture.is_written(number, SHORT)
        } {}
        assert!(fixture.disk_space.is_full());
        fixture.status.is_stopping.store(true, Ordering::Relaxed);
        let begun = std::time::Instant::now();
        while fixture.disk_space.is_full() {
            assert!(begun.elapsed() < LONG, "it gives up although the loop is still there");
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(fixture.jobs);
        fixture.thread.join().expect("it ends");
        assert!(
            std::iter::from_fn(|| fixture.events.pop()).all(|event| !matches!(event, Event::JournalWritten { .. })),
            "and claims nothing"
        );
    }
}
