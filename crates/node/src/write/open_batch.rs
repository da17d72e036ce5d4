//! The batch that is being collected, and the waiters for its commands.
//!
//! # Invariants
//! 1. Every command of the batch has exactly one waiter, which may be [`WaiterKind::Nobody`].

use std::collections::BTreeMap;

use mortarmq_shard::command::{Commit, Settle};
use mortarmq_shard::{BatchBuilder, Command, PublishRun, SettleItem, SettleKind};
use mortarmq_types::{GroupId, MonotonicTime, Partition, Seq, TopicIncarnation};

use crate::write::waiter::{Waiter, WaiterKind};

/// A batch is full at this size; further requests wait for the next one.
///
/// # Units
/// Bytes.
pub(crate) const BATCH_MAX_BYTES: usize = 4 << 20;

/// A batch keeps its runs until it has this many publishes. Under a higher load, the next batch follows at once anyway.
const KEPT_PUBLISHES_MAX: u64 = 64;

/// The deliveries of one group that a batch ends.
#[derive(Debug, Default)]
pub(crate) struct Settles {
    /// Their number, by partition.
    pub(crate) by_partition: BTreeMap<usize, u64>,
    pub(crate) runs: Vec<SettledRun>,
}

/// Deliveries with consecutive sequences.
#[derive(Debug)]
pub(crate) struct SettledRun {
    pub(crate) partition: Partition,
    pub(crate) first_seq: Seq,
    pub(crate) count: u32,
}

/// The batch that is being collected.
#[derive(Debug, Default)]
pub(crate) struct OpenBatch {
    builder: BatchBuilder,
    waiters: Vec<Waiter>,
    /// The work of its routes beyond their own bytes. It counts as part of the batch's size.
    charged_bytes: usize,
    /// The number of its publishes, by topic. Those of a parent also count for each child that this batch feeds.
    published: BTreeMap<TopicIncarnation, u64>,
    /// The number of publishes in it.
    publishes: u64,
    /// Its first publishes, from which the scheduler predicts their partitions.
    first_runs: Vec<PublishRun>,
    /// Whether it has anything but publishes and acks.
    has_others: bool,
    /// The deliveries that it ends, by group. Applying it may free their credit.
    settled: BTreeMap<GroupId, Settles>,
    /// When a tick first found a waiter in it.
    waited_since: Option<MonotonicTime>,
}

impl OpenBatch {
    /// Adds one command.
    pub(super) fn add(&mut self, command: &Command, kind: WaiterKind) {
        let mut is_ack = false;
        if let Command::Settle(settle) = command {
            self.count_settles(settle);
            is_ack = settle.items.iter().all(|item: &SettleItem| item.kind.is_ack());
        }
        self.builder.add(command);
        self.has_others |= !is_ack;
        self.waiters.push(Waiter { commands: 1, kind });
    }

    /// Adds commands that nobody waits for, before all others.
    pub(crate) fn add_first(&mut self, commands: &[Command]) {
        self.builder.add_first(commands);
        self.waiters.splice(..0, commands.iter().map(|_| Waiter { commands: 1, kind: WaiterKind::Nobody }));
    }

    /// Adds commands that share one response.
    pub(super) fn add_all(&mut self, commands: &[Command], kind: WaiterKind) {
        commands.iter().for_each(|command| self.builder.add(command));
        self.has_others = true;
        let commands = u32::try_from(commands.len()).expect("a topic has at most GROUPS_MAX groups");
        self.waiters.push(Waiter { commands, kind });
    }

    /// Adds publishes.
    pub(crate) fn add_run(&mut self, run: &PublishRun, kind: WaiterKind) {
        self.builder.add_run(run);
        self.expect_copies(run.topic, run.count.into());
        self.count_publishes(run, kind);
    }

    /// Adds routes. The caller reports their targets.
    pub(crate) fn add_routes(&mut self, run: &PublishRun, kind: WaiterKind) {
        self.builder.add_run(run);
        self.count_publishes(run, kind);
    }

    /// Adds a transaction with routes. The caller reports their targets.
    pub(crate) fn add_commit(&mut self, commit: Commit, kind: WaiterKind) {
        for settle in &commit.settles {
            self.count_settles(settle);
        }
        self.publishes += commit.routes.len() as u64;
        self.add(&Command::Commit(Box::new(commit)), kind);
    }

    /// Counts work that the size of a command does not show.
    pub(crate) const fn charge(&mut self, bytes: usize) {
        self.charged_bytes += bytes;
    }

    /// Adds a transaction.
    pub(crate) fn add_transaction(&mut self, acks: &Settle, run: &PublishRun, kind: WaiterKind) {
        self.builder.add_transaction(acks, run);
        self.count_settles(acks);
        self.expect_copies(run.topic, run.count.into());
        self.count_publishes(run, kind);
    }

