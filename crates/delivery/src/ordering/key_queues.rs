//! The queue of each key: its entries, lowest sequence first. [`key_order`](super::key_order) decides which entries are queued.
//!
//! A queue is stored in two parts, so that the leases that block a key are found without a scan of its waiting messages. In this
//! module, "leased" means leased in key order. A lease from before a change of order leaves its message pending.
//!
//! # Invariants
//! The numbers are those of [`crate::group_partition`].
//!
//! - Invariant 4: the two parts together list exactly the entries that belong in a queue.
//! - Invariant 12: `leased` lists exactly the queued messages that are leased in key order, and no message is in both parts.

use std::ops::Bound;

use mortarmq_types::{KeyHash, Seq};

use crate::collections::pair_set::PairSet;
use crate::entry::Entry;

/// The queues of all keys of one group in one partition, without their packed messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyQueues {
    /// The queued messages that are not leased in key order.
    pending: PairSet<KeyHash>,
    /// The queued messages that are leased in key order.
    leased: PairSet<KeyHash>,
}

impl KeyQueues {
    /// Adds a message to its key's queue, as pending.
    #[inline]
    pub(crate) fn insert(&mut self, key: KeyHash, seq: Seq) {
        self.pending.insert((key, seq));
    }

    /// Marks a message as leased, if it is in a queue.
    #[inline]
    pub(crate) fn begin_lease(&mut self, key: KeyHash, seq: Seq) {
        if self.pending.remove(&(key, seq)) {
            self.leased.insert((key, seq));
        }
    }

    /// Marks a message as pending again, if it was leased in key order.
    #[inline]
    pub(crate) fn end_lease(&mut self, key: KeyHash, seq: Seq) {
        if self.leased.remove(&(key, seq)) {
            self.pending.insert((key, seq));
        }
    }

    /// Removes a pending message, and returns whether it was present.
    #[inline]
    pub(crate) fn remove_pending(&mut self, key: KeyHash, seq: Seq) -> bool {
        self.pending.remove(&(key, seq))
    }

    /// Removes a message, whether it is pending or leased.
    pub(crate) fn remove(&mut self, key: KeyHash, seq: Seq) {
        self.pending.remove(&(key, seq));
        self.leased.remove(&(key, seq));
    }

    /// Adds pending messages from a snapshot. None may be in a queue yet.
    pub(crate) fn restore_pending(&mut self, messages: Vec<(KeyHash, Seq)>) {
        self.pending.extend(messages);
    }

    /// Replaces the leased messages with those of a snapshot, which lists every lease. None may be pending.
    pub(crate) fn restore_leased(&mut self, messages: Vec<(KeyHash, Seq)>) {
        self.leased = messages.into_iter().collect();
    }

    /// The first message of a key.
    #[inline]
    pub(crate) fn first(&self, key: KeyHash) -> Option<Seq> {
        first(&self.pending, key).into_iter().chain(first(&self.leased, key)).min()
    }

    /// The last message of a key.
    pub(crate) fn last(&self, key: KeyHash) -> Option<Seq> {
        of_key(&self.pending, key).next_back().max(of_key(&self.leased, key).next_back())
    }

    /// The message of a key that precedes `seq`.
    #[inline]
    pub(crate) fn previous(&self, key: KeyHash, seq: Seq) -> Option<Seq> {
        last_before(&self.pending, key, seq).max(last_before(&self.leased, key, seq))
    }

    /// The message of a key that follows `seq`.
    pub(crate) fn next(&self, key: KeyHash, seq: Seq) -> Option<Seq> {
        // A message without a key is in no queue, so both searches can be skipped.
        if !key.is_some() {
            return None;
        }
        let pending = after(&self.pending, key, seq).next();
        pending.into_iter().chain(after(&self.leased, key, seq).next()).min()
    }

    /// Whether a key has at least `count` messages. `count` must not be 0.
    #[inline]
    pub(crate) fn has_at_least(&self, key: KeyHash, count: u32) -> bool {
        let queue = (key, Seq::ZERO)..=(key, Seq::MAX);
        self.leased.range(queue.clone()).chain(self.pending.range(queue)).nth(count as usize - 1).is_some()
    }

