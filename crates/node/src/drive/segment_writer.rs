//! The driver's segment writer: tracks work that is accepted but not yet written, and reports when it is written.
//!
//! On a full disk it takes space from the reserve. Once its share is used up, it buffers work in memory, keeps accepting more and
//! must be flushed again later; checkpoints are deferred (failure rule 8). It never blocks on free space, because the next job
//! may be the checkpoint that frees some.

use std::cell::LazyCell;
use std::sync::Arc;

use bytes::BytesMut;
use mortarmq_shard::StateSnapshot;
use mortarmq_storage::{
    CheckpointError, CheckpointMeta, CheckpointWritten, DamagedRange, FlushError, PendingCheckpoint, SegmentReader,
    Staging,
};

use super::FLUSH_BYTES;
use super::disk_space::{DiskSpace, WriteKind};
use super::segments::{SegmentError, Segments, Stuck, UnreadableCopy};
use crate::api::catch_up::{CatchUpDone, CatchUpWork};
use crate::api::output::SegmentWork;

/// The segment writer, with the last ticket that it has accepted but not written.
pub struct SegmentWorkWriter {
    segments: Segments,
    disk_space: Arc<DiskSpace>,
    _share: Arc<()>,
    ticket: Option<u64>,
    staging: Staging,
}

/// The result of a flush.
#[derive(Debug)]
pub enum Flushed {
    /// No work was pending.
    Nothing,
    /// All work up to a ticket is written: call `handle_segments_written`.
    Written { ticket: u64 },
    /// The disk is full, and the writer's share of the reserve is exhausted. Nothing is lost; flush again later.
    NoSpace(FlushError),
    /// A copy waits until its source is repaired: call `handle_damage`, and flush again later. Nothing is lost.
    Damaged {
        /// The source.
        range: DamagedRange,
        /// The destination of the copy.
        copy: DamagedRange,
        /// The corruption in the source, with file and offset.
        reason: String,
    },
}

/// The slow part of a checkpoint, which runs beside the segment writer.
pub struct CheckpointJob {
    pending: PendingCheckpoint,
    snapshot: Box<StateSnapshot>,
    disk_space: Arc<DiskSpace>,
}

/// Why a checkpoint was deferred: call `handle_checkpoint_deferred`. The previous checkpoint stays valid.
#[derive(Debug, thiserror::Error)]
pub enum DeferReason {
    /// The disk is full.
    #[error(transparent)]
    NoSpace(CheckpointError),
    /// Earlier work is waiting for the repair of a copy's source message.
    #[error("a dead letter or fan-out copy is waiting for the repair of its source message: {reason}")]
    Damaged {
        /// The corruption, with file and offset.
        reason: String,
    },
}

impl SegmentWorkWriter {
    /// Wraps recovered segments. `unwritten` is the ticket of the work that recovery left pending.
    #[must_use]
    pub fn new(segments: Segments, unwritten: Option<u64>, disk_space: Arc<DiskSpace>) -> Self {
        let staging = segments.writer.staging();
        Self { segments, _share: disk_space.share(), disk_space, ticket: unwritten, staging }
    }

    /// Returns a reader of the written data. Clone it to read from any number of threads.
    #[must_use]
    pub fn reader(&self) -> SegmentReader {
        self.segments.reader()
    }

    /// Whether any work is waiting to be written.
    #[must_use]
    pub fn has_unwritten(&self) -> bool {
        self.ticket.is_some()
    }