    fn count_settles(&mut self, settle: &Settle) {
        for SettleItem { partition, first_seq, count, kind, .. } in &settle.items {
            if matches!(
                kind,
                SettleKind::Extend
                    | SettleKind::Save { .. }
                    | SettleKind::Start(_)
                    | SettleKind::ExtendFor { lease_ms: 1.. }
                    | SettleKind::Hide { for_ms: 1.. }
            ) {
                continue;
            }

            let settles = self.settled.entry(settle.group).or_default();
            *settles.by_partition.entry(partition.index()).or_default() += u64::from(*count);
            settles.runs.push(SettledRun { partition: *partition, first_seq: *first_seq, count: *count });
        }
    }

    fn count_publishes(&mut self, run: &PublishRun, kind: WaiterKind) {
        if self.publishes < KEPT_PUBLISHES_MAX {
            self.first_runs.push(run.clone());
        }

        self.publishes += u64::from(run.count);
        self.waiters.push(Waiter { commands: run.count, kind });
    }

    /// Records that it stores this many more messages in a topic, by a publish, a route or a `Feed`.
    pub(super) fn expect_copies(&mut self, topic: TopicIncarnation, count: u64) {
        *self.published.entry(topic).or_default() += count;
    }

    /// Whether the batch has reached its size limit.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= BATCH_MAX_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.builder.is_empty()
    }

    /// Whether it has anything but publishes and acks, and so should not linger: any other settle may make a message
    /// deliverable again, and any other request would only be delayed.
    pub(crate) const fn has_others(&self) -> bool {
        self.has_others
    }

    /// The number of its publishes, by topic.
    pub(crate) const fn published(&self) -> &BTreeMap<TopicIncarnation, u64> {
        &self.published
    }

    /// The number of its publishes to one topic.
    pub(crate) fn published_to(&self, topic: TopicIncarnation) -> u64 {
        self.published.get(&topic).copied().unwrap_or(0)
    }

    /// Those of its first publishes that may go to one topic.
    pub(crate) fn first_runs(&self, topic: TopicIncarnation) -> impl Iterator<Item = &PublishRun> {
        self.first_runs.iter().filter(move |run| run.topic == topic || run.is_routes())
    }

    /// The number of publishes in it.
    pub(crate) const fn publishes(&self) -> u64 {
        self.publishes
    }

    /// The deliveries that it ends, by group.
    pub(crate) const fn settled(&self) -> &BTreeMap<GroupId, Settles> {
        &self.settled
    }

    /// The current size in bytes, with its charges.
    pub(crate) fn len(&self) -> usize {
        self.builder.len() + self.charged_bytes
    }

    /// Timestamps and closes the batch. Returns its bytes and its waiters.
    pub(super) fn close(&mut self, timestamp: mortarmq_shard::BatchTime) -> (bytes::Bytes, Vec<Waiter>) {
        let awaited: u32 = self.waiters.iter().map(|waiter| waiter.commands).sum();
        assert_eq!(awaited, self.builder.count(), "invariant 1: every command has one waiter");
        self.charged_bytes = 0;
        self.published.clear();
        self.publishes = 0;
        self.first_runs.clear();
        self.has_others = false;
        self.settled.clear();
        self.waited_since = None;
        (self.builder.close(timestamp), std::mem::take(&mut self.waiters))
    }

    /// Drops the batch because it can no longer be proposed, and returns its waiters.
    pub(crate) fn abandon(&mut self) -> Vec<Waiter> {
        self.close(mortarmq_shard::BatchTime::default()).1
    }

    /// Called on every tick. Takes all waiters once the oldest has waited `timeout_ms`; their commands stay in the
    /// batch. The timeout restarts when the batch is proposed, so a request can wait up to twice as long.
    pub(super) fn take_overdue(&mut self, now: MonotonicTime, timeout_ms: u64) -> Option<Vec<Waiter>> {
        if self.waiters.iter().all(|waiter| matches!(waiter.kind, WaiterKind::Nobody)) {
            return None;
        }
        let since = *self.waited_since.get_or_insert(now);
        if now.since_ms(since) < timeout_ms {
            return None;
        }
        self.waited_since = None;
        Some(orphan(&mut self.waiters))
    }
}

/// Takes the waiters, and leaves one `Nobody` waiter that covers all of their commands.
pub(super) fn orphan(waiters: &mut Vec<Waiter>) -> Vec<Waiter> {
    let commands = waiters.iter().map(|waiter| waiter.commands).sum();
    std::mem::replace(waiters, vec![Waiter { commands, kind: WaiterKind::Nobody }])
}
