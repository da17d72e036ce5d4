//! Checkpoints: after enough journal, the segment writer persists a state snapshot. Once it is durable, old journal is released.

use mortarmq_replica::{Entry, Snapshot};
use mortarmq_shard::restore::Cut;
use mortarmq_storage::{CheckpointMeta, CheckpointWritten};
use mortarmq_types::{CommitIndex, MonotonicTime, Mutant};

use crate::api::output::Output;
use crate::base::Base;
use crate::tasks::erasure::Erasure;

/// Checkpoint progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpoints {
    /// Journal bytes applied since the last snapshot.
    pub(super) journal_bytes: u64,
    /// Bytes that links have copied since then. They take no journal space, but a restart has to write them again.
    copied_bytes: u64,
    /// Topics that were deleted since then.
    pub(super) deleted_topics: u32,
    pub(super) erasure: Erasure,
    /// The file size of the last durable checkpoint, in bytes; 0 before the first.
    pub(super) last_bytes: u64,
    /// The number of files that it had to sync.
    pub(super) last_synced: u64,
    /// The log index of the checkpoint being written.
    pub(super) writing: Option<u64>,
    /// When an extra checkpoint is due to free disk space.
    pub(super) due_at: Option<MonotonicTime>,
    /// The log index of the last durable checkpoint.
    pub(super) durable: u64,
    /// Whether a follower could not use that checkpoint. It may be corrupt, so it is rewritten even if nothing was applied since.
    pub(super) is_suspect: bool,
    /// Log index and term of the last applied entry.
    pub(super) applied: (u64, u64),
    /// The terms of the checkpoint being written and of the last durable one.
    terms: (u64, u64),
    /// Their commit indexes; `None` for a checkpoint that this process has not written.
    commits: (CommitIndex, Option<CommitIndex>),
    /// Their instruction numbers, in a cluster with several shards.
    cuts: (Option<Cut>, Option<Cut>),
}

impl Checkpoints {
    /// Starts from a durable checkpoint.
    pub(crate) fn at(log_index: u64, term: u64) -> Self {
        let applied = (log_index, term);
        Self {
            durable: log_index,
            applied,
            terms: (0, term),
            erasure: Erasure::after_checkpoint(log_index),
            ..Self::default()
        }
    }

    /// Sets the size of the durable checkpoint's file.
    pub(crate) fn with_bytes(self, last_bytes: u64) -> Self {
        Self { last_bytes, ..self }
    }

    /// Notes that an entry was applied, and how many journal bytes it took.
    pub(crate) const fn note_applied(&mut self, log_index: u64, term: u64, bytes: u64) {
        self.applied = (log_index, term);
        self.journal_bytes += bytes;
    }

    /// Notes that a link has copied records.
    pub(crate) const fn note_copied(&mut self, bytes: u64) {
        self.copied_bytes += bytes;
    }

    /// The log index of the last applied entry.
    pub(crate) const fn applied_index(&self) -> u64 {
        self.applied.0
    }

    /// The log index of the checkpoint that is being written.
    pub(crate) const fn writing(&self) -> Option<u64> {
        self.writing
    }

    /// The commit index of the last durable checkpoint, if this process wrote it.
    pub(crate) const fn commit_index(&self) -> Option<CommitIndex> {
        self.commits.1
    }

    /// The instruction numbers of that checkpoint, in a cluster with several shards.
    pub(crate) const fn cut(&self) -> Option<&Cut> {
        self.cuts.1.as_ref()
    }

    /// The last durable checkpoint, unless there is none, it is suspected to be corrupt, or it is too late to pin it: a
    /// checkpoint that is being written deletes the files that were not pinned when it began.
    pub(crate) fn offerable(&self) -> Option<Snapshot> {
        let snapshot = Snapshot { log_index: self.durable, term: self.terms.1, bytes: self.last_bytes };
        (self.last_bytes > 0 && !self.is_suspect && self.writing.is_none()).then_some(snapshot)
    }

    /// Makes the next checkpoint reach the in-memory log. That log may have dropped the empty entries that start each epoch,
    /// which the replica never outputs, and no further entry may be able to commit until a follower has this checkpoint.
    pub(crate) fn reach_log(&mut self, base: &Base) {
        if !Mutant::CheckpointShortOfLog.is_on() {
            self.applied = (base.replica.applied_log_index(), base.replica.applied_epoch().get());
        }
    }

    /// Starts a checkpoint, unless one is being written or nothing has changed. The checkpoints in `holds` keep their files.
    pub(crate) fn start(&mut self, base: &mut Base, holds: impl Iterator<Item = u64>) {
        let (log_index, term) = self.applied;
        if self.writing.is_some() || (log_index <= self.durable && !self.is_suspect) {
            return;
        }
        let log_index = if Mutant::CheckpointIndexApart.is_on() { log_index - 1 } else { log_index };
        let state = base.state();
        let meta = CheckpointMeta {
            shard: base.config.shard,
            log_index,
            term,
            commit_index: state.commit_index,
            membership: base.replica.members().encode(),
            last_stamp_ms: state.time.get(),
        };
        let snapshot = Box::new(base.shard.snapshot());
        (self.journal_bytes, self.copied_bytes) = (0, 0);
        self.deleted_topics = 0;
        self.writing = Some(log_index);
        (self.terms.0, self.commits.0) = (term, state.commit_index);
        self.cuts.0 = state.is_sharded().then(|| Cut::of(state));
        base.outputs.push(Output::Checkpoint { meta, snapshot, holds: holds.collect() });
    }

    /// A follower could not use a checkpoint. If it is the durable one, it is written again even if nothing was applied since.
    pub(crate) const fn suspect(&mut self, log_index: u64) {
        self.is_suspect = log_index == self.durable;
    }

    /// Whether a restart would have enough to replay.
    pub(crate) fn is_due(&self, base: &Base) -> bool {
        self.journal_bytes >= self.checkpoint_after_bytes(base)
            || self.copied_bytes >= base.config.checkpoint_after_bytes
    }

    /// Notes that the checkpoint being written is durable.
    pub(crate) fn note_written(&mut self, log_index: u64, written: CheckpointWritten) {
        assert_eq!(self.writing.take(), Some(log_index), "one checkpoint is written at a time");
        self.durable = log_index;
        self.terms.1 = self.terms.0;
        self.commits.1 = Some(self.commits.0);
        self.cuts.1 = self.cuts.0.take();
        (self.last_bytes, self.last_synced) = (written.bytes, written.synced);
        self.is_suspect = false;
    }

    /// Pins the log, so that it still reaches back to the checkpoint being written once that is durable.
    pub(crate) fn pin_log(&self, base: &mut Base) {
        if self.writing.is_some() {
            base.replica.hold_log_from(self.writing);
        }
    }
}

/// The approximate size of an entry in the journal.
pub(crate) fn journal_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// A journal batch is padded to whole blocks, and each sector carries marks.
const ENTRY_OVERHEAD_BYTES: u64 = 4096;
