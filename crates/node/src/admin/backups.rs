//! The leader's side of a backup: takes a checkpoint after a read index, pins its files, and serves them by byte range.
//!
//! Only a checkpoint deletes the files that a pin has kept, so the end of a pin requests one.
//!
//! # Invariants
//! 1. A backup's checkpoint contains every command that was committed before its request.
//! 2. A checkpoint is pinned only while none is being written, because that one would not know of the pin.
//! 3. A pin never keeps space that the node needs: it ends when the disk runs low, or the client has gone.

use std::collections::BTreeMap;

use mortarmq_calls::refusal::back_pressure;
use mortarmq_calls::{BackupId, BackupOperation, Failure, PinnedBackup, QueryResponse};
use mortarmq_storage::backup::PIECE_BYTES;
use mortarmq_types::{MonotonicTime, Mutant};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::api::config::Now;
use crate::api::output::{ReadJob, ReadResult};
use crate::base::Base;
use crate::engine::Engine;
use crate::tasks::checkpoint::Checkpoints;

/// The backups that this leader serves.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    /// Requests that wait for a checkpoint, each with the log index that it must reach.
    waiting: BTreeMap<u64, u64>,
    /// By serial number: the pinned checkpoint, and the time of the last request.
    pins: BTreeMap<u64, (u64, MonotonicTime)>,
    last_serial: u64,
    /// The query and the backup's serial number of each read in flight, by read ticket.
    reads: BTreeMap<u64, (u64, u64)>,
    /// After a checkpoint was put off, no other is taken for a backup before this time.
    not_before: MonotonicTime,
    /// The leader refuses instructions before this time.
    held_until: MonotonicTime,
}

impl Backups {
    /// Removes a request whose client has gone.
    pub(crate) fn forget(&mut self, query: u64) {
        self.waiting.remove(&query);
    }

    /// Refuses instructions until the next backup has its state, so that this shard stays behind the checkpoint of shard 0.
    pub(crate) fn hold(&mut self, base: &mut Base, query: u64) {
        self.held_until = base.clock.last_turn().after_ms(HOLD_MS);
        base.reply(query, Ok(QueryResponse::Done));
    }

    pub(crate) fn is_holding(&self, base: &Base) -> bool {
        base.clock.last_turn() < self.held_until
    }

    /// Queues the start of a backup, whose read index is confirmed.
    pub(crate) fn begin(&mut self, base: &mut Base, query: u64) {
        let applied = base.replica.applied_log_index();
        if self.pins.len() + self.waiting.len() >= BACKUPS_MAX {
            let text =
                format!("{BACKUPS_MAX} backups are in progress; an abandoned one ends after a minute: retry later");
            base.reply(query, Err(back_pressure(&text)));
        } else {
            self.waiting.insert(query, applied);
        }
    }

    /// Reads a piece of a backup or ends it. Neither needs a read index, because pinned files do not change.
    pub(crate) fn handle_operation(
        &mut self,
        engine: &mut Engine,
        checkpoints: &mut Checkpoints,
        query: u64,
        id: BackupId,
        operation: BackupOperation,
    ) {
        let is_of_epoch = id.epoch == engine.base.replica.epoch();
        let Some((_, used)) = self.pins.get_mut(&id.serial).filter(|_| is_of_epoch) else {
            return engine.base.reply(query, Err(Failure::new(ErrorCode::UnknownBackup, ENDED)));
        };
        *used = engine.base.clock.last_turn();
        match operation {
            BackupOperation::End => {
                self.pins.remove(&id.serial);
                checkpoints.request(engine.base.clock.last_turn());
                engine.base.reply(query, Ok(QueryResponse::Done));
            }
            BackupOperation::Read { bytes, .. } if bytes > PIECE_BYTES => {
                let text = format!("at most {PIECE_BYTES} bytes can be read at once");
                engine.base.reply(query, Err(Failure::new(ErrorCode::MalformedPayload, text)));
            }
            BackupOperation::Read { file, offset, bytes } => {
                let ticket = engine.read(0, ReadJob::File { file, offset, bytes });
                self.reads.insert(ticket, (query, id.serial));
            }
        }
    }

