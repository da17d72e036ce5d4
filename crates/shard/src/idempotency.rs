//! Idempotency keys (P3): deduplicate publishes to a topic that carry the same key, from any producer.
//!
//! Keys are stored as hashes. Within the window, a publish with a known key gets the first publish's response, and is rejected if its
//! `Digest` differs. A key is kept for at least a minute, and up to `idempotency_window_ms` while capacity allows. A topic's
//! [profile](crate::profile) can make its keys strict instead, which compares no content.

use std::ops::Bound;

use imbl::OrdMap;
use mortarmq_types::{CommitIndex, Partition, Seq, TopicTime, mutant};

use crate::command::PublishRecord;
use crate::outcome::Refusal;
use crate::rule::Rule;
use crate::settings::Defaults;

/// A hashed idempotency key: the upper 96 bits of one hash, then the 32-bit hash that also partitions message keys.
///
/// The upper bits identify it. In a stored key, the lower ones are mixed with a `Digest`, which thus takes no memory.
///
/// A collision would refuse a message, but even among 10^7 keys in a window that is less likely than silent disk corruption. An attacker
/// who could craft a colliding key could just as well publish with the original one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdempotencyKey(u128);

impl IdempotencyKey {
    /// The hash of a key's bytes.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        let placing = crate::record::key_hash(key).get() & PLACING;
        Self(xxhash_rust::xxh3::xxh3_128(key) & !u128::from(PLACING) | u128::from(placing))
    }

    /// A stored hash.
    #[must_use]
    pub const fn new(hash: u128) -> Self {
        Self(hash)
    }

    /// The hash.
    #[must_use]
    pub const fn get(self) -> u128 {
        self.0
    }

    /// The hash that selects the partition of a message without a key.
    pub(crate) fn placing(self) -> u64 {
        u64::try_from(self.0 & u128::from(PLACING)).expect("32 bits")
    }

    /// The form in which it is stored for a message.
    pub(crate) fn with(self, digest: Digest) -> Self {
        Self(self.0 ^ u128::from(digest.0))
    }
}

/// A hash of the value and the key of a message. It omits the headers and times, which a sender may compute again for a repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(u32);

impl Digest {
    /// That of a strict key, and of one from before apply version 6. It matches every message.
    pub(crate) const ANY: Self = Self(0);

    pub(crate) fn of(record: &PublishRecord, defaults: &Defaults) -> Self {
        if !defaults.has(Rule::RepeatsCompareContent) {
            return Self::ANY;
        }
        let value = crate::record::value(&record.record, record.value_bytes);
        Self((xxhash_rust::xxh3::xxh3_64_with_seed(value, record.key_hash.get()) as u32).max(1))
    }
}

/// The location of the first publish with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstUse {
    pub partition: Partition,
    pub seq: Seq,
    /// The command that stored it.
    pub commit_index: CommitIndex,
    /// When it was stored.
    pub at: TopicTime,
    /// Its index among the messages with idempotency keys that the command stored.
    pub(crate) place: u16,
}

/// The place of a key in the order of first uses.
pub type KeyPosition = (CommitIndex, u16);

impl FirstUse {
    pub(crate) const fn position(&self) -> KeyPosition {
        (self.commit_index, self.place)
    }

    /// Whether a state with these last sequences, this commit index and this time can have stored it.
    pub(crate) fn is_past(&self, last_seqs: &[Seq], commit_index: CommitIndex, now: TopicTime) -> bool {
        last_seqs.get(self.partition.index()).is_some_and(|last| (Seq::FIRST..=*last).contains(&self.seq))
            && (CommitIndex::new(1)..=commit_index).contains(&self.commit_index)
            && self.at <= now
    }
}

/// A key's position, and the partition of its first use, which fits in the padding.
type Slot = (CommitIndex, u16, Partition);
/// A key, and the rest of its first use.
type Row = (IdempotencyKey, Seq, TopicTime);

const fn read((&(commit_index, place, partition), &(key, seq, at)): (&Slot, &Row)) -> (IdempotencyKey, FirstUse) {
    (key, FirstUse { partition, seq, commit_index, at, place })
}