    /// Whether work is blocked by a copy that cannot be made yet.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.segments.has_backlog()
    }

    /// The number of partitions that the next flush writes to.
    #[must_use]
    pub fn buffered_partitions(&self) -> usize {
        self.segments.writer.buffered_partitions()
    }

    /// Whether more work may be added before the next flush.
    #[must_use]
    pub fn accepts_more(&self) -> bool {
        self.segments.buffered_bytes() < FLUSH_BYTES
    }

    /// Accepts the work of a batch.
    ///
    /// # Errors
    /// Any error is fatal: the process reports it and exits (failure rule 2).
    pub fn accept(&mut self, ticket: u64, work: Vec<SegmentWork>) -> Result<(), SegmentError> {
        self.segments.accept(work, &self.disk_space)?;
        self.ticket = Some(ticket);
        Ok(())
    }

    /// Writes the pending work, if there is space for it.
    ///
    /// # Errors
    /// Any error is fatal: the process reports it and exits (failure rule 2).
    pub fn flush(&mut self) -> Result<Flushed, SegmentError> {
        if self.ticket.is_none() {
            return Ok(Flushed::Nothing);
        }
        let stuck = self.segments.flush(&self.disk_space, WriteKind::Segments)?;
        if self.disk_space.is_low() {
            // The loop must learn what this data has taken before it learns that it is written, or it would count that room twice.
            self.disk_space.report();
        }

        Ok(match stuck {
            Some(Stuck::NoSpace(full)) => Flushed::NoSpace(full),
            Some(Stuck::Damaged { range, copy, reason }) => Flushed::Damaged { range, copy, reason },
            None => self.ticket.take().map_or(Flushed::Nothing, |ticket| Flushed::Written { ticket }),
        })
    }

    /// Begins a checkpoint of all work accepted so far. Flush next, which reports that work as written, and leave the job to
    /// another thread. Until it has ended, the writer takes anything but a checkpoint or [a step of a
    /// fetch](CatchUpWork::waits_for_checkpoint).
    ///
    /// # Errors
    /// Any error is fatal: the process reports it and exits (failure rule 2).
    pub fn begin_checkpoint(
        &mut self,
        meta: &CheckpointMeta,
        snapshot: Box<StateSnapshot>,
    ) -> Result<Result<CheckpointJob, DeferReason>, SegmentError> {
        if self.segments.has_backlog() {
            // The backlog predates the snapshot, so it must be written before the checkpoint.
            match self.segments.flush(&self.disk_space, WriteKind::Checkpoint)? {
                None => {}
                Some(Stuck::NoSpace(FlushError::DiskFull { path })) => {
                    return Ok(Err(DeferReason::NoSpace(CheckpointError::DiskFull { path })));
                }
                Some(Stuck::NoSpace(error)) => return Err(SegmentError::Flush(error)),
                Some(Stuck::Damaged { reason, .. }) => return Ok(Err(DeferReason::Damaged { reason })),
            }
        }
        // The last of the reserve may go to pending records only if the snapshot fits too.
        let snapshot_bytes = LazyCell::new(|| encode(&snapshot).len() as u64);
        let begun = with_reserve(&self.disk_space, || {
            let begun = self.segments.writer.begin_checkpoint(meta);
            begun.map_err(|error| (error, self.segments.unwritten_bytes() + *snapshot_bytes))
        })?;
        Ok(begun.map(|pending| CheckpointJob { pending, snapshot, disk_space: Arc::clone(&self.disk_space) }))
    }

    /// Pins exactly these checkpoints, which followers or backups are reading.
    pub fn pin(&mut self, checkpoints: Vec<u64>) {
        self.segments.writer.hold(checkpoints);
    }

    /// Executes one step of a snapshot install or a repair. Pass the result to `handle_catch_up_done`.
    ///
    /// # Errors
    /// Any error is fatal: the process reports it and exits (failure rule 2).
    pub fn catch_up(&mut self, work: CatchUpWork) -> Result<CatchUpDone, SegmentError> {
        let step = match work {
            CatchUpWork::Begin { log_index, bytes } => self.staging.begin(log_index, bytes),
            CatchUpWork::Check => self.staging.check(),
            CatchUpWork::Write { offset, data } => self.staging.write(offset, &data),
            CatchUpWork::Install => match self.staging.install(&mut self.segments.writer) {
                Ok(None) => {
                    self.segments.forget_backlog();
                    self.ticket = None;
                    return Ok(CatchUpDone::Installed);
                }
                Ok(Some(step)) => Ok(step),
                Err(error) => Err(error),
            },
            CatchUpWork::Finish { log_index } => {
                self.staging.finish(log_index).map_err(SegmentError::CatchUp)?;
                self.segments.end_rejoin()?;
                return Ok(CatchUpDone::Finished);
            }
            CatchUpWork::Abandon => {
                self.staging.abandon().map_err(SegmentError::CatchUp)?;
                return Ok(CatchUpDone::Abandoned);
            }
            CatchUpWork::Repair { range, data } => {
                let outcome = self.segments.writer.repair(&range, &data).map_err(SegmentError::Repair)?;
                return Ok(CatchUpDone::Repaired { range, outcome });
            }
            CatchUpWork::AppendCopy { source, data } => {
                let outcome = self.segments.accept_copy(source, &data)?;
                return Ok(CatchUpDone::CopyAppended { source, outcome });
            }
            CatchUpWork::FindUnwritten { range, peer } => {
                let data = self.segments.unwritten(range).and_then(|record| record.give_unwritten());
                return Ok(CatchUpDone::Found { range, peer, data });
            }
            CatchUpWork::GiveUp { range } => {
                self.segments.give_up(range);
                return Ok(CatchUpDone::GivenUp);
            }
        };
        step.map(CatchUpDone::Step).map_err(SegmentError::CatchUp)
    }

    /// Takes the copies whose source was unreadable since the last call. Report them to the operator.
    pub fn take_unreadable(&mut self) -> Vec<UnreadableCopy> {
        self.segments.take_unreadable()
    }
}

impl CheckpointJob {
    /// Encodes the state snapshot and writes the checkpoint. Pass the result to `handle_checkpoint_written`.
    ///
    /// # Durability
    /// On success, the checkpoint and all files that it lists are durable.
    /// # Errors
    /// Any error is fatal: the process reports it and exits (failure rule 2).
    pub fn write(self) -> Result<Result<CheckpointWritten, DeferReason>, SegmentError> {
        let Self { pending, snapshot, disk_space } = self;
        let bytes = encode(&snapshot);
        // While it exists, the state machine copies whatever it changes.
        drop(snapshot);
        disk_space.note_snapshot(bytes.len() as u64);
        with_reserve(&disk_space, || pending.write(&bytes).map_err(|error| (error, bytes.len() as u64)))
    }
}

fn encode(snapshot: &StateSnapshot) -> BytesMut {
    let mut bytes = BytesMut::new();
    snapshot.encode(&mut bytes);
    bytes
}

/// Repeats a step of a checkpoint while the reserve can give the bytes that it reports with its error.
fn with_reserve<T>(
    disk_space: &DiskSpace,
    mut step: impl FnMut() -> Result<T, (CheckpointError, u64)>,
) -> Result<Result<T, DeferReason>, SegmentError> {
    loop {
        match step() {
            Ok(done) => return Ok(Ok(done)),
            Err((CheckpointError::DiskFull { .. }, wanted_bytes))
                if disk_space.release_reserve(WriteKind::Checkpoint, wanted_bytes) => {}
            Err((full @ CheckpointError::DiskFull { .. }, _)) => return Ok(Err(DeferReason::NoSpace(full))),
            Err((error, _)) => return Err(SegmentError::Checkpoint(error)),
        }
    }
}
