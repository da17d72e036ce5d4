//! The segment writer: appends records and ledger events after they are journaled, and begins checkpoints, which a thread
//! of their own completes. No publish waits for either.
//!
//! On a full disk it draws on the reserve. Once its share is exhausted it buffers pending work in memory, keeps accepting jobs
//! and retries; a checkpoint is postponed (failure rule 8). It never waits for space inside a job, because the next job may be
//! the checkpoint that frees some.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender};
use std::thread::JoinHandle;
use std::time::Instant;

use mortarmq_node::drive::{CheckpointJob, DiskSpace, Flushed, SegmentWorkWriter, Segments, UnreadableCopy, WaitGuard};
use mortarmq_node::{CatchUpDone, CatchUpWork, SegmentWork};
use mortarmq_shard::StateSnapshot;
use mortarmq_storage::{CheckpointMeta, DamagedRange, RepairOutcome, StagingStep};

use crate::disk::flush_pace::FlushPace;
use crate::disk::space_watch::{self, FULL_PAUSE};
use crate::runtime::event::Event;
use crate::runtime::inbox::EventSender;
use crate::runtime::threads::{end_after_disk_failure, spawn};

/// A job for the segment writer.
pub(crate) enum SegmentJob {
    /// Work of one committed batch.
    Work { ticket: u64, work: Vec<SegmentWork> },
    /// A checkpoint of everything before it.
    Checkpoint { meta: CheckpointMeta, snapshot: Box<StateSnapshot>, holds: Vec<u64> },
    /// A step of catching up from another node's snapshot. It runs after all earlier jobs.
    CatchUp { work: CatchUpWork },
}

/// The shard loop's handle to the segment writer.
pub(crate) struct SegmentSender {
    jobs: Sender<SegmentJob>,
    wake: SyncSender<()>,
    pace: Arc<FlushPace>,
}

/// Creates the sender, the job receiver and the wake-up receiver.
pub(crate) fn channel() -> (SegmentSender, Receiver<SegmentJob>, Receiver<()>) {
    let ((jobs, taken), (wake, woken)) = (mpsc::channel(), mpsc::sync_channel(1));
    (SegmentSender { jobs, wake, pace: Arc::default() }, taken, woken)
}

impl SegmentSender {
    /// Queues a job. Segment writes may wait to be batched; any other job wakes the writer at once.
    pub(crate) fn send(&self, job: SegmentJob) {
        let can_wait = matches!(job, SegmentJob::Work { .. });
        self.jobs.send(job).expect("the segment thread outlives the shard loop");
        if !can_wait {
            self.wake();
        }
    }

    /// The backlog for which the writer should be woken.
    pub(crate) fn threshold_bytes(&self, is_load_heavy: bool) -> u64 {
        self.pace.threshold_bytes(is_load_heavy)
    }

    /// Cuts short the writer's current or next pause.
    pub(crate) fn wake(&self) {
        // A full channel means that a wake-up is already pending.
        let _ = self.wake.try_send(());
    }
}

/// Starts the segment writer. It ends once its channel is closed and drained. `unwritten` identifies the work that recovery
/// left in `segments`.
///
/// The channel needs no bound of its own: the node stops leasing when 64 MiB of effects are unwritten.
/// A full disk does not block shutdown: unwritten data is in the journal, and is written at the next start.
pub(crate) fn start(
    segments: Segments,
    unwritten: Option<u64>,
    events: EventSender,
    disk_space: Arc<DiskSpace>,
) -> io::Result<(SegmentSender, JoinHandle<()>)> {
    let (sender, jobs, woken) = channel();
    let writer = SegmentWorkWriter::new(segments, unwritten, Arc::clone(&disk_space));
    let pace = Arc::clone(&sender.pace);
    let behind = WriterState {
        writer,
        events,
        disk_space,
        pace,
        waiting: None,
        paused_until: None,
        logged_damage: None,
        checkpoint: None,
    };
    let thread = spawn("segments", move || behind.run(&jobs, &woken))?;
    Ok((sender, thread))
}

/// The writer and its pending work.
struct WriterState {
    writer: SegmentWorkWriter,
    events: EventSender,
    disk_space: Arc<DiskSpace>,
    pace: Arc<FlushPace>,
    /// Set while buffered data waits for disk space, with the time of the next attempt.
    waiting: Option<(WaitGuard, Instant)>,
    /// No write starts before this time, so that many batches share one write per file.
    paused_until: Option<Instant>,
    /// The corrupt range most recently logged as blocking a write.
    logged_damage: Option<DamagedRange>,
    /// The thread of the last checkpoint.
    checkpoint: Option<JoinHandle<()>>,
}