/// The idempotency keys of one topic. The maps are persistent, so a snapshot shares them.
///
/// Checkpoints and moves read millions of keys in order. That needs no lookup by hash, each of which would miss the CPU's caches.
///
/// # Invariants
/// 1. `order` holds each key once, indexed by its first use. That order is also chronological.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    slots: OrdMap<IdempotencyKey, Slot>,
    order: OrdMap<Slot, Row>,
    /// A copy of the profile's `has_strict_keys`.
    pub(crate) is_strict: bool,
    /// The last purge that cleared the keys. Earlier ones no longer count, and are evicted as they age.
    pub(crate) cleared_at: CommitIndex,
}

impl Keys {
    /// The first use of a key, if it is within the window.
    #[must_use]
    pub fn find(&self, key: IdempotencyKey, now: TopicTime, window_ms: u64) -> Option<FirstUse> {
        self.find_stored(key, now, window_ms).map(|(_, first)| first)
    }

    /// As [`Self::find`], but rejects a message that differs from the first.
    pub(crate) fn find_repeat(
        &self,
        key: IdempotencyKey,
        now: TopicTime,
        window_ms: u64,
        digest: impl FnOnce() -> Digest,
    ) -> Result<Option<FirstUse>, Refusal> {
        match self.find_stored(key, now, window_ms) {
            Some((stored, _)) if stored != key && ![key, stored].contains(&key.with(digest())) => {
                Err(Refusal::KeyReused)
            }
            found => Ok(found.map(|(_, first)| first)),
        }
    }

    fn find_stored(&self, key: IdempotencyKey, now: TopicTime, window_ms: u64) -> Option<(IdempotencyKey, FirstUse)> {
        let mut window_ms = if self.is_strict { STRICT_WINDOW_MS } else { window_ms.max(KEEP_LEAST_MS) };
        mutant!(KeyWindowShort, window_ms -= 5000);

        // Uses with other messages may have expired without being evicted.
        let last = key.0 | u128::from(PLACING);
        let mut from = key.0 & !u128::from(PLACING);
        loop {
            let (_, slot) = self.slots.get_next(&IdempotencyKey(from)).filter(|(stored, _)| stored.0 <= last)?;
            let (stored, first) = read(self.order.get_key_value(slot)?);
            if now.since_ms(first.at) < window_ms && first.commit_index > self.cleared_at {
                return Some((stored, first));
            }
            from = stored.0.checked_add(1)?;
        }
    }

    /// Records the first use of a key, replacing an expired one.
    pub(crate) fn remember(&mut self, key: IdempotencyKey, first: FirstUse) {
        let slot = (first.commit_index, first.place, first.partition);
        if let Some(over) = self.slots.insert(key, slot) {
            self.order.remove(&over);
        }
        self.order.insert(slot, (key, first.seq, first.at));
    }

    /// Evicts up to `limit` keys that are at least `age_ms` old, oldest first. Strict keys go when their window ends.
    /// Returns the number evicted.
    pub(crate) fn forget(&mut self, now: TopicTime, age_ms: u64, limit: u32) -> u32 {
        let mut kept_ms = if self.is_strict { STRICT_WINDOW_MS } else { age_ms };
        mutant!(StrictKeyEvicted, kept_ms = age_ms);

        self.forget_while(limit as usize, |first| now.since_ms(first.at) >= kept_ms) as u32
    }

    /// Evicts up to `limit` keys before a position, and returns their number.
    pub(crate) fn forget_before(&mut self, end: KeyPosition, limit: usize) -> usize {
        self.forget_while(limit, |first| first.position() < end)
    }

    fn forget_while(&mut self, limit: usize, is_over: impl Fn(&FirstUse) -> bool) -> usize {
        let mut gone = 0;
        while gone < limit
            && let Some((key, _)) = self.first().filter(|(_, first)| is_over(first))
        {
            self.order.remove(&self.slots.remove(&key).expect("invariant 1: every key has a position"));
            gone += 1;
        }
        gone
    }

    /// Replaces the keys with those of another table, in constant time.
    pub(crate) fn share(&mut self, other: &Self) {
        self.slots = other.slots.clone();
        self.order = other.order.clone();
    }

    fn first(&self) -> Option<(IdempotencyKey, FirstUse)> {
        self.order.get_min().map(|(slot, row)| read((slot, row)))
    }

