//! Fair groups: keys take turns, and each can have limits. Messages without a key take turns as one key, which has no limits.
//!
//! The position runs ahead of the consumers, so that a quiet key is found behind a flood. This module indexes the ready messages by
//! key. `turns` chooses the next one, `intervals` spaces the leases of a key, `latest` drops the messages that a later one
//! supersedes, `comparisons` confirms their keys, `holders` keeps a key for a unique job that has begun,
//! `isolated` gives poison messages their turns, and `change` turns all of this on and off.
//!
//! # Invariants
//! 1. `ready` holds exactly the indexed messages that are ready and not isolated, and `leased` those that are leased.
//! 2. A key has a state exactly while it has such a message, and its counts are theirs.
//! 3. `ranking` holds exactly the keys that have a ready message and are not in an interval, except [`KeyHash::NONE`].
//! 4. While there is an index, a key whose packed messages are in no queue has a ready message that was never delivered.

mod change;
pub(crate) mod comparisons;
pub(crate) mod holders;
pub(crate) mod intervals;
pub(crate) mod isolated;
pub(crate) mod latest;
mod places;
pub(crate) mod turns;

use std::collections::BTreeSet;

use mortarmq_types::{DeliveryId, KeyHash, Seq};

use self::intervals::{LastLease, Pauses};
use self::isolated::LastIsolated;
use self::latest::Latest;
use self::places::Places;
use self::turns::Rank;
use crate::collections::chunked::ChunkedMap;
use crate::collections::pair_set::PairSet;
use crate::entry::Entry;
use crate::group_partition::GroupPartition;
use crate::lease::Call;
use crate::rules::FairRules;

/// The keys of a fair group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fair {
    pub(crate) stored: Stored,
    ready: Places,
    leased: PairSet<KeyHash>,
    /// The unique messages that hold their keys.
    holders: PairSet<KeyHash>,
    ranking: BTreeSet<(Rank, KeyHash)>,
    /// The running intervals that are no pauses, oldest first.
    interval_order: BTreeSet<(LastLease, KeyHash)>,
    /// The number of keys that have a ready message and are in an interval that is no pause.
    resting: u64,
    pauses: Pauses,
}

/// The part of a fair group's state that a snapshot shares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) rules: FairRules,
    /// The entries below this sequence are indexed. `None` while the order changes, or fairness ends.
    pub(crate) indexed_below: Option<Seq>,
    /// The latest delivery of the shard that this partition has seen. Unlike a counter of its own, it orders turns across partitions.
    pub(crate) clock: DeliveryId,
    /// Set if isolated messages take turns.
    pub(crate) last_isolated: Option<LastIsolated>,
    pub(crate) keys: ChunkedMap<KeyHash, Key>,
    pub(crate) intervals: ChunkedMap<KeyHash, LastLease>,
    pub(crate) latest: Latest,
    /// The leased messages that are unique. One that has begun stays here until it is settled. A `Lease` has no space for a flag.
    pub(crate) unique_leases: ChunkedMap<Seq, ()>,
}

/// The state of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) rank: Rank,
    pub(crate) ready: u32,
    /// The ready messages that were never delivered.
    pub(crate) untouched: u32,
}

impl Fair {
    pub(crate) fn key(&self, key: KeyHash) -> Key {
        self.stored.keys.get(&key).copied().unwrap_or_default()
    }

    fn covers(&self, seq: Seq) -> bool {
        self.stored.indexed_below.is_some_and(|end| seq < end)
    }

    fn add_ready(&mut self, seq: Seq, entry: &Entry) {
        if self.is_holder(entry.key_hash, seq) {
            self.ready.insert_holder(entry.key_hash, seq);
        } else {
            self.ready.insert(seq, entry);
        }

        let clock = self.stored.clock;
        self.update(entry.key_hash, |key| {
            if key.ready == 0 {
                key.rank.since = (clock, seq);
            }
            key.ready += 1;
            key.untouched += u32::from(entry.is_untouched());
        });
    }

    /// Returns whether the message was indexed.
    pub(crate) fn remove_ready(&mut self, seq: Seq, entry: &Entry) -> bool {
        let was_indexed = self.ready.remove(seq, entry);
        if was_indexed {
            self.update(entry.key_hash, |key| {
                key.ready -= 1;
                key.untouched -= u32::from(entry.is_untouched());
            });
        }
        was_indexed
    }

    pub(crate) fn remove_lease(&mut self, key: KeyHash, seq: Seq) {
        let was_unique = self.stored.unique_leases.contains_key(&seq);
        if self.leased.remove(&(key, seq)) {
            self.update(key, |key| {
                key.rank.unique_leases -= u32::from(was_unique);
                key.rank.leases -= 1;
            });
        }
    }

    fn add_lease(&mut self, key: KeyHash, seq: Seq) {
        self.leased.insert((key, seq));

        let clock = self.stored.clock;
        let is_unique = self.stored.unique_leases.contains_key(&seq);
        self.update(key, |key| {
            key.rank.unique_leases += u32::from(is_unique);
            key.rank.leases += 1;
            key.rank.since = (clock, Seq::ZERO);
        });
    }

