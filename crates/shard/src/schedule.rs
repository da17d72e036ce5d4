//! A partition's delay queue: the messages that were published with a delay. Its times are delay time.
//!
//! # Invariants
//! 1. Both maps hold the same messages, each once, and none beyond the partition's last sequence.
//! 2. A message stays until it has become due for every group of the topic or, with no groups, until it is due. A group skips the
//!    messages here that are still ahead of its due position, in whatever order it reads the others.
//!
//! Once every group has passed it, a delayed message is an ordinary message: a group created later reads it in sequence order. The
//! schedule holds at most `max_delayed_per_partition` messages (failure rule 9). Both maps use full chunks, so that a million
//! messages cost little more than their metadata, and a snapshot shares the chunks.

use mortarmq_delivery::{ChunkedMap, Delayed, DuePosition, MessageMeta};
use mortarmq_types::{Seq, TopicTime};
use std::ops::{Bound, Range, RangeBounds};

/// The delayed messages of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// The messages in due order.
    order: ChunkedMap<DuePosition, ()>,
    /// Each message's due time and index entry.
    messages: ChunkedMap<Seq, (TopicTime, MessageMeta)>,
    /// The messages whose TTL ends before their delay, by its end in ms.
    expiring: ChunkedMap<(u64, Seq), ()>,
    /// The time up to which due messages have been announced. Once notified, groups find them on their own.
    told: TopicTime,
}