    /// The position of the oldest key; zero without one.
    pub(crate) fn first_position(&self) -> KeyPosition {
        self.first().map(|(_, first)| first.position()).unwrap_or_default()
    }

    /// The first use of the newest key.
    pub(crate) fn last(&self) -> Option<FirstUse> {
        self.order.get_max().map(|(slot, row)| read((slot, row)).1)
    }

    /// The keys after a position, oldest first.
    pub(crate) fn after(&self, position: KeyPosition) -> impl Iterator<Item = (IdempotencyKey, FirstUse)> {
        let last_slot = (position.0, position.1, Partition::new(u16::MAX));
        self.order.range((Bound::Excluded(last_slot), Bound::Unbounded)).map(read)
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.slots.len() as u64
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// When the oldest key was first used. A strict key counts as younger, so that times sort by when a key can be evicted.
    pub(crate) fn oldest(&self) -> Option<TopicTime> {
        let extra_ms = if self.is_strict { STRICT_WINDOW_MS - KEEP_LEAST_MS } else { 0 };
        self.first().map(|(_, first)| first.at.after_ms(extra_ms))
    }

    /// All keys, oldest first.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (IdempotencyKey, FirstUse)> {
        self.order.iter().map(read)
    }

    /// Asserts every numbered invariant.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        assert_eq!(self.slots.len(), self.order.len(), "invariant 1: every key has a position");
        for (slot, (key, ..)) in &self.order {
            assert_eq!(self.slots.get(key), Some(slot), "invariant 1: {key:?}");
        }

        let uses = self.iter().map(|(_, first)| first);
        let is_ordered = uses.is_sorted_by(|one, next| one.position() < next.position() && one.at <= next.at);
        assert!(is_ordered, "invariant 1: positions are unique and chronological");
    }
}

/// The window of strict keys.
pub const STRICT_WINDOW_MS: u64 = 300_000;
/// The minimum time for which a key is remembered (P3).
pub(crate) const KEEP_LEAST_MS: u64 = 60_000;

const PLACING: u64 = 0xFFFF_FFFF;

#[cfg(test)]
mod tests {
    use super::{FirstUse, IdempotencyKey, Keys};
    use mortarmq_types::{CommitIndex, Partition, Seq, TopicTime};

    fn first(index: u64, at: u64) -> FirstUse {
        let (seq, commit_index) = (Seq::new(index), CommitIndex::new(index));
        FirstUse { partition: Partition::ZERO, seq, commit_index, at: TopicTime::new(at), place: 0 }
    }

    #[test]
    fn p3_a_key_is_known_inside_its_window_and_never_less_than_a_minute() {
        let key = IdempotencyKey::of(b"order-7");
        let mut keys = Keys::default();
        keys.remember(key, first(1, 1000));
        let find = |keys: &Keys, at: u64, window: u64| keys.find(key, TopicTime::new(at), window).is_some();
        assert!(find(&keys, 300_999, 300_000) && !find(&keys, 301_000, 300_000));
        assert!(find(&keys, 60_999, 5), "whatever the window says");
        assert_eq!(keys.find(IdempotencyKey::of(b"order-8"), TopicTime::new(1000), 300_000), None);
        keys.remember(key, first(9, 400_000));
        keys.check();
        assert_eq!((keys.len(), keys.oldest()), (1, Some(TopicTime::new(400_000))), "a new window starts");
        assert_eq!(keys.forget(TopicTime::new(459_999), 60_000, 9), 0);
        assert_eq!(keys.forget(TopicTime::new(460_000), 60_000, 9), 1);
        keys.check();
    }

    #[test]
    fn a_hash_keeps_its_value_and_places_as_keys_of_messages_are_placed() {
        let key = IdempotencyKey::of(b"order-7");
        assert_eq!(key.get(), 0x559a_5492_7d0b_e7df_f7ad_37c0_257f_c3fb_u128, "{:x}", key.get());
        assert_eq!(key.placing(), crate::record::key_hash(b"order-7").get() & 0xFFFF_FFFF);
        assert_ne!(IdempotencyKey::of(b"a"), IdempotencyKey::of(b"b"));
    }
}
