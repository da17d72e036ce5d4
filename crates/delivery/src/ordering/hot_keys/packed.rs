//! Packed storage for messages queued on a hot key: 9 bytes and one bit each.
//!
//! # Invariants
//! 1. A key's chunks do not overlap: each holds, in ascending order, the sequences from its base to just below the next base.
//! 2. No chunk is empty or larger than [`CHUNK`].
//! 3. `seqs` holds exactly the sequences in the chunks, and none occurs twice.

use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use mortarmq_types::{KeyHash, Seq, TopicTime};

use crate::collections::seq_set::SeqSet;
use crate::eviction::expiry::{Expiries, Expiry};
use crate::message_index::MessageMeta;

/// The packed messages of all keys. Cloning is cheap, because chunks are copied on write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Packed {
    /// The chunks, indexed by key and base.
    chunks: OrdMap<(KeyHash, Seq), Arc<Chunk>>,
    /// The messages, each tagged with the first byte of its key, so that a search by sequence tries few keys.
    seqs: SeqSet,
    /// The number of messages without a key.
    keyless: u64,
    /// The total size of the messages.
    bytes: u64,
    expiries: Expiries,
}

/// A message that waits for its key and was never delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) seq: Seq,
    pub(crate) fact: MessageMeta,
    /// When the message became due, if it was delayed; 0 otherwise.
    pub(crate) due: TopicTime,
    /// Whether the message is being replayed.
    pub(crate) is_replay: bool,
}

#[derive(Clone, Debug, Default)]
struct Chunk {
    /// Per message: its offset from the base and its size in bytes.
    items: Vec<(u32, u32)>,
    /// Fields that most messages lack. Either empty or one element per message.
    extras: Vec<Extra>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Extra {
    expires_at_ms: u64,
    due: TopicTime,
    is_replay: bool,
}

/// Maximum messages per chunk, so that copying a chunk costs no more than copying a node of the enclosing maps.
const CHUNK: usize = 256;
const TAG_SHIFT: u32 = u64::BITS - u8::BITS;

impl Packed {
    pub(crate) const fn len(&self) -> u64 {
        self.seqs.len()
    }

    pub(crate) const fn keyless(&self) -> u64 {
        self.keyless
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn contains(&self, seq: Seq) -> bool {
        self.seqs.contains(seq)
    }

    pub(crate) fn get(&self, seq: Seq) -> Option<Waiting> {
        let key = self.key_of(seq)?;
        let base = self.base_of(key, seq)?;
        let chunk = &self.chunks[&(key, base)];
        Some(chunk.waiting(key, base, chunk.place_of(base, seq).ok()?))
    }

    pub(crate) fn first_expiry(&self) -> Option<Expiry> {
        self.expiries.first()
    }

    /// The lowest sequence in the range.
    pub(crate) fn first(&self, among: Range<Seq>) -> Option<Seq> {
        self.seqs.first(among)
    }

    /// The highest sequence in the range.
    pub(crate) fn last(&self, among: Range<Seq>) -> Option<Seq> {
        self.seqs.last(among)
    }

    /// The number of messages in the range.
    pub(crate) fn count(&self, among: Range<Seq>) -> u64 {
        self.seqs.count(among)
    }

    /// The lowest message of a key.
    pub(crate) fn first_of(&self, key: KeyHash) -> Option<Seq> {
        let ((_, base), chunk) = self.chunks.get_next(&(key, Seq::ZERO)).filter(|((found, _), _)| *found == key)?;
        Some(base.plus(u64::from(chunk.items[0].0)))
    }

    /// The distinct keys that have packed messages, in ascending order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = KeyHash> {
        self.keys_from(KeyHash::NONE)
    }

    fn keys_from(&self, lowest: KeyHash) -> impl Iterator<Item = KeyHash> {
        let first = self.chunks.get_next(&(lowest, Seq::ZERO)).map(|((key, _), _)| *key);
        std::iter::successors(first, |key| self.chunks.get_next(&(*key, Seq::MAX)).map(|((key, _), _)| *key))
    }

