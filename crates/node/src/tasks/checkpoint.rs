//! Checkpoints: after enough journal, the segment writer persists a state snapshot. Once it is durable, old journal is released.

use mortarmq_replica::{Entry, Snapshot};
use mortarmq_storage::{CheckpointMeta, CheckpointWritten};
use mortarmq_types::{CommitIndex, MonotonicTime, Mutant};

use crate::api::config::Now;
use crate::api::output::Output;
use crate::node::Node;

/// Checkpoint progress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checkpoints {
    /// Journal bytes applied since the last snapshot.
    pub(super) journal_bytes: u64,
    /// Bytes that links have copied since then. They take no journal space, but a restart has to write them again.
    copied_bytes: u64,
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
}

impl Checkpoints {
    /// Starts from a durable checkpoint.
    pub(crate) fn at(log_index: u64, term: u64) -> Self {
        let applied = (log_index, term);
        Self { durable: log_index, applied, terms: (0, term), ..Self::default() }
    }

    /// Sets the size of the durable checkpoint's file.
    pub(crate) const fn with_bytes(self, last_bytes: u64) -> Self {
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

    /// The last durable checkpoint, unless there is none or it is suspected to be corrupt.
    pub(crate) fn offerable(&self) -> Option<Snapshot> {
        let snapshot = Snapshot { log_index: self.durable, term: self.terms.1, bytes: self.last_bytes };
        (self.last_bytes > 0 && !self.is_suspect).then_some(snapshot)
    }
}

impl Node {
    /// Records an applied entry, and takes a checkpoint if a restart would have enough to replay.
    pub(crate) fn count_applied(&mut self, log_index: u64, term: u64, bytes: u64) {
        self.tasks.checkpoints.note_applied(log_index, term, bytes);
        let Checkpoints { journal_bytes, copied_bytes, .. } = self.tasks.checkpoints;
        if journal_bytes >= self.checkpoint_after_bytes()
            || copied_bytes >= self.engine.base.config.checkpoint_after_bytes
        {
            self.take_checkpoint();
        }
    }

    /// Takes a checkpoint now, unless one is being written or nothing was applied since the last.
    pub fn handle_checkpoint_request(&mut self, now: Now) {
        self.turn(now);
        self.take_checkpoint();
    }

    /// Reports that a checkpoint is durable, which releases the journal that it covers.
    pub fn handle_checkpoint_written(&mut self, now: Now, log_index: u64, written: CheckpointWritten) {
        self.turn(now);
        assert_eq!(self.tasks.checkpoints.writing.take(), Some(log_index), "one checkpoint is written at a time");
        self.tasks.checkpoints.durable = log_index;
        self.tasks.checkpoints.terms.1 = self.tasks.checkpoints.terms.0;
        self.tasks.checkpoints.commits.1 = Some(self.tasks.checkpoints.commits.0);
        (self.tasks.checkpoints.last_bytes, self.tasks.checkpoints.last_synced) = (written.bytes, written.synced);
        self.tasks.checkpoints.is_suspect = false;
        self.start_backups(now);
        self.release_journal();
    }

    /// Whether a checkpoint is being written.
    #[must_use]
    pub fn is_writing_checkpoint(&self) -> bool {
        self.tasks.checkpoints.writing.is_some()
    }

    /// Takes a checkpoint that reaches the in-memory log. That log may have dropped the empty entries that start each epoch,
    /// which the replica never outputs, and no further entry may be able to commit until a follower has this checkpoint.
    pub(crate) fn take_checkpoint_to_offer(&mut self) {
        if !Mutant::CheckpointShortOfLog.is_on() {
            self.tasks.checkpoints.applied =
                (self.engine.base.replica.applied_log_index(), self.engine.base.replica.applied_epoch().get());
        }
        self.take_checkpoint();
    }

    pub(crate) fn take_checkpoint(&mut self) {
        let (log_index, term) = self.tasks.checkpoints.applied;
        // During an install or a rebuild, the state is either obsolete or not yet recorded in the journal.
        if self.is_installing()
            || self.is_rejoining()
            || self.tasks.checkpoints.writing.is_some()
            || (log_index <= self.tasks.checkpoints.durable && !self.tasks.checkpoints.is_suspect)
        {
            return;
        }
        let log_index = if Mutant::CheckpointIndexApart.is_on() { log_index - 1 } else { log_index };
        let state = self.engine.base.state();
        let meta = CheckpointMeta {
            shard: self.engine.base.config.shard,
            log_index,
            term,
            commit_index: state.commit_index,
            membership: self.engine.base.replica.members().encode(),
            last_stamp_ms: state.time.get(),
        };
        let snapshot = Box::new(self.engine.base.shard.snapshot());
        (self.tasks.checkpoints.journal_bytes, self.tasks.checkpoints.copied_bytes) = (0, 0);
        self.tasks.checkpoints.writing = Some(log_index);
        (self.tasks.checkpoints.terms.0, self.tasks.checkpoints.commits.0) = (term, state.commit_index);
        let holds = self.pinned_checkpoint().into_iter().chain(self.backup_checkpoints()).collect();
        self.engine.base.outputs.push(Output::Checkpoint { meta, snapshot, holds });
    }

    /// A follower could not use a checkpoint. If it is the durable one, it is written again even if nothing was applied since.
    pub(crate) const fn suspect_checkpoint(&mut self, log_index: u64) {
        self.tasks.checkpoints.is_suspect = log_index == self.tasks.checkpoints.durable;
    }
}

/// The approximate size of an entry in the journal.
pub(crate) fn journal_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// A journal batch is padded to whole blocks, and each sector carries marks.
const ENTRY_OVERHEAD_BYTES: u64 = 4096;