    fn update(&mut self, key: KeyHash, change: impl FnOnce(&mut Key)) {
        let before = self.key(key);
        let mut after = before;
        change(&mut after);
        after.rank.is_held = self.holders_of(key).next().is_some() && self.ready.first_holder(key).is_none();

        if after.ready == 0 && after.rank.leases == 0 {
            self.stored.keys.remove(&key);
        } else {
            self.stored.keys.insert(key, after);
        }

        if (before.rank, before.ready > 0) != (after.rank, after.ready > 0) {
            self.unrank(key, before);
            self.rank(key, after);
        }
    }

    fn rank(&mut self, key: KeyHash, state: Key) {
        match state.ready > 0 && key.is_some() {
            true if self.stored.intervals.contains_key(&key) => self.resting += u64::from(!self.is_paused(key)),
            true => _ = self.ranking.insert((state.rank, key)),
            false => {}
        }
    }

    fn unrank(&mut self, key: KeyHash, state: Key) {
        if state.ready > 0 && key.is_some() && !self.ranking.remove(&(state.rank, key)) {
            self.resting -= u64::from(!self.is_paused(key));
        }
    }
}

impl GroupPartition {
    /// Indexes a message that has become ready.
    pub(crate) fn index_ready(&mut self, seq: Seq) {
        if let Some(fair) = self.fair.as_mut().filter(|fair| fair.covers(seq)) {
            fair.add_ready(seq, &self.entries.get(seq).expect("a ready message has an entry"));
        }
    }

    /// Forgets a message that is no longer ready. If it was never delivered, a packed one of its key takes its place.
    pub(crate) fn unindex_ready(&mut self, seq: Seq) {
        if !self.fair.as_ref().is_some_and(|fair| fair.covers(seq)) {
            return;
        }
        let entry = self.entry(seq);
        let key = entry.key_hash;

        // The replacement comes first, so that the key keeps its turn.
        if entry.is_untouched() && !self.stands_in_queue(key, seq) && self.fair().key(key).untouched <= WAITING_MAX {
            self.unpack_ready(key);
        }

        let was_indexed = self.fair_mut().remove_ready(seq, &entry);
        assert!(was_indexed, "fair invariant 1: ready message {seq} is not indexed");
    }

    /// Records a new lease, which ends its key's turn and starts its interval.
    pub(crate) fn index_lease(&mut self, key: KeyHash, seq: Seq, delivery_id: DeliveryId, call: &Call<'_>) {
        if self.is_unique(key, seq, call.index) {
            self.fair_mut().stored.unique_leases.insert(seq, ());
            self.index_holder(seq);
        }

        let Some(fair) = &mut self.fair else { return };
        fair.stored.clock = delivery_id;
        fair.start_interval(key, call.request.now);
        fair.add_lease(key, seq);
    }

    pub(crate) fn unindex_lease(&mut self, key: KeyHash, seq: Seq) {
        if let Some(fair) = &mut self.fair {
            fair.remove_lease(key, seq);
            if !self.entries.get(seq).is_some_and(|entry| entry.has_begun()) {
                fair.stored.unique_leases.remove(&seq);
            }
        }
    }

    /// Adds some entries to the indexes of `fair`, along with the stored rows of their keys.
    ///
    /// # Errors
    /// A key that has a row but no message, or the reverse.
    pub(crate) fn index_keys(&self, mut fair: Fair, stored: Stored, entries: &[(Seq, Entry)]) -> Result<Fair, KeyHash> {
        let Stored { rules, indexed_below, clock, last_isolated, keys, intervals, latest, unique_leases } = stored;
        fair.stored = Stored { rules, indexed_below, clock, last_isolated, latest, unique_leases, ..fair.stored };
        intervals.iter().for_each(|(key, last)| _ = fair.set_interval(*key, Some(*last)));
        fair.remove_stale_holders(&self.entries);

        for (seq, entry) in entries.iter().filter(|(seq, _)| Some(*seq) < indexed_below) {
            fair.add_holder(*seq, entry, self.order);
            if entry.lease().is_some() {
                fair.add_lease(entry.key_hash, *seq);
            } else if entry.is_waiting() && !entry.alone && self.is_in_ready_set(*seq) {
                fair.add_ready(*seq, entry);
            } else {
                continue;
            }
            keys.get(&entry.key_hash).ok_or(entry.key_hash)?;
        }

        for (key, row) in keys.iter() {
            fair.stored.keys.get(key).ok_or(*key)?;
            fair.update(*key, |state| state.rank.since = row.rank.since);
        }
        Ok(fair)
    }

    /// Asserts invariants 1 to 3, and those of `latest` and `holders`. Invariant 4 is checked with the packed messages.
    pub(crate) fn check_fair(&self) {
        let Some(fair) = &self.fair else { return };
        let rebuilt = self.index_keys(Fair::default(), fair.stored.clone(), &self.entries.iter().collect::<Vec<_>>());
        assert_eq!(rebuilt.as_ref(), Ok(&**fair), "fair invariants 1 to 3");

        let Latest { by_key, by_seq, .. } = &fair.stored.latest;
        let unpaired = by_seq.iter().find(|(seq, key)| by_key.get(key) != Some(seq)).map(|(seq, _)| *seq);
        assert_eq!(unpaired.or(self.latest_fault()), None, "invariants of the latest messages");
    }

    fn fair(&self) -> &Fair {
        self.fair.as_ref().expect("the caller has checked that the group is fair")
    }

    fn fair_mut(&mut self) -> &mut Fair {
        self.fair.as_mut().expect("the caller has checked that the group is fair")
    }
}

/// The most waiting messages of one key that are entries. The rest are packed.
pub(crate) const WAITING_MAX: u32 = 16;