    /// The key of a packed message.
    pub(crate) fn key_of(&self, seq: Seq) -> Option<KeyHash> {
        let tag = self.seqs.tag_of(seq)?;
        let has_message = |key: &KeyHash| {
            self.base_of(*key, seq).is_some_and(|base| self.chunks[&(*key, base)].place_of(base, seq).is_ok())
        };
        self.keys_from(KeyHash::new(u64::from(tag) << TAG_SHIFT)).find(has_message)
    }

    /// The number of messages of a key. It stops counting once it has reached `enough`.
    pub(crate) fn count_of(&self, key: KeyHash, enough: u64) -> u64 {
        if !key.is_some() {
            return self.keyless;
        }

        let mut count = 0;
        for (_, chunk) in self.chunks.range((key, Seq::ZERO)..=(key, Seq::MAX)) {
            count += chunk.items.len() as u64;
            if count >= enough {
                break;
            }
        }
        count
    }

    /// All messages, by key and then by sequence.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Waiting> {
        self.chunks.iter().flat_map(|((key, base), chunk)| chunk.iter(*key, *base))
    }

    /// The messages in the chunks that are not shared with `other`, by key and then by sequence.
    pub(crate) fn unshared(&self, other: &Self) -> impl Iterator<Item = Waiting> {
        self.chunks
            .iter()
            .filter(|(id, chunk)| other.chunks.get(*id).is_none_or(|it| !Arc::ptr_eq(it, chunk)))
            .flat_map(|((key, base), chunk)| chunk.iter(*key, *base))
    }

    /// Adds a message, and returns whether its sequence is new.
    pub(crate) fn insert(&mut self, waiting: Waiting) -> bool {
        if !self.seqs.insert(waiting.seq, (waiting.fact.key_hash.get() >> TAG_SHIFT) as u8) {
            return false;
        }
        let base = self.chunk_for(waiting.fact.key_hash, waiting.seq);
        let chunk = self.chunks.get_mut(&(waiting.fact.key_hash, base)).expect("found or created above");
        Arc::make_mut(chunk).insert(base, waiting);
        if let Some(expiry) = Expiry::of(waiting.seq, waiting.fact.expires_at_ms) {
            self.expiries.insert(expiry);
        }
        self.bytes += u64::from(waiting.fact.size_bytes);
        self.keyless += u64::from(!waiting.fact.key_hash.is_some());
        true
    }

    /// Removes and returns the lowest message of a key.
    pub(crate) fn pop_first(&mut self, key: KeyHash) -> Option<Waiting> {
        let seq = self.first_of(key)?;
        self.remove(key, seq)
    }

    /// Removes a message by sequence alone.
    pub(crate) fn take(&mut self, seq: Seq) -> Option<Waiting> {
        self.remove(self.key_of(seq)?, seq)
    }

    fn remove(&mut self, key: KeyHash, seq: Seq) -> Option<Waiting> {
        let base = self.base_of(key, seq)?;
        let chunk = self.chunks.get_mut(&(key, base))?;
        let place = chunk.place_of(base, seq).ok()?;
        let waiting = chunk.waiting(key, base, place);
        if chunk.items.len() == 1 {
            self.chunks.remove(&(key, base));
        } else {
            Arc::make_mut(chunk).remove(place);
        }
        if let Some(expiry) = Expiry::of(seq, waiting.fact.expires_at_ms) {
            self.expiries.remove(expiry);
        }
        self.bytes -= u64::from(waiting.fact.size_bytes);
        self.keyless -= u64::from(!key.is_some());
        let was_there = self.seqs.remove(seq);
        assert!(was_there, "invariant 3: packed message {seq} is not in the sequence set");
        Some(waiting)
    }

    /// The base of the chunk in which a message of this sequence would be.
    fn base_of(&self, key: KeyHash, seq: Seq) -> Option<Seq> {
        self.chunks.get_prev(&(key, seq)).filter(|((found, _), _)| *found == key).map(|((_, base), _)| *base)
    }