impl WriterState {
    fn run(mut self, jobs: &Receiver<SegmentJob>, woken: &Receiver<()>) {
        self.flush();
        loop {
            self.pause(woken);
            // With unwritten data, wake up periodically to retry the write.
            let job = if self.writer.has_unwritten() {
                jobs.recv_timeout(FULL_PAUSE)
            } else {
                jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            let mut next = match job {
                Ok(job) => Some(job),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            while let Some(job) = next.take() {
                match job {
                    SegmentJob::Work { ticket, work } => next = self.accept_queued(ticket, work, jobs),
                    SegmentJob::Checkpoint { meta, snapshot, holds } => {
                        self.writer.pin(holds);
                        self.begin_checkpoint(meta, snapshot);
                    }
                    SegmentJob::CatchUp { work } => self.catch_up(work),
                }
                self.flush();
            }
            self.flush();
        }
        self.await_checkpoint();
        if self.writer.has_unwritten() {
            tracing::warn!("stopped before all segments were written; the next start writes them from the journal");
        }
    }

    /// Sleeps until the next write is due or is requested early. New work does not wake the thread, because the node keeps
    /// unwritten data in memory.
    fn pause(&mut self, woken: &Receiver<()>) {
        if let Some(until) = self.paused_until.take() {
            // A wake-up, a timeout and a closed channel all end the pause.
            let _ = woken.recv_timeout(until.saturating_duration_since(Instant::now()));
        }
    }

    /// Takes `work` and a bounded amount of queued work, so that they share the same writes. Returns the first job of another
    /// kind, such as a checkpoint, to be run next.
    fn accept_queued(
        &mut self,
        ticket: u64,
        work: Vec<SegmentWork>,
        jobs: &Receiver<SegmentJob>,
    ) -> Option<SegmentJob> {
        self.accept(ticket, work);
        while self.writer.accepts_more() {
            match jobs.try_recv() {
                Ok(SegmentJob::Work { ticket, work }) => self.accept(ticket, work),
                Ok(checkpoint) => return Some(checkpoint),
                Err(_) => break,
            }
        }
        None
    }

    fn accept(&mut self, ticket: u64, work: Vec<SegmentWork>) {
        if let Err(error) = self.writer.accept(ticket, work) {
            end_after_disk_failure("the segment writer", &error);
        }
        self.log_unreadable();
    }

    /// Writes the pending data, if the disk has space.
    fn flush(&mut self) {
        if self.waiting.as_ref().is_some_and(|(_, again_at)| Instant::now() < *again_at) {
            return;
        }
        let partitions = self.writer.buffered_partitions();
        match self.writer.flush() {
            Ok(Flushed::Nothing) => {}
            Ok(Flushed::Written { ticket }) => {
                // After a checkpoint's own flush there is nothing left, which says nothing about the load.
                if partitions > 0 {
                    self.pace.note_flush(partitions);
                }
                self.report_written(ticket);
                self.paused_until = Some(Instant::now() + self.pace.pause());
            }
            Ok(Flushed::NoSpace(full)) => {
                let meanwhile = "segment data is held in memory, and deliveries stop while a checkpoint still has room";
                let waiting = match self.waiting.take() {
                    Some((waiting, _)) => waiting,
                    None => space_watch::wait(&self.disk_space, &full.to_string(), meanwhile),
                };
                self.waiting = Some((waiting, Instant::now() + FULL_PAUSE));
            }
            Ok(Flushed::Damaged { range, copy, reason }) => {
                if self.logged_damage.replace(range) != Some(range) {
                    tracing::error!("a dead letter cannot be written until its source message is repaired: {reason}");
                }
                self.events.send(Event::Damaged { range, copy: Some(copy) });
            }
            Err(error) => end_after_disk_failure("the segment writer", &error),
        }
        self.log_unreadable();
    }

    fn report_written(&mut self, ticket: u64) {
        self.waiting = None;
        self.events.send(Event::SegmentsWritten { ticket });
    }

    fn log_unreadable(&mut self) {
        log_unreadable(&self.writer.take_unreadable());
    }

    fn catch_up(&mut self, work: CatchUpWork) {
        if work.waits_for_checkpoint() {
            self.await_checkpoint();
        }
        if let CatchUpWork::Begin { log_index, bytes } = work {
            tracing::info!(
                log_index,
                bytes,
                "cannot catch up from the log; fetching the leader's checkpoint and files"
            );
        }
        match self.writer.catch_up(work) {
            Ok(done) => {
                match &done {
                    CatchUpDone::Step(StagingStep::Whole { meta, .. }) => {
                        tracing::info!(log_index = meta.log_index, "received the leader's checkpoint and files");
                    }
                    CatchUpDone::Finished => {
                        tracing::info!("installed the leader's checkpoint; resuming log replication")
                    }
                    CatchUpDone::Step(StagingStep::NoRoom) => {
                        tracing::warn!("no disk space for the leader's files; catch-up resumes when space is available")
                    }
                    CatchUpDone::Repaired { range, outcome } => log_repaired(range, outcome),
                    CatchUpDone::CopyAppended { source, outcome } => log_copy_appended(source, outcome),
                    CatchUpDone::GivenUp => {
                        tracing::error!("no peer has the data for a dead letter whose source message is corrupt")
                    }
                    CatchUpDone::Step(StagingStep::Wants { .. } | StagingStep::Checking | StagingStep::Lost)
                    | CatchUpDone::Step(StagingStep::Diverged)
                    | CatchUpDone::Found { .. }
                    | CatchUpDone::Installed
                    | CatchUpDone::Abandoned => {}
                }
                self.events.send(Event::CatchUpDone { done });
            }
            Err(error) => end_after_disk_failure("the segment writer", &error),
        }
    }

    /// Lists the files of a checkpoint, and starts a thread that makes it durable.
    fn begin_checkpoint(&mut self, meta: CheckpointMeta, snapshot: Box<StateSnapshot>) {
        self.await_checkpoint();
        let (begun, log_index) = (Instant::now(), meta.log_index);
        tracing::debug!(log_index, "checkpoint begun");
        let job = match self.writer.begin_checkpoint(&meta, snapshot) {
            Ok(Ok(job)) => job,
            Ok(Err(why)) => return self.events.send(defer_checkpoint(log_index, &why)),
            Err(error) => end_after_disk_failure("the segment writer", &error),
        };
        self.waiting = None;
        self.flush();
        let events = self.events.clone();
        match spawn("checkpoint", move || events.send(write_checkpoint(job, &meta, begun))) {
            Ok(thread) => self.checkpoint = Some(thread),
            Err(error) => {
                self.events.send(defer_checkpoint(log_index, &format_args!("cannot start a thread: {error}")))
            }
        }
    }

    fn await_checkpoint(&mut self) {
        if let Some(thread) = self.checkpoint.take() {
            // A panic has already aborted the process.
            let _ = thread.join();
        }
    }
}

/// Makes a checkpoint durable, and returns the event for the shard loop.
fn write_checkpoint(job: CheckpointJob, meta: &CheckpointMeta, begun: Instant) -> Event {
    let log_index = meta.log_index;
    match job.write() {
        Ok(Ok(written)) => {
            tracing::info!(
                log_index,
                commit_index = meta.commit_index.get(),
                bytes = written.bytes,
                files = written.files,
                synced = written.synced,
                ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
                "checkpoint written"
            );
            Event::CheckpointWritten { log_index, written }
        }
        Ok(Err(why)) => defer_checkpoint(log_index, &why),
        Err(error) => end_after_disk_failure("the checkpoint", &error),
    }
}

fn defer_checkpoint(log_index: u64, why: &dyn Display) -> Event {
    tracing::warn!("{why}: checkpoint postponed; the previous one remains valid");
    Event::CheckpointDeferred { log_index }
}

/// Logs the result of a repair.
fn log_repaired(range: &DamagedRange, outcome: &RepairOutcome) {
    let (file, at) = range.name();
    match outcome {
        RepairOutcome::Repaired { bytes } => {
            tracing::info!(file, at, bytes, "corrupt data repaired from a peer");
        }
        RepairOutcome::Intact => tracing::info!(file, at, "the range reported as corrupt is intact"),
        RepairOutcome::Refused { what } => {
            tracing::warn!(file, at, "a peer's copy does not repair the corrupt data: {what}");
        }
    }
}

/// Logs the result of copying a dead letter from a peer, which is needed when no peer still has its source message.
fn log_copy_appended(source: &DamagedRange, outcome: &RepairOutcome) {
    let (file, at) = source.name();
    match outcome {
        RepairOutcome::Repaired { bytes } => {
            tracing::info!(file, at, bytes, "copied the dead letter of a corrupt message from a peer");
        }
        RepairOutcome::Intact => tracing::debug!(file, at, "no dead letter is waiting for this message anymore"),
        RepairOutcome::Refused { what } => {
            tracing::warn!(file, at, "a peer's dead letter does not match the corrupt message: {what}");
        }
    }
}

/// Logs dead letters whose source message could not be read.
pub(crate) fn log_unreadable(copies: &[UnreadableCopy]) {
    for copy in copies {
        tracing::error!(
            topic = copy.from.topic.to_hex(), partition = %copy.from.partition, seq = %copy.from.seq,
            "cannot read a dead-lettered message; its dead letter records only the corruption: {}", copy.reason
        );
    }
}

#[cfg(test)]
mod tests;
