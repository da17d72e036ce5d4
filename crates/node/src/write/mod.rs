//! The write path: batching, the journal, and the segment work of applied batches.

mod deletions;
pub(crate) mod journal_queue;
pub(crate) mod open_batch;
pub(crate) mod proposer;
mod resumes;
pub(crate) mod segment_work;
#[cfg(feature = "mutants")]
mod staged;
pub(crate) mod waiter;

use mortarmq_shard::Command;
use mortarmq_types::{MonotonicTime, TopicIncarnation};

use crate::base::Base;
use crate::base::clock::STALL_MS;
use crate::write::journal_queue::JournalQueue;
use crate::write::open_batch::{BATCH_MAX_BYTES, OpenBatch};
use crate::write::proposer::{EVICT_COMMAND_BYTES, FEED_COMMAND_BYTES, Proposer};
use crate::write::waiter::WaiterKind;

/// The state of the write path.
#[derive(Debug)]
pub(crate) struct Writes {
    journal: JournalQueue,
    /// Present exactly while this node leads.
    proposer: Option<Proposer>,
    /// Whether the driver lets batches linger for more publishes.
    pub(crate) lingers: bool,
    /// Publishes that were refused with back-pressure since the start.
    pub(crate) back_pressure: u64,
}

impl Writes {
    /// The write path behind a journal that is durable up to the log index `committed`.
    pub(crate) fn new(committed: u64) -> Self {
        Self { journal: JournalQueue::after(committed), proposer: None, lingers: false, back_pressure: 0 }
    }

    pub(crate) fn begin_leadership(&mut self) {
        self.proposer.insert(Proposer::default()).force_batch();
    }

    pub(crate) fn end_leadership(&mut self) {
        self.proposer = None;
    }

    #[track_caller]
    pub(crate) const fn proposer(&self) -> &Proposer {
        self.proposer.as_ref().expect("only a leader proposes")
    }

    #[track_caller]
    pub(crate) const fn proposer_mut(&mut self) -> &mut Proposer {
        self.proposer.as_mut().expect("only a leader proposes")
    }

    /// The open batch of this leader.
    pub(crate) fn batch(&self) -> &OpenBatch {
        &self.proposer().open
    }

    /// Adds a command to the open batch of this leader.
    pub(crate) fn add_command(&mut self, command: &Command, waiter: WaiterKind) {
        self.proposer_mut().open.add(command, waiter);
    }

    /// Adds commands that share one response to the open batch of this leader.
    pub(crate) fn add_commands(&mut self, commands: &[Command], waiter: WaiterKind) {
        self.proposer_mut().open.add_all(commands, waiter);
    }

    /// Records that the open batch of this leader copies this many of its publishes into a child.
    pub(crate) fn expect_copies(&mut self, child: TopicIncarnation, count: u64) {
        self.proposer_mut().open.expect_copies(child, count);
    }

    /// Whether a batch would enter the log now. Whatever can change this is an input, so nothing has to poll it.
    pub(crate) fn can_propose(&self, base: &Base) -> bool {
        base.is_leader() && !self.journal.is_writing() && base.has_majority() && self.log_has_capacity(base, 0)
    }

    /// Whether the log has space for this leader's open batch and `extra_bytes` more. Background tasks dequeue what they add
    /// to a batch, so there must be space for all of that beforehand.
    pub(crate) fn log_has_capacity(&self, base: &Base, extra_bytes: usize) -> bool {
        base.replica.takes_proposal(self.batch().len().max(BATCH_MAX_BYTES) + TASKS_BYTES + extra_bytes)
    }

    /// Whether a proposal has waited so long for a majority that silent consumers must not be timed out.
    pub(crate) fn is_halted(&self, base: &Base, now: MonotonicTime) -> bool {
        let waits = |since: MonotonicTime| now.since_ms(since) > STALL_MS;
        base.has_peers() && self.proposer.as_ref().and_then(Proposer::oldest_proposed_at).is_some_and(waits)
    }

    /// Whether any accepted request is not proposed yet.
    pub(crate) fn is_collecting(&self) -> bool {
        self.proposer.as_ref().is_some_and(|proposer| !proposer.open.is_empty() || proposer.has_overflow())
    }
}

/// How far background tasks can grow a full batch: the last command of each task, those of dead letters, feeds and evictions.
const TASKS_BYTES: usize = (1 << 20) + FEED_COMMAND_BYTES + EVICT_COMMAND_BYTES;