impl Schedule {
    /// The number of delayed messages.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.order.len()
    }

    /// Whether there are no delayed messages.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// A message's due time, if it is scheduled.
    #[must_use]
    pub fn due_of(&self, seq: Seq) -> Option<TopicTime> {
        self.messages.get(&seq).map(|(due, _)| *due)
    }

    /// A message with its index entry, if it is scheduled.
    pub(crate) fn get(&self, seq: Seq) -> Option<Delayed> {
        self.due_of(seq).map(|due| self.delayed(DuePosition { due, seq }))
    }

    /// The first message after a due position.
    #[must_use]
    pub fn next_after(&self, after: DuePosition) -> Option<Delayed> {
        self.places_after(after).next().map(|at| self.delayed(at))
    }

    /// The due positions after `after`, in due order.
    pub fn places_after(&self, after: DuePosition) -> impl Iterator<Item = DuePosition> {
        self.order.range((Bound::Excluded(after), Bound::Unbounded)).map(|(at, ())| *at)
    }

    /// The number of messages after a due position.
    #[must_use]
    pub fn count_after(&self, after: DuePosition) -> usize {
        self.order.count_above(after)
    }

    /// The number of messages from a sequence on.
    pub(crate) fn count_from(&self, first: Seq) -> usize {
        self.messages.count_above(first) + usize::from(self.messages.contains_key(&first))
    }

    /// The number of messages that have expired during their delay, at the cluster time `now`.
    pub(crate) fn count_expired(&self, now: TopicTime) -> usize {
        self.expiring.len() - self.expiring.count_above((now.get(), Seq::MAX))
    }

    /// All due positions, in due order.
    pub fn places(&self) -> impl Iterator<Item = DuePosition> {
        self.order.iter().map(|(at, ())| *at)
    }

    /// The due positions of the messages from `first` on, in sequence order.
    pub fn from_seq(&self, first: Seq) -> impl Iterator<Item = DuePosition> {
        self.among((Bound::Included(first), Bound::Unbounded))
    }

    /// The messages from `first` on with their index entries, in sequence order.
    pub(crate) fn messages_from(&self, first: Seq) -> impl Iterator<Item = Delayed> {
        self.messages.range(first..).map(|(&seq, &(due, fact))| Delayed { at: DuePosition { due, seq }, fact })
    }

    /// The first sequence from `from` on that is not scheduled.
    #[must_use]
    pub fn first_unscheduled(&self, from: Seq) -> Seq {
        self.messages.first_missing(from)
    }

    /// The message with the lowest sequence.
    #[must_use]
    pub fn lowest(&self) -> Option<Seq> {
        self.messages.first().map(|(seq, _)| *seq)
    }

    /// The message with the highest sequence.
    pub(crate) fn highest(&self) -> Option<Seq> {
        self.messages.last().map(|(seq, _)| *seq)
    }

    /// Replaces the messages with those of another schedule, in constant time.
    pub(crate) fn share(&mut self, other: &Self) {
        *self = Self { told: self.told, ..other.clone() };
    }

    /// The due time of the message that is due last.
    pub(crate) fn latest_due(&self) -> Option<TopicTime> {
        self.order.last().map(|(at, ())| at.due)
    }

    /// The message with the lowest sequence among these.
    #[must_use]
    pub fn first_among(&self, among: Range<Seq>) -> Option<DuePosition> {
        self.among(among).next()
    }

    /// The message with the highest sequence among these.
    #[must_use]
    pub fn last_among(&self, among: Range<Seq>) -> Option<DuePosition> {
        self.among(among).next_back()
    }

    fn among(&self, among: impl RangeBounds<Seq>) -> impl DoubleEndedIterator<Item = DuePosition> {
        self.messages.range(among).map(|(seq, (due, _))| DuePosition { due: *due, seq: *seq })
    }

    /// A scheduled position with its message's index entry.
    fn delayed(&self, at: DuePosition) -> Delayed {
        let (_, fact) = self.messages.get(&at.seq).expect("invariant 1: both maps hold the same messages");
        Delayed { at, fact: *fact }
    }

    /// The earliest due time that has not been announced.
    #[must_use]
    pub fn next_due(&self) -> Option<TopicTime> {
        self.next_after(all_until(self.told)).map(|delayed| delayed.at.due)
    }

    /// Whether anything is due at this time.
    #[must_use]
    pub fn has_due(&self, now: TopicTime) -> bool {
        self.order.first().is_some_and(|(at, ())| at.due <= now)
    }

    /// The time up to which due messages have been announced.
    #[must_use]
    pub fn told(&self) -> TopicTime {
        self.told
    }

    /// Adds a message.
    pub(crate) fn add(&mut self, at: DuePosition, fact: MessageMeta) {
        let was_ordered = self.order.insert(at, ()).is_some();
        let was_known = self.messages.insert(at.seq, (at.due, fact)).is_some();
        assert!(!was_ordered && !was_known, "invariant 1: message {} is delayed twice", at.seq);

        if let Some(expiry) = early_expiry(Delayed { at, fact }) {
            self.expiring.insert(expiry, ());
        }
    }

    /// Records that all messages due by `now` have been announced.
    pub(crate) fn tell(&mut self, now: TopicTime) {
        self.told = self.told.max(now);
    }

    /// Resets the announced time, so that due messages are announced again.
    pub(crate) fn tell_again(&mut self) {
        self.told = TopicTime::ZERO;
    }

    /// Removes up to `most` messages at or before the due position `last`. Returns the number removed.
    pub(crate) fn forget_to(&mut self, last: DuePosition, most: u32) -> u32 {
        let mut forgotten = 0;
        while forgotten < most
            && let Some(at) = self.order.first().map(|(at, ())| *at)
            && at <= last
        {
            self.forget(at);
            forgotten += 1;
        }
        forgotten
    }

    /// Removes a message that no group is waiting for.
    pub(crate) fn forget(&mut self, at: DuePosition) {
        if !self.expiring.is_empty()
            && let Some(expiry) = early_expiry(self.delayed(at))
        {
            self.expiring.remove(&expiry);
        }

        let was_ordered = self.order.remove(&at).is_some();
        let was_known = self.messages.remove(&at.seq).is_some();
        assert!(was_ordered && was_known, "invariant 1: message {} is not delayed", at.seq);
    }

    /// The messages with their index entries, in due order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Delayed> {
        self.places().map(|at| self.delayed(at))
    }

    /// Rebuilds a schedule from the output of [`Self::iter`]; `None` if a message occurs twice.
    pub(crate) fn restore(told: TopicTime, delayed: Vec<Delayed>) -> Option<Self> {
        let count = delayed.len();
        let order: ChunkedMap<_, _> = delayed.iter().map(|one| (one.at, ())).collect();
        let expiring = delayed.iter().filter_map(|one| Some((early_expiry(*one)?, ()))).collect();
        // Inserting in sequence order fills each chunk completely.
        let mut messages = delayed;
        messages.sort_unstable_by_key(|one| one.at.seq);
        let messages: ChunkedMap<_, _> = messages.into_iter().map(|one| (one.at.seq, (one.at.due, one.fact))).collect();
        (messages.len() == count && order.len() == count).then_some(Self { order, messages, expiring, told })
    }

    /// Asserts invariant 1.
    ///
    /// # Panics
    /// If the invariant is violated.
    pub fn check(&self, last_seq: Seq) {
        self.order.check();
        self.messages.check();
        assert_eq!(self.order.len(), self.messages.len(), "invariant 1: delayed messages by due time and by sequence");
        assert!(self.places().all(|at| self.due_of(at.seq) == Some(at.due)), "invariant 1: due times differ");
        let highest = self.highest();
        assert!(highest <= Some(last_seq), "invariant 1: {highest:?} is delayed, the last message is {last_seq}");
    }
}

