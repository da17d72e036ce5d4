//! Low disk space (failure rule 8): publishes are refused, everything that settles or removes messages continues, and
//! the node frees as much space as it can.
//!
//! The driver measures free space; this module holds the policy.

use mortarmq_types::MonotonicTime;

use crate::api::config::Now;
use crate::api::output::Output;
use crate::base::disk::DiskState;
use crate::node::Node;

impl Node {
    /// Reports a change in free disk space.
    ///
    /// When space becomes low, the node takes a checkpoint and releases all journal that it covers, including the part
    /// that is normally retained. It also trims settled messages immediately in topics that allow it.
    pub fn handle_disk(&mut self, now: Now, disk: DiskState) {
        self.turn(now);
        let was_low = std::mem::replace(&mut self.engine.base.disk, disk).is_low;
        self.engine.base.replica.handle_room(disk.is_low);
        if disk.is_low && !was_low {
            if self.tasks.checkpoints.durable > 0 {
                self.release_journal();
            }
            self.request_checkpoint(now.monotonic);
            self.tasks.retention.restart_urgently();
            self.reclaim_space(now);
        }
    }

    /// Reports that a checkpoint did not fit on disk. The previous one stays valid, and this one is retried later.
    pub fn handle_checkpoint_deferred(&mut self, now: Now, log_index: u64) {
        self.turn(now);
        assert_eq!(self.tasks.checkpoints.writing.take(), Some(log_index), "one checkpoint is written at a time");
        self.request_checkpoint(now.monotonic.after_ms(CHECKPOINT_RETRY_MS));
    }

    /// Takes the checkpoint that was requested to free space, once it is due.
    pub(super) fn reclaim_space(&mut self, now: Now) {
        let is_due = self.tasks.checkpoints.due_at.is_some_and(|from| from <= now.monotonic);
        if is_due && self.tasks.checkpoints.writing.is_none() {
            self.tasks.checkpoints.due_at = None;
            self.take_checkpoint();
        }
    }

    /// Requests a checkpoint at `from`. An earlier pending request takes precedence.
    pub(crate) fn request_checkpoint(&mut self, from: MonotonicTime) {
        let wanted_from = self.tasks.checkpoints.due_at.map_or(from, |earlier| earlier.min(from));
        self.tasks.checkpoints.due_at = Some(wanted_from);
    }

    /// The next checkpoint removes a deleted topic's files. If space is low, requests that checkpoint immediately.
    pub(crate) fn note_topic_deleted(&mut self) {
        if self.engine.base.disk.is_low {
            self.request_checkpoint(MonotonicTime::ZERO);
        }
    }

    /// Releases the journal that the last durable checkpoint covers.
    pub(crate) fn release_journal(&mut self) {
        let (log_index, frees_spares) = (self.tasks.checkpoints.durable, self.engine.base.disk.is_low);
        let keep_bytes =
            if self.engine.base.disk.is_low { 0 } else { self.engine.base.config.kept_journal_bytes(self.has_peers()) };
        self.engine.base.outputs.push(Output::ReleaseJournal { log_index, keep_bytes, frees_spares });
    }

    /// The journal bytes after which the next checkpoint is taken. The journal is the space that the node can free by itself.
    ///
    /// Small checkpoints are taken early, so that few journal files are ever zero-filled, they are recycled soon, and a
    /// restart has little to replay.
    pub(super) fn checkpoint_after_bytes(&self) -> u64 {
        let most = self.engine.base.config.checkpoint_after_bytes;
        if self.engine.base.disk.is_low {
            return most / LOW_CHECKPOINT_SHARE;
        }
        let last = &self.tasks.checkpoints;
        early_checkpoint(last.last_bytes + last.last_synced * SYNC_BYTES).min(most)
    }
}

/// The journal bytes after which to take a checkpoint, given the bytes that the last one wrote.
const fn early_checkpoint(last_bytes: u64) -> u64 {
    let amortised = last_bytes.saturating_mul(CHECKPOINT_SHARE);
    if amortised > EARLY_CHECKPOINT_BYTES { amortised } else { EARLY_CHECKPOINT_BYTES }
}

/// Journal bytes written between checkpoints, as a multiple of the last one's size: checkpoints add at most 25% to the writes.
const CHECKPOINT_SHARE: u64 = 4;
/// Syncing a partition file costs at least one page, however little was appended.
const SYNC_BYTES: u64 = 4096;
/// Half the default journal file size, so that file N is free for reuse before file N + 2 is started.
const EARLY_CHECKPOINT_BYTES: u64 = 32 << 20;
/// The retry delay for a checkpoint that did not fit: space has to be freed first.
const CHECKPOINT_RETRY_MS: u64 = 5000;
/// Divides the checkpoint interval while space is low. By default that gives 64 MiB, which is one journal file.
const LOW_CHECKPOINT_SHARE: u64 = 8;

#[cfg(test)]
mod tests {
    use super::early_checkpoint;

    #[test]
    fn checkpoints_add_at_most_a_quarter_to_what_the_journal_writes() {
        for last_bytes in [0, 1, 1 << 20, 16 << 20, 17 << 20, 1 << 30, u64::MAX / 2] {
            let journal = early_checkpoint(last_bytes);
            assert!(journal >= 32 << 20, "they do not follow one another");
            assert!(
                last_bytes <= journal / 4 || journal == u64::MAX,
                "{last_bytes} bytes for each {journal} of journal"
            );
        }
    }
}
