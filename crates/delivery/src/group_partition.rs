//! The state of one group in one partition.
//!
//! # Invariants
//! 1. All entries lie between `start` and `replay_end`, which is at least the position and not beyond the published messages
//!    (P10).
//! 2. The leased entries are exactly those with a deadline, and exactly those with a holder (P5).
//! 3. The scheduled entries are exactly the retries, which have a due time.
//! 4. Under key order, the keyed entries are exactly those in a key's queue; otherwise all queues are empty. During a change of
//!    order, the new order applies below some sequence and the old one from there on. A queue has two parts: messages leased in
//!    key order, and all others.
//! 5. The ready messages are exactly the waiting ones that are blocked neither by an earlier message of their key nor by a lease
//!    on their key that was granted in key order (P8).
//! 6. Every unsettled message of a key that precedes a lease granted in key order is either leased to the same member by an
//!    earlier key-ordered delivery, or was enqueued again or became due since and waits for that lease (P8).
//! 7. The counters balance (P9).
//! 8. A message has no previous delivery if and only if it is on its first delivery, or its first since a replay. Its live
//!    delivery is newer than the previous one, and no two live deliveries have the same id (P7).
//! 9. The record of recent settles is internally consistent and contains no live delivery (P6).
//! 10. The held (unreadable) entries are exactly those in `held`; each has been delivered before (failure rule 3).
//! 11. Every message in `settled_ahead` is at or above the position, was published and has no entry. These messages and the
//!     entries at or above the position are exactly the ones that the position will skip.
//! 12. `key_queues` marks exactly the keyed messages leased in key order, and no message is in both parts of a queue.
//! 13. `delayed` counts the skipped delayed messages: those in the partition's schedule after the due position, with a sequence
//!     in `due_start..position`. They have no entry (P4, P9). [`GroupPartition::check_delayed`] asserts this, because the schedule
//!     is not part of this state. `due_start` lies between `start` and the position. [Withdrawn](crate::jobs) messages do not count.
//! 14. Every message in `sources` has an entry: it was redriven and is not yet settled.
//! 15. The retention bound is not above `due_start`, and only leased and redriven messages are unsettled below it.
//! 16. An isolated message is on its third or a later attempt; `lease_index` marks exactly the leases of isolated messages.
//! 17. A packed message is in its key's queue, after the key's first entry, unless the group is fair and the key has no queue. It has
//!     no entry of its own, but is counted like a message that has one (P8, P9).
//! 18. The sizes of the waiting and packed messages are summed. `backlog_sizes` covers exactly the messages from the position on,
//!     and only unsettled messages that it has passed have uncounted bytes beside their entries.

mod check;

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_types::{Cause, CommitIndex, DeliveryId, MemberId, Seq, TopicTime};

use crate::admin::drop_reason::DropReason;
use crate::admin::reposition::Reposition;
use crate::collections::chunked::ChunkedMap;
use crate::collections::marks::Marks;
use crate::collections::pair_set::PairSet;
use crate::entries::Entries;
use crate::entry::{Entry, Lease};
use crate::eviction::sizes::BacklogSizes;
use crate::fair::Fair;
use crate::jobs::Jobs;
use crate::lease::index::LeaseIndex;
use crate::message_index::{DuePosition, MessageIndex};
use crate::ordering::hot_keys::Packed;
use crate::ordering::key_queues::KeyQueues;
use crate::ordering::ready::{Turns, TurnsByKey};
use crate::rules::{GroupRules, Now, Order};
use crate::runs::Runs;
use crate::tenure::Granted;