    /// The base of a chunk that has free capacity and whose offset range covers the message. Creates the chunk if
    /// needed.
    fn chunk_for(&mut self, key: KeyHash, seq: Seq) -> Seq {
        let Some(base) = self.base_of(key, seq).filter(|base| offset(*base, seq).is_some()) else {
            return self.chunk_below(key, seq);
        };
        let chunk = self.chunks.get_mut(&(key, base)).expect("found above");
        if chunk.items.len() < CHUNK {
            return base;
        }
        let place = chunk.place_of(base, seq).unwrap_or_else(|place| place);
        if place == CHUNK {
            // Messages that are appended in order fill their chunks completely.
            self.chunks.insert((key, seq), Arc::default());
            return seq;
        }
        let (upper_base, upper) = Arc::make_mut(chunk).split(base);
        self.chunks.insert((key, upper_base), Arc::new(upper));
        if seq < upper_base { base } else { upper_base }
    }

    /// Lowers the base of a key's first chunk if it has free capacity and is in range; otherwise creates a chunk.
    fn chunk_below(&mut self, key: KeyHash, seq: Seq) -> Seq {
        let next = self.chunks.range((key, seq)..=(key, Seq::MAX)).next();
        let near = next.filter(|((_, base), chunk)| chunk.items.len() < CHUNK && chunk.reaches(*base, seq));
        let chunk = match near.map(|((_, base), _)| *base) {
            None => Arc::default(),
            Some(base) => {
                let mut chunk = self.chunks.remove(&(key, base)).expect("found above");
                Arc::make_mut(&mut chunk).lower(base, seq);
                chunk
            }
        };
        self.chunks.insert((key, seq), chunk);
        seq
    }

    /// Asserts every numbered invariant.
    pub(crate) fn check(&self) {
        let mut before: Option<Waiting> = None;
        let mut count = 0;
        for ((key, base), chunk) in &self.chunks {
            let len = chunk.items.len();
            assert!((1..=CHUNK).contains(&len), "invariant 2 of packed messages: {len} in a chunk");
            assert!(
                chunk.extras.is_empty() || chunk.extras.len() == len,
                "a chunk's extras and messages differ in number"
            );
            for place in 0..len {
                let waiting = chunk.waiting(*key, *base, place);
                let follows = before.is_none_or(|before| before.fact.key_hash != *key || before.seq < waiting.seq);
                assert!(follows && *base <= waiting.seq, "invariant 1 of packed messages: {before:?}, {waiting:?}");
                assert!(
                    self.seqs.contains(waiting.seq),
                    "invariant 3 of packed messages: {waiting:?} is not in the set"
                );
                before = Some(waiting);
                count += 1;
            }
        }
        assert_eq!(self.seqs.len(), count, "invariant 3 of packed messages: size of the set");
    }
}

impl PartialEq for Packed {
    /// Compares messages, regardless of how they are split into chunks.
    fn eq(&self, other: &Self) -> bool {
        self.seqs == other.seqs && self.iter().eq(other.iter())
    }
}

impl Eq for Packed {}

impl Chunk {
    fn iter(&self, key: KeyHash, base: Seq) -> impl Iterator<Item = Waiting> {
        (0..self.items.len()).map(move |place| self.waiting(key, base, place))
    }

    fn waiting(&self, key_hash: KeyHash, base: Seq, place: usize) -> Waiting {
        let (offset, size_bytes) = self.items[place];
        let Extra { expires_at_ms, due, is_replay } = self.extras.get(place).copied().unwrap_or_default();
        let fact = MessageMeta { key_hash, size_bytes, expires_at_ms };
        Waiting { seq: base.plus(u64::from(offset)), fact, due, is_replay }
    }

    fn place_of(&self, base: Seq, seq: Seq) -> Result<usize, usize> {
        let wanted = seq.above(base);
        self.items.binary_search_by(|(offset, _)| u64::from(*offset).cmp(&wanted))
    }

    fn insert(&mut self, base: Seq, waiting: Waiting) {
        let Waiting { seq, fact, due, is_replay } = waiting;
        let place = self.place_of(base, seq).unwrap_or_else(|place| place);
        let extra = Extra { expires_at_ms: fact.expires_at_ms, due, is_replay };
        if extra != Extra::default() && self.extras.is_empty() {
            self.extras = vec![Extra::default(); self.items.len()];
        }
        if extra != Extra::default() || !self.extras.is_empty() {
            self.extras.insert(place, extra);
        }
        let offset = offset(base, seq).expect("the caller chose a chunk whose base is in range");
        self.items.insert(place, (offset, fact.size_bytes));
    }