    /// The first message of a key that is leased in key order.
    #[inline]
    pub(crate) fn first_leased(&self, key: KeyHash) -> Option<Seq> {
        first(&self.leased, key)
    }

    /// The last message of a key that is leased in key order, unless it precedes `seq`.
    #[inline]
    pub(crate) fn last_leased_from(&self, key: KeyHash, seq: Seq) -> Option<Seq> {
        self.leased.range((key, seq)..=(key, Seq::MAX)).next_back().map(|(_, seq)| seq)
    }

    /// The messages of a key that follow `seq` and are leased in key order, lowest first.
    #[inline]
    pub(crate) fn leased_after(&self, key: KeyHash, seq: Seq) -> impl Iterator<Item = Seq> {
        after(&self.leased, key, seq)
    }

    /// Whether any key has a pending message.
    pub(crate) const fn has_pending(&self) -> bool {
        self.pending.len() > 0
    }

    /// All pending messages, by key and then by sequence.
    pub(crate) fn pending(&self) -> impl Iterator<Item = (KeyHash, Seq)> {
        self.pending.iter()
    }

    /// The pending messages of a key, lowest first.
    pub(crate) fn pending_of(&self, key: KeyHash) -> impl Iterator<Item = Seq> {
        of_key(&self.pending, key)
    }

    /// Asserts that the queues list exactly the `expected` entries, each in the right part.
    pub(crate) fn check(&self, expected: impl Iterator<Item = (Seq, Entry)>) {
        self.pending.check();
        self.leased.check();

        let mut leased = 0;
        let mut pending = 0;
        for (seq, entry) in expected {
            let is_ordered = entry.lease().is_some_and(|lease| lease.ordered);
            let is_leased = self.leased.contains(&(entry.key_hash, seq));
            let is_pending = self.pending.contains(&(entry.key_hash, seq));
            assert_eq!(is_leased, is_ordered, "invariant 12: message {seq} in the leased keys");
            assert_eq!(is_pending, !is_ordered, "invariant 4: message {seq} in the queue of its key");

            leased += usize::from(is_leased);
            pending += usize::from(is_pending);
        }

        assert_eq!(self.leased.len(), leased, "invariant 12: the leased keys have stale entries");
        assert_eq!(self.pending.len(), pending, "invariant 4: the key queues have stale entries");
    }
}

/// A key's messages in one part of the queues, lowest first.
#[inline]
fn of_key(part: &PairSet<KeyHash>, key: KeyHash) -> impl DoubleEndedIterator<Item = Seq> {
    part.range((key, Seq::ZERO)..=(key, Seq::MAX)).map(|(_, seq)| seq)
}

/// A key's first message in one part of the queues.
fn first(part: &PairSet<KeyHash>, key: KeyHash) -> Option<Seq> {
    part.range((key, Seq::ZERO)..=(key, Seq::MAX)).next().map(|(_, seq)| seq)
}

/// A key's last message before `seq` in one part of the queues.
fn last_before(part: &PairSet<KeyHash>, key: KeyHash, seq: Seq) -> Option<Seq> {
    part.range((key, Seq::ZERO)..(key, seq)).next_back().map(|(_, seq)| seq)
}

/// A key's messages after `seq` in one part of the queues, lowest first.
fn after(part: &PairSet<KeyHash>, key: KeyHash, seq: Seq) -> impl Iterator<Item = Seq> {
    let bounds = (Bound::Excluded((key, seq)), Bound::Included((key, Seq::MAX)));
    part.range(bounds).map(|(_, seq)| seq)
}

/// Access for the tests that corrupt one part, and expect `check` to notice.
#[cfg(test)]
impl KeyQueues {
    pub(crate) fn pending_mut(&mut self) -> &mut PairSet<KeyHash> {
        &mut self.pending
    }

    pub(crate) fn leased_mut(&mut self) -> &mut PairSet<KeyHash> {
        &mut self.leased
    }
}