/// The state of one group in one partition: its unsettled messages, their leases, and counters for the settled ones.
///
/// A driver calls [`Self::end_due`] at every batch timestamp, then [`Self::lease`], [`Self::settle`] and [`Self::end_member`] in
/// command order. Memory grows with the unsettled messages below the position and the recently settled ones, never with the
/// backlog.
///
/// Entries and runs are persistent data structures that [`Self::snapshot`] shares. A change while a snapshot exists copies only
/// the affected nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPartition {
    /// The first sequence that the group must deliver.
    pub(crate) start: Seq,
    /// All messages below were offered, dropped, or skipped as delayed. Only a seek moves it back.
    pub(crate) position: Seq,
    /// The highest position so far; it never decreases (P10). Messages from the position up to here are replayed, unless they
    /// have an entry or are marked as settled.
    pub(crate) replay_end: Seq,
    /// Marks for settled messages that the position will skip. They were settled after a seek backwards, or individually before
    /// they were offered.
    pub(crate) settled_ahead: Marks,
    /// The number of messages that the position will skip: the marks, plus the offered, unsettled messages at or above it.
    pub(crate) ahead: u64,
    /// The position in the partition's schedule: messages up to here have become due for this group. It never decreases.
    pub(crate) due_position: DuePosition,
    /// Scheduled messages below this sequence were never enqueued for this group, or were dropped.
    pub(crate) due_start: Seq,
    /// The number of delayed messages below the position that are not yet due for this group.
    pub(crate) delayed: u64,
    /// The retention bound: unsettled messages below it were dropped, unless leased or redriven. It never decreases.
    pub(crate) kept_from: Seq,
    /// The purge or seek in progress.
    pub(crate) reposition: Option<Reposition>,
    /// The unsettled messages that were offered, or became due below the position.
    pub(crate) entries: Entries,
    /// The packed messages of hot keys.
    pub(crate) packed: Packed,
    /// The order that the indexes below are built for.
    pub(crate) order: Order,
    /// During a change of order: the new order applies below this sequence, and the old one from it on.
    pub(crate) reordering: Option<Seq>,
    /// The entries of each key in sequence order, if the group keeps the order of keys.
    pub(crate) key_queues: KeyQueues,
    /// Messages that can be leased now and have kept their place: by sequence, then delayed messages by due time.
    pub(crate) ready: PairSet<TopicTime>,
    /// Requeued messages that can be leased now.
    pub(crate) requeued: Turns,
    /// Isolated messages that can be leased now.
    pub(crate) lone: Turns,
    /// The messages of `lone`, by key.
    pub(crate) lone_by_key: TurnsByKey,
    /// The live leases, by deadline and by member.
    pub(crate) lease_index: LeaseIndex,
    /// Unreadable messages.
    pub(crate) held: BTreeSet<Seq>,
    /// Maps each redriven message to the dead letter that holds its payload: a sequence in the same partition number of the
    /// dead-letter topic.
    pub(crate) sources: ChunkedMap<Seq, Seq>,
    /// Dead letters that are no longer sources, kept until the caller takes them.
    pub(crate) freed: Vec<Seq>,
    /// Cancels, reschedules and postponements.
    pub(crate) jobs: Option<Arc<Jobs>>,
    /// The turns and limits of the keys, if the group is fair.
    pub(crate) fair: Option<Box<Fair>>,
    /// The sizes of the messages from the position on, if the group has a byte limit.
    pub(crate) backlog_sizes: Option<Box<BacklogSizes>>,
    /// Recent settles, which a client may repeat.
    pub(crate) runs: Runs,
    /// Messages that were acked.
    pub(crate) delivered: u64,
    /// Dropped messages, indexed by reason number.
    pub(crate) dropped_by: [u64; DropReason::ALL.len()],
    /// Messages that were moved to the dead-letter topic.
    pub(crate) dlq: u64,
    /// Messages that were enqueued again by a replay or redrive.
    pub(crate) again: u64,
    /// Redeliveries, indexed by cause number.
    pub(crate) retries_by: [u64; Cause::ALL.len()],
}

impl GroupPartition {
    /// Creates a group that must deliver every message from `start` on.
    #[must_use]
    pub fn new(start: Seq) -> Self {
        Self::kept(start, Seq::FIRST)
    }

