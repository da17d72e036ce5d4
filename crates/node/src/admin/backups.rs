//! The leader's side of a backup: takes a checkpoint after a read index, pins its files, and serves them by byte range.
//!
//! # Invariants
//! 1. A backup's checkpoint contains every command that was committed before its request.
//! 2. A checkpoint is pinned only while none is being written, because that one would not know of the pin.
//! 3. A pin never keeps space that the node needs: it ends when the disk runs low, or the client has gone.

use std::collections::BTreeMap;

use mortarmq_calls::{BackupId, BackupOperation, Failure, PinnedBackup, QueryResponse};
use mortarmq_storage::backup::PIECE_BYTES;
use mortarmq_types::{MonotonicTime, Mutant};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::api::config::Now;
use crate::api::output::{ReadJob, ReadResult};
use crate::api::refusal::back_pressure;
use crate::node::Node;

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
}

impl Backups {
    /// Removes a request whose client has gone.
    pub(crate) fn forget(&mut self, query: u64) {
        self.waiting.remove(&query);
    }
}

impl Node {
    /// Queues the start of a backup, whose read index is confirmed.
    pub(crate) fn begin_backup(&mut self, query: u64) {
        let (applied, backups) = (self.engine.base.replica.applied_log_index(), &self.leader_state().backups);
        if let Some(failure) = self.engine.base.refusal_for_version() {
            self.engine.base.reply(query, Err(failure));
        } else if backups.pins.len() + backups.waiting.len() >= BACKUPS_MAX {
            let text =
                format!("{BACKUPS_MAX} backups are in progress; an abandoned one ends after a minute: retry later");
            self.engine.base.reply(query, Err(back_pressure(&text)));
        } else {
            self.leader_state_mut().backups.waiting.insert(query, applied);
        }
    }

    /// Reads a piece of a backup or ends it. Neither needs a read index, because pinned files do not change.
    pub(crate) fn continue_backup(&mut self, now: Now, query: u64, id: BackupId, operation: BackupOperation) {
        let is_of_epoch = id.epoch == self.engine.base.replica.epoch();
        let leader = self.leading.as_mut().filter(|_| is_of_epoch);
        let Some((_, used)) = leader.and_then(|leader| leader.backups.pins.get_mut(&id.serial)) else {
            return self.engine.base.reply(query, Err(Failure::new(ErrorCode::UnknownBackup, ENDED)));
        };
        *used = now.monotonic;
        match operation {
            BackupOperation::End => {
                self.leader_state_mut().backups.pins.remove(&id.serial);
                self.unpinned(now);
                self.engine.base.reply(query, Ok(QueryResponse::Done));
            }
            BackupOperation::Read { bytes, .. } if bytes > PIECE_BYTES => {
                let text = format!("at most {PIECE_BYTES} bytes can be read at once");
                self.engine.base.reply(query, Err(Failure::new(ErrorCode::MalformedPayload, text)));
            }
            BackupOperation::Read { file, offset, bytes } => {
                let ticket = self.engine.read(0, ReadJob::File { file, offset, bytes });
                self.leader_state_mut().backups.reads.insert(ticket, (query, id.serial));
            }
        }
    }

    /// Consumes the result of a read for a backup. Returns any other result to the caller.
    pub(crate) fn backup_read(&mut self, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some((query, serial)) = self.leading.as_mut().and_then(|leader| leader.backups.reads.remove(&ticket))
        else {
            return Some(result);
        };
        let has_ended = !self.leader_state().backups.pins.contains_key(&serial);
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
        self.engine.base.reply(query, response);
        None
    }

    /// Ends pins (invariant 3), and takes a checkpoint if a request waits for one.
    pub(crate) fn tick_backups(&mut self, now: Now) {
        let is_disk_low = self.engine.base.disk.is_low;
        let Some(backups) = self.leading.as_mut().map(|leader| &mut leader.backups) else { return };
        let before = backups.pins.len();
        backups.pins.retain(|_, (_, used)| !is_disk_low && now.monotonic.since_ms(*used) < IDLE_MS);
        if backups.pins.len() < before {
            self.unpinned(now);
        }
        if is_disk_low {
            let text = "the leader's disk is nearly full, so it cannot keep files for a backup: free some space first";
            return self.fail_waiting_backups(&Failure::new(ErrorCode::StorageHighWatermark, text));
        }
        self.start_backups(now);
        let backups = &self.leader_state().backups;
        if !backups.waiting.is_empty() && now.monotonic >= backups.not_before && !self.is_writing_checkpoint() {
            self.leader_state_mut().backups.not_before = now.monotonic.after_ms(CHECKPOINT_RETRY_MS);
            self.take_checkpoint_to_offer();
        }
    }

    /// Pins the last checkpoint for each request that it is recent enough for (invariants 1 and 2).
    pub(crate) fn start_backups(&mut self, now: Now) {
        let checkpoints = self.tasks.checkpoints();
        let durable = checkpoints.offerable().zip(checkpoints.commit_index()).filter(|_| !self.is_writing_checkpoint());
        let (Some((snapshot, commit_index)), Some(leader)) = (durable, &mut self.leading) else { return };
        let ready = leader.backups.waiting.extract_if(.., |_, needed| *needed <= snapshot.log_index);
        for (query, _) in ready.collect::<Vec<_>>() {
            let backups = &mut self.leader_state_mut().backups;
            (backups.last_serial, backups.not_before) = (backups.last_serial + 1, now.monotonic);
            let serial = backups.last_serial;
            backups.pins.insert(serial, (snapshot.log_index, now.monotonic));
            let pinned = PinnedBackup {
                id: BackupId { epoch: self.engine.base.replica.epoch(), serial },
                log_index: snapshot.log_index,
                checkpoint_bytes: snapshot.bytes,
                commit_index,
                apply_version: self.engine.base.state().defaults().apply_version,
                taken_at: now.wall,
            };
            self.engine.base.reply(query, Ok(QueryResponse::Backup(pinned)));
        }
    }

    /// The log indexes of the pinned checkpoints.
    pub(crate) fn backup_checkpoints(&self) -> impl Iterator<Item = u64> + '_ {
        let leader = self.leading.iter().filter(|_| !Mutant::PinnedFileDeleted.is_on());
        leader.flat_map(|leader| leader.backups.pins.values().map(|(log_index, _)| *log_index))
    }

    /// Fails all requests when leadership ends.
    pub(crate) fn end_backups(&mut self, failure: &Failure) {
        self.fail_waiting_backups(failure);
        for (query, _) in std::mem::take(&mut self.leader_state_mut().backups.reads).into_values() {
            self.engine.base.reply(query, Err(failure.clone()));
        }
    }

    fn fail_waiting_backups(&mut self, failure: &Failure) {
        for query in std::mem::take(&mut self.leader_state_mut().backups.waiting).into_keys() {
            self.engine.base.reply(query, Err(failure.clone()));
        }
    }

    /// Only a checkpoint deletes the files that a pin has kept.
    fn unpinned(&mut self, now: Now) {
        self.request_checkpoint(now.monotonic);
    }
}

const ENDED: &str = "the backup has ended: it was deleted or idle for a minute, the leader changed, or its disk is low";
const BACKUPS_MAX: usize = 8;
const IDLE_MS: u64 = 60_000;
const CHECKPOINT_RETRY_MS: u64 = 1000;
