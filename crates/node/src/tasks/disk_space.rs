//! Low disk space (failure rule 8): publishes are refused, everything that settles or removes messages continues, and
//! the node frees as much space as it can.
//!
//! The driver measures free space; this module holds the policy.

use mortarmq_types::MonotonicTime;

use crate::api::config::Now;
use crate::api::output::{Output, Spares};
use crate::base::Base;
use crate::tasks::checkpoint::Checkpoints;

impl Checkpoints {
    /// Reports that a checkpoint did not fit on disk. The previous one stays valid, and this one is retried later.
    pub(crate) fn handle_deferred(&mut self, now: Now, log_index: u64) {
        assert_eq!(self.writing.take(), Some(log_index), "one checkpoint is written at a time");
        self.request(now.monotonic.after_ms(CHECKPOINT_RETRY_MS));
    }

    /// Requests a checkpoint at `from`. An earlier pending request takes precedence.
    pub(crate) fn request(&mut self, from: MonotonicTime) {
        let wanted_from = self.due_at.map_or(from, |earlier| earlier.min(from));
        self.due_at = Some(wanted_from);
    }

    /// Requests the checkpoint that removes a deleted topic's files: at once if space is low or many have piled up.
    pub(crate) fn note_topic_deleted(&mut self, base: &Base) {
        self.deleted_topics += 1;
        self.erasure.note_deletion();
        if base.disk.is_low || self.deleted_topics >= DELETED_TOPICS_MAX {
            return self.request(MonotonicTime::ZERO);
        }

        self.request(base.clock.last_turn().after_ms(self.removal_delay_ms()));
    }

    /// Releases the journal that the last durable checkpoint covers.
    pub(crate) fn release_journal(&self, base: &mut Base) {
        self.release_with(base, if base.disk.is_low { Spares::Free } else { Spares::Keep });
    }

    /// After a deletion, has the journal files with the topic's messages removed instead of recycled, by the next checkpoint.
    pub(crate) fn erase_journal(&mut self, base: &mut Base, now: Now) {
        if base.disk.is_low {
            return;
        }

        // Another leader may have cut the log, and entries may have been applied only after the erasure's checkpoint.
        match self.erasure.expired(now.monotonic).map(|through| through.min(base.replica.last_log_index())) {
            Some(log_index) if log_index <= self.durable => {
                self.erasure.note_released();
                base.outputs.push(Output::ReleaseJournal { log_index, keep_bytes: 0, spares: Spares::Keep });
            }
            Some(_) => self.request(now.monotonic.after_ms(self.removal_delay_ms())),
            None => {}
        }
        if self.erasure.begin(now.monotonic, base.replica.last_log_index()) {
            self.release_with(base, Spares::Erase);
            self.request(now.monotonic.after_ms(self.removal_delay_ms()));
        }
    }

    fn release_with(&self, base: &mut Base, spares: Spares) {
        let keep_bytes = if base.disk.is_low { 0 } else { base.config.kept_journal_bytes(base.has_peers()) };
        base.outputs.push(Output::ReleaseJournal { log_index: self.durable, keep_bytes, spares });
    }

    const fn removal_delay_ms(&self) -> u64 {
        REMOVAL_DELAY_MS + self.last_bytes / REMOVAL_BYTES_PER_MS
    }

    /// The journal bytes after which the next checkpoint is taken. The journal is the space that the node can free by itself.
    ///
    /// Small checkpoints are taken early, so that few journal files are ever zero-filled, they are recycled soon, and a
    /// restart has little to replay.
    pub(super) fn checkpoint_after_bytes(&self, base: &Base) -> u64 {
        let most = base.config.checkpoint_after_bytes;
        if base.disk.is_low {
            return most / LOW_CHECKPOINT_SHARE;
        }
        early_checkpoint(self.last_bytes + self.last_synced * SYNC_BYTES).min(most)
    }

    /// Releases the journal that the last checkpoint covers, and requests the next one.
    pub(crate) fn free_journal(&mut self, base: &mut Base, now: Now) {
        if self.durable > 0 {
            self.release_journal(base);
        }
        self.request(now.monotonic);
    }

    /// Clears the request for a checkpoint if it can be served now, and returns whether it did.
    pub(crate) fn take_due_request(&mut self, now: Now) -> bool {
        self.writing.is_none() && self.due_at.take_if(|from| *from <= now.monotonic).is_some()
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
/// A topic that has held a message leaves at least three files.
const DELETED_TOPICS_MAX: u32 = 1000;
/// The least delay from fewer deletions to their checkpoint.
const REMOVAL_DELAY_MS: u64 = 10_000;
/// A large state waits longer, so that these checkpoints write at most 1 MB/s.
const REMOVAL_BYTES_PER_MS: u64 = 1000;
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