    /// As [`Self::new`], in a partition that keeps nothing below `kept_from`.
    #[must_use]
    pub fn kept(start: Seq, kept_from: Seq) -> Self {
        // No message has sequence 0, so a start of 0 means the first message.
        let kept_from = kept_from.max(Seq::FIRST);
        let start = start.max(kept_from);
        Self {
            start,
            position: start,
            replay_end: start,
            settled_ahead: Marks::default(),
            ahead: 0,
            due_position: DuePosition::default(),
            due_start: start,
            delayed: 0,
            kept_from,
            reposition: None,
            entries: Entries::default(),
            packed: Packed::default(),
            order: Order::Key,
            reordering: None,
            key_queues: KeyQueues::default(),
            ready: PairSet::new(),
            requeued: Turns::default(),
            lone: Turns::default(),
            lone_by_key: TurnsByKey::default(),
            lease_index: LeaseIndex::default(),
            held: BTreeSet::new(),
            sources: ChunkedMap::default(),
            freed: Vec::new(),
            jobs: None,
            fair: None,
            backlog_sizes: None,
            runs: Runs::default(),
            delivered: 0,
            dropped_by: [0; DropReason::ALL.len()],
            dlq: 0,
            again: 0,
            retries_by: [0; Cause::ALL.len()],
        }
    }

    /// The first sequence that the group must deliver.
    #[must_use]
    pub const fn start(&self) -> Seq {
        self.start
    }

    /// The next sequence to consider. All lower ones were offered, dropped, or skipped as delayed.
    #[must_use]
    pub const fn position(&self) -> Seq {
        self.position
    }

    /// The lowest sequence that was never offered. It equals the position, except after a seek backwards.
    #[must_use]
    pub const fn replay_end(&self) -> Seq {
        self.replay_end
    }

    /// The position up to which the partition's schedule has become due for this group.
    #[must_use]
    pub const fn due_position(&self) -> DuePosition {
        self.due_position
    }

    /// Scheduled messages below this sequence were never enqueued for this group, or are settled.
    #[must_use]
    pub const fn due_start(&self) -> Seq {
        self.due_start
    }

    /// Whether a message in the partition's schedule is unsettled and not yet due for this group.
    #[must_use]
    pub fn is_delayed(&self, due: TopicTime, seq: Seq) -> bool {
        let at = DuePosition { due, seq };
        seq >= self.due_start && at > self.due_position && !self.has_withdrawn(at)
    }

    /// Whether the group still has to settle this message, offered or not. `due` is its due time, if it is in the partition's
    /// schedule.
    #[must_use]
    pub fn owes(&self, seq: Seq, due: Option<TopicTime>) -> bool {
        self.is_passed(seq)
            || (seq >= self.position && !self.settled_ahead.contains(&seq))
            || due.is_some_and(|due| self.is_delayed(due, seq))
    }