    /// Consumes the result of a read for a backup. Returns any other result to the caller.
    pub(crate) fn handle_read(&mut self, base: &mut Base, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some((query, serial)) = self.reads.remove(&ticket) else {
            return Some(result);
        };
        let has_ended = !self.pins.contains_key(&serial);
        let refused = |text| Failure { outcome: Outcome::Refused, ..Failure::new(ErrorCode::OffsetGone, text) };
        let response = match result {
            ReadResult::File(data) => Ok(QueryResponse::BackupPiece(data)),
            // The file may have been deleted during the read.
            _ if has_ended && !Mutant::EndedBackupLooksDamaged.is_on() => {
                Err(Failure::new(ErrorCode::UnknownBackup, ENDED))
            }
            ReadResult::Failed(reason) => Err(refused(reason)),
            _ => Err(refused("unexpected kind of read result".to_owned())),
        };
        base.reply(query, response);
        None
    }

    /// Ends pins (invariant 3). Returns whether to take a checkpoint, because a request waits for one.
    pub(crate) fn tick(&mut self, base: &mut Base, checkpoints: &mut Checkpoints, now: Now) -> bool {
        let is_disk_low = base.disk.is_low;
        let before = self.pins.len();
        self.pins.retain(|_, (_, used)| !is_disk_low && now.monotonic.since_ms(*used) < IDLE_MS);
        if self.pins.len() < before {
            checkpoints.request(now.monotonic);
        }
        if is_disk_low {
            let text = "the leader's disk is nearly full, so it cannot keep files for a backup: free some space first";
            self.fail_waiting(base, &Failure::new(ErrorCode::StorageHighWatermark, text));
            return false;
        }
        self.pin(base, checkpoints, now);
        if !self.waiting.is_empty() && now.monotonic >= self.not_before && checkpoints.writing().is_none() {
            self.not_before = now.monotonic.after_ms(CHECKPOINT_RETRY_MS);
            return true;
        }
        false
    }

    /// Pins the last checkpoint for each request that it is recent enough for (invariants 1 and 2).
    pub(crate) fn pin(&mut self, base: &mut Base, checkpoints: &Checkpoints, now: Now) {
        if self.waiting.values().any(|needed| checkpoints.writing() >= Some(*needed)) {
            self.held_until = MonotonicTime::default();
        }

        let durable = checkpoints.offerable().zip(checkpoints.commit_index());
        let Some((snapshot, commit_index)) = durable else { return };

        for (query, _) in self.waiting.extract_if(.., |_, needed| *needed <= snapshot.log_index) {
            self.last_serial += 1;
            self.not_before = now.monotonic;
            self.held_until = MonotonicTime::default();

            let serial = self.last_serial;
            self.pins.insert(serial, (snapshot.log_index, now.monotonic));
            let pinned = PinnedBackup {
                id: BackupId { epoch: base.replica.epoch(), serial },
                log_index: snapshot.log_index,
                checkpoint_bytes: snapshot.bytes,
                commit_index,
                apply_version: base.state().defaults().apply_version,
                taken_at: now.wall,
                cut: checkpoints.cut().cloned(),
            };
            base.reply(query, Ok(QueryResponse::Backup(pinned)));
        }
    }

    /// The log indexes of the pinned checkpoints.
    pub(crate) fn pinned_checkpoints(&self) -> impl Iterator<Item = u64> + '_ {
        self.pins.values().map(|(log_index, _)| *log_index).filter(|_| !Mutant::PinnedFileDeleted.is_on())
    }

    /// Fails all requests and drops the pins when leadership ends.
    pub(crate) fn end_leadership(&mut self, base: &mut Base, failure: &Failure) {
        self.fail_waiting(base, failure);
        for (query, _) in std::mem::take(self).reads.into_values() {
            base.reply(query, Err(failure.clone()));
        }
    }

    fn fail_waiting(&mut self, base: &mut Base, failure: &Failure) {
        for query in std::mem::take(&mut self.waiting).into_keys() {
            base.reply(query, Err(failure.clone()));
        }
    }
}

const ENDED: &str = "the backup has ended: it was deleted or idle for a minute, the leader changed, or its disk is low";
const BACKUPS_MAX: usize = 8;
/// Long enough for shard 0 to write a checkpoint. New topics and the ends of moves wait meanwhile.
const HOLD_MS: u64 = 3000;
const IDLE_MS: u64 = 60_000;
const CHECKPOINT_RETRY_MS: u64 = 1000;