    fn remove(&mut self, place: usize) {
        self.items.remove(place);
        if !self.extras.is_empty() {
            self.extras.remove(place);
        }
    }

    /// Whether every message's offset would still fit with the base `lower`.
    fn reaches(&self, base: Seq, lower: Seq) -> bool {
        self.items.last().is_some_and(|(highest, _)| offset(lower, base.plus(u64::from(*highest))).is_some())
    }

    /// Rebases the chunk on a lower base, from which every message must be in range.
    fn lower(&mut self, base: Seq, lower: Seq) {
        let by = offset(lower, base).expect("the old base is in range because the messages are");
        self.items.iter_mut().for_each(|(offset, _)| *offset += by);
    }

    /// Splits off the upper half, and returns it with its base.
    fn split(&mut self, base: Seq) -> (Seq, Self) {
        let half = self.items.len() / 2;
        let mut items = self.items.split_off(half);
        let extras = if self.extras.is_empty() { Vec::new() } else { self.extras.split_off(half) };
        let by = items[0].0;
        items.iter_mut().for_each(|(offset, _)| *offset -= by);
        (base.plus(u64::from(by)), Self { items, extras })
    }
}

/// The offset of a sequence from a base, if it fits in a `u32`.
fn offset(base: Seq, seq: Seq) -> Option<u32> {
    u32::try_from(seq.above(base)).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mortarmq_types::{KeyHash, Seq, TopicTime};
    use proptest::prelude::*;

    use super::{Packed, Waiting};
    use crate::message_index::MessageMeta;

    fn waiting(key: u64, seq: u64) -> Waiting {
        let rare = |number: u64| if seq.is_multiple_of(50) { number } else { 0 };
        let fact = MessageMeta { key_hash: KeyHash::new(key), size_bytes: seq as u32, expires_at_ms: rare(seq) };
        Waiting { seq: Seq::new(seq), fact, due: TopicTime::new(rare(7)), is_replay: rare(1) == 1 }
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn it_keeps_every_message_in_the_order_of_its_key(
            steps in proptest::collection::vec((0_u8..6, 1_u64..3, 0_u64..4000), 0..1500),
            far in any::<bool>(),
        ) {
            let (mut real, mut naive) = (Packed::default(), BTreeMap::new());
            for (what, key, number) in steps {
                // Some lie so far apart that they cannot share a base; a sequence has one key.
                let seq = if far && number.is_multiple_of(97) { number << 33 } else { number } * 2 + key;
                match what {
                    0 => {
                        let first = naive.range((key, 0)..=(key, u64::MAX)).next().map(|(place, _)| *place);
                        let expected = first.map(|place| naive.remove(&place).unwrap());
                        assert_eq!(real.pop_first(KeyHash::new(key)), expected);
                    }
                    1 => assert_eq!(real.take(Seq::new(seq)), naive.remove(&(key, seq))),
                    _ => {
                        let is_new = naive.insert((key, seq), waiting(key, seq)).is_none();
                        assert_eq!(real.insert(waiting(key, seq)), is_new);
                    }
                }
            }
            real.check();
            prop_assert!(real.iter().eq(naive.values().copied()));
            prop_assert!(real.unshared(&Packed::default()).eq(real.iter()) && real.unshared(&real).next().is_none());
            let mut again = Packed::default();
            naive.values().rev().for_each(|waiting| assert!(again.insert(*waiting)));
            again.check();
            prop_assert_eq!(again, real);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_million_in_order_take_eight_bytes_each_and_a_bit() {
        let mut packed = Packed::default();
        for seq in 1..=1_000_000 {
            packed.insert(Waiting {
                fact: MessageMeta { expires_at_ms: 0, ..waiting(1, seq).fact },
                due: TopicTime::ZERO,
                is_replay: false,
                ..waiting(1, seq)
            });
        }
        let bytes: usize =
            packed.chunks.values().map(|chunk| chunk.items.capacity() * 8 + chunk.extras.capacity() * 24).sum();
        assert!(bytes <= 8_100_000, "{bytes}");
    }
}