/// The due position after every message that is due by `time`.
pub(crate) const fn all_until(time: TopicTime) -> DuePosition {
    DuePosition { due: time, seq: Seq::MAX }
}

/// The end of a message's TTL and its sequence, if the TTL ends before the delay.
fn early_expiry(Delayed { at, fact }: Delayed) -> Option<(u64, Seq)> {
    fact.has_expired(at.due).then_some((fact.expires_at_ms, at.seq))
}

#[cfg(test)]
mod tests {
    use super::{Schedule, all_until};
    use mortarmq_delivery::{Delayed, DuePosition, MessageMeta};
    use mortarmq_types::{KeyHash, Seq, TopicTime};

    fn at(due: u64, seq: u64) -> DuePosition {
        DuePosition { due: TopicTime::new(due), seq: Seq::new(seq) }
    }

    fn schedule() -> Schedule {
        let mut schedule = Schedule::default();
        for (due, seq) in [(30, 1), (10, 3), (10, 2), (40, 4)] {
            let fact = MessageMeta {
                key_hash: KeyHash::NONE,
                size_bytes: u32::try_from(seq).expect("small"),
                expires_at_ms: 0,
            };
            schedule.add(at(due, seq), fact);
            schedule.check(Seq::new(4));
        }
        schedule
    }

    #[test]
    fn p4_messages_stand_in_the_order_of_due_time_and_sequence_until_all_have_passed_them() {
        let mut schedule = schedule();
        let order: Vec<u64> = schedule.places().map(|at| at.seq.get()).collect();
        assert_eq!(order, [2, 3, 1, 4]);
        assert_eq!(schedule.next_after(at(10, 2)).map(|next| (next.at, next.fact.size_bytes)), Some((at(10, 3), 3)));
        assert_eq!(schedule.due_of(Seq::new(1)), Some(TopicTime::new(30)));
        assert_eq!(schedule.forget_to(at(10, 2), 9), 1);
        assert_eq!(schedule.forget_to(all_until(TopicTime::new(30)), 1), 1, "as many as are asked for");
        assert_eq!((schedule.len(), schedule.due_of(Seq::new(3))), (2, None));
        schedule.check(Seq::new(4));
    }

    #[test]
    fn what_is_due_is_told_once() {
        let mut schedule = schedule();
        assert_eq!(schedule.next_due(), Some(TopicTime::new(10)));
        schedule.tell(TopicTime::new(10));
        assert_eq!(schedule.next_due(), Some(TopicTime::new(30)), "also while they stay for a group that lags");
        schedule.tell(TopicTime::new(35));
        assert_eq!(schedule.next_due(), Some(TopicTime::new(40)));
        assert!(schedule.has_due(TopicTime::new(10)) && !schedule.has_due(TopicTime::new(9)));
    }

    #[test]
    fn p11_a_message_that_is_there_twice_is_not_taken_back() {
        let messages: Vec<_> = schedule().iter().collect();
        assert_eq!(Schedule::restore(TopicTime::ZERO, messages.clone()), Some(schedule()));
        let twice = [messages.clone(), vec![Delayed { at: at(50, 1), ..messages[0] }]].concat();
        assert_eq!(Schedule::restore(TopicTime::ZERO, twice), None);
    }
}