    /// Live leases.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.lease_index.len() as u64
    }

    /// The number of messages waiting out a backoff or nack delay. Excludes messages published with a delay.
    #[must_use]
    pub fn scheduled(&self) -> u64 {
        self.entries.retries().len() as u64
    }

    /// Messages that are held because they cannot be read.
    #[must_use]
    pub fn unreadable(&self) -> u64 {
        self.held.len() as u64
    }

    /// The unreadable messages, lowest first, each with the delivery that found it unreadable.
    pub fn held(&self) -> impl Iterator<Item = (Seq, DeliveryId)> {
        self.held.iter().map(|seq| (*seq, self.entry(*seq).previous))
    }

    /// The delivery that found a message unreadable, if the message is held.
    #[must_use]
    pub fn hold_of(&self, seq: Seq) -> Option<DeliveryId> {
        self.held.contains(&seq).then(|| self.entry(seq).previous)
    }

    /// The number of offered, unsettled messages that are not packed. See also [`Self::limited_entries`].
    #[must_use]
    pub fn passed_over(&self) -> u64 {
        self.entries.len() as u64
    }

    /// This group's share of the shard's state entries. Each offered, unsettled message and each settle run counts as one, except
    /// that 16 packed messages count as one because they use no more memory.
    #[must_use]
    pub fn kept_entries(&self) -> u64 {
        let of_keys = self.intervals() + self.latest_entries();
        self.passed_over() + self.packed().div_ceil(16) + self.settled_runs() + self.job_entries() + of_keys
    }

    /// Whether the group's limits allow a new message to be offered.
    #[must_use]
    pub fn may_offer(&self, rules: &GroupRules) -> bool {
        self.has_room(rules) && !self.is_far_ahead(rules)
    }

    /// Whether as many messages are settled past the oldest unsettled one as the group allows.
    ///
    /// Delayed and deferred messages block nothing and are not inspected individually. All are assumed to be unsettled and
    /// after the oldest one, so the limit can be exceeded slightly.
    pub(crate) fn is_far_ahead(&self, rules: &GroupRules) -> bool {
        let limit = u64::from(rules.max_acked_ahead);
        if limit == 0 {
            return false;
        }

        let Some(oldest) = self.oldest_active().filter(|seq| *seq < self.position) else { return false };
        let unsettled = self.all_passed() - (self.ahead - self.settled_ahead.len());
        self.position.above(oldest).saturating_sub(unsettled + self.delayed) >= limit
    }

    /// The number of offered messages that can be leased now, including isolated ones.
    #[must_use]
    pub fn ready_messages(&self) -> u64 {
        (self.ready.len() + self.requeued.len() + self.lone.len()) as u64
    }

    /// Candidates for the ready message that has waited longest, each with its due time, or 0 if it was due when stored.
    pub fn longest_ready(&self, last_seq: Seq) -> impl Iterator<Item = (Seq, TopicTime)> {
        let retry = self.ready.first().filter(|(due, _)| *due == TopicTime::ZERO);
        let fell_due = self.ready.range((TopicTime::new(1), Seq::ZERO)..).next();
        let requeued = self.requeued.first().map(|turn| (TopicTime::ZERO, turn.seq));
        let alone = self.lone.first().map(|turn| (TopicTime::ZERO, turn.seq));
        let next = (self.position <= last_seq).then_some((TopicTime::ZERO, self.position));
        [retry, fell_due, requeued, alone, next].into_iter().flatten().map(|(due, seq)| (seq, due))
    }

    /// The command that granted the first of the live leases, among the `at_most` lowest entries that are no retries.
    #[must_use]
    pub fn first_granted(&self, at_most: usize) -> Option<CommitIndex> {
        if self.in_flight() == 0 {
            return None;
        }
        let leases = self.entries.active().values().take(at_most).filter_map(|entry| entry.lease());
        leases.map(|lease| self.granted(&lease).granted_at.commit_index).min()
    }

    /// The number of remembered settle runs.
    #[must_use]
    pub fn settled_runs(&self) -> u64 {
        self.runs.len() as u64
    }

    /// When the oldest remembered settle run was opened.
    #[must_use]
    pub fn oldest_run(&self) -> Option<TopicTime> {
        self.runs.oldest()
    }

    /// Forgets up to `at_most` expired settle runs.
    pub fn forget_settles(&mut self, now: TopicTime, at_most: usize) {
        self.runs.forget(now, at_most);
    }

    /// When the next lease expires, retry is due or interval of a key ends, given the total downtime. Immediately during a reposition or change of order.
    ///
    /// Old settles are not considered: forgetting them can wait for the next event.
    #[must_use]
    pub fn next_due(&self, gaps_ms: u64) -> Option<TopicTime> {
        if self.is_repositioning() {
            return Some(TopicTime::ZERO);
        }
        let lease = self.lease_index.earliest().map(|(deadline, _)| TopicTime::new(deadline.get()).after_ms(gaps_ms));
        let retry = self.entries.retries().earliest().map(|(due, _)| due);
        earlier(earlier(lease, retry), self.next_interval_end(gaps_ms))
    }

    /// A message's entry; `None` if it is settled, was never offered, is delayed, is packed, or does not exist.
    #[must_use]
    pub fn lease_of(&self, seq: Seq) -> Option<Entry> {
        self.entries.get(seq)
    }

    /// Every message that was offered, is not settled and is not packed, lowest first.
    pub fn unsettled(&self) -> impl Iterator<Item = (Seq, Entry)> {
        self.entries.iter()
    }

    /// Every live lease, lowest message first.
    pub fn leases(&self) -> impl Iterator<Item = (Seq, Lease)> {
        self.entries.active().iter().filter_map(|(seq, entry)| Some((*seq, entry.lease()?)))
    }

    /// Whether the member holds a message. If not, [`Self::end_member`] has nothing to end.
    #[must_use]
    pub fn holds(&self, member: MemberId) -> bool {
        self.held_by(member).next().is_some()
    }

    /// The messages that a member holds, lowest first.
    pub fn held_by(&self, member: MemberId) -> impl DoubleEndedIterator<Item = (Seq, Entry)> {
        self.lease_index.held_by(member).map(|seq| (seq, self.entry(seq)))
    }

    /// Whether [`Self::lease`] has any work. If not, it would lease nothing and change nothing.
    #[must_use]
    pub fn may_lease(&self, last_seq: Seq, rules: &GroupRules, facts: &dyn MessageIndex, now: Now) -> bool {
        let is_something_due = || {
            self.entries.retries().earliest().is_some_and(|(due, _)| due <= now.cluster)
                || facts.next_delayed(self.due_position).is_some_and(|next| next.at.due <= now.delay)
        };
        !self.is_repositioning()
            && (self.ready_messages() > 0
                || self.order != rules.order
                || self.position <= last_seq
                || self.has_unscanned()
                || is_something_due())
    }

    /// Counts the messages of a schedule that the group has skipped and is waiting for.
    ///
    /// # Errors
    /// The sequence of a message that was offered although it is not yet due for the group, or is withdrawn but not scheduled.
    pub fn skipped(&self, schedule: impl Iterator<Item = DuePosition>) -> Result<u64, Seq> {
        let mut count = 0;
        let mut withdrawn = self.jobs.as_ref().map(|jobs| jobs.withdrawn.clone()).unwrap_or_default();
        for at in schedule.filter(|at| *at > self.due_position) {
            if withdrawn.remove(&at).is_some() {
                continue;
            }
            if self.is_passed(at.seq) || self.settled_ahead.contains(&at.seq) || self.deferral(at.seq).is_some() {
                return Err(at.seq);
            }
            // Messages below `due_start` do not concern this group until a seek backwards lowers it.
            count += u64::from((self.due_start..self.position).contains(&at.seq));
        }
        withdrawn.first().map_or(Ok(count), |(at, ())| Err(at.seq))
    }

    /// The first message that has both a mark and an entry, which invariant 11 forbids.
    pub(crate) fn first_marked_entry(&self) -> Option<Seq> {
        self.settled_ahead.ranges().find_map(|marks| self.entries.range(marks).next()).map(|(seq, _)| seq)
    }

    /// The holder and grant of one of this group's live leases.
    #[must_use]
    pub fn granted(&self, lease: &Lease) -> Granted {
        self.entries.tenures().of(lease)
    }

    /// The entry of a message that an index refers to.
    #[inline]
    pub(crate) fn entry(&self, seq: Seq) -> Entry {
        self.entries.get(seq).unwrap_or_else(|| panic!("an index names message {seq}, which has no entry"))
    }

    /// Removes a settled message. Above the position it leaves a mark, so that it is not replayed (P6). If it was
    /// redriven, its dead letter is no longer needed.
    pub(crate) fn remove(&mut self, seq: Seq) -> Entry {
        let entry = self.entries.remove(seq).unwrap_or_else(|| panic!("P6: settled message {seq} has no entry"));
        self.freed.extend(self.sources.remove(&seq));
        self.forget_settled(seq);
        if entry.has_begun() {
            self.release_key(entry.key_hash, seq);
        }
        if seq >= self.position {
            self.settled_ahead.insert(seq);
        }
        entry
    }

    /// Removes what is kept about a message besides its entry, once it is settled.
    #[inline]
    pub(crate) fn forget_settled(&mut self, seq: Seq) {
        self.forget_deferral(seq);
        self.forget_latest(seq);
        self.entries.uncounted.remove(seq);
    }

    /// Mutable version of [`Self::entry`], for an [active](Entries::active) entry.
    pub(crate) fn entry_mut(&mut self, seq: Seq) -> &mut Entry {
        self.entries.active_mut(seq).unwrap_or_else(|| panic!("an index names message {seq}, which has no entry"))
    }
}

/// The earlier of two times, where `None` means never. Every settle needs it, and it takes fewer instructions than an iterator.
fn earlier(one: Option<TopicTime>, other: Option<TopicTime>) -> Option<TopicTime> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

#[cfg(test)]
mod tests;
