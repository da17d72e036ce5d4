//! Matches a routing key against the patterns of a topic exchange.
//!
//! The search visits each node of the trie at most once, with all positions in the key at which the node's path can end. A `#` or
//! a `*` thus takes one step, however long the key is. After a `#`, the search tries either the key's words or the patterns', whichever
//! are fewer.

use xxhash_rust::xxh3::xxh3_128;

use super::index::{ANY_WORDS, Index, Node, NodeId, ONE_WORD, spend, words};
use super::{ExchangeError, KEY_BYTES_MAX};

/// A set of positions in a routing key. Position `n` comes after `n` words.
#[derive(Clone, Copy, Default)]
struct Positions([u64; LIMBS]);

/// A routing key, split once for all the exchanges that its message visits.
pub(super) struct SplitKey {
    /// The distinct words by hash, each with the positions at which the key has it.
    distinct: Vec<(u128, Positions)>,
    /// The index in `distinct` of the word at each position.
    indexes: Vec<u8>,
}

impl Index {
    /// The ends of the patterns that match a routing key. Each node that is looked up takes one step.
    pub(super) fn matching_patterns(&self, key: &SplitKey, steps: &mut u32) -> Result<Vec<NodeId>, ExchangeError> {
        let end = key.indexes.len();
        let before_end = Positions::range(0, end);
        let mut matched = Vec::new();

        let mut pending = vec![(NodeId::ROOT, Positions::range(0, 1))];
        while let Some((id, positions)) = pending.pop() {
            spend(steps, 1)?;
            let (Some(node), Some(first)) = (self.node(id), positions.first()) else { continue };

            if node.end > 0 && positions.contains(end) {
                matched.push(id);
            }
            if node.any_words > 0 {
                pending.push((id.child(ANY_WORDS), Positions::range(first, end + 1)));
            }

            let starts = positions.and(before_end);
            if node.one_word > 0 {
                pending.push((id.child(ONE_WORD), starts.advanced()));
            }
            if node.literal > 0 {
                let visit =
                    |(hash, at): (u128, Positions)| pending.push((id.child_by_hash(hash), starts.and(at).advanced()));
                self.visit_literals(id, node, key, starts, visit);
            }
        }
        Ok(matched)
    }

    /// Visits the words of a key at `starts` that may follow a node.
    fn visit_literals(
        &self,
        id: NodeId,
        node: Node,
        key: &SplitKey,
        mut starts: Positions,
        mut visit: impl FnMut((u128, Positions)),
    ) {
        // There are several starts only from a `#` on.
        if node.literal.unsigned_abs() < starts.count() {
            return self.words_after(id).filter_map(|hash| key.find(hash)).for_each(visit);
        }

        while let Some(start) = starts.first() {
            let (hash, at) = key.distinct[usize::from(key.indexes[start])];
            starts = starts.without(at);
            if hash != WILDCARD {
                visit((hash, at));
            }
        }
    }
}

impl SplitKey {
    pub(super) fn new(key: &[u8]) -> Self {
        let hash = |word| if matches!(word, ONE_WORD | ANY_WORDS) { WILDCARD } else { xxh3_128(word) };
        let mut sorted: Vec<_> = words(key).enumerate().map(|(start, word)| (hash(word), start)).collect();
        sorted.sort_unstable_by_key(|(hash, _)| *hash);

        let mut split = Self { distinct: Vec::with_capacity(sorted.len()), indexes: vec![0; sorted.len()] };
        for (equal, index) in sorted.chunk_by(|one, next| one.0 == next.0).zip(0..=u8::MAX) {
            let at = equal.iter().fold(Positions::default(), |at, (_, start)| at.with(*start));
            split.distinct.push((equal[0].0, at));
            equal.iter().for_each(|(_, start)| split.indexes[*start] = index);
        }
        split
    }

    fn find(&self, hash: u128) -> Option<(u128, Positions)> {
        let index = self.distinct.binary_search_by_key(&hash, |(hash, _)| *hash).ok()?;
        Some(self.distinct[index])
    }
}

impl Positions {
    /// From `start` up to, but not including, `end`.
    fn range(start: usize, end: usize) -> Self {
        let from = |first: usize, limb: usize| u64::MAX.unbounded_shl(first.saturating_sub(64 * limb) as u32);
        Self(std::array::from_fn(|limb| from(start, limb) & !from(end, limb)))
    }

    fn contains(self, position: usize) -> bool {
        self.0[position / 64] >> (position % 64) & 1 == 1
    }

    fn count(self) -> u32 {
        self.0.iter().map(|bits| bits.count_ones()).sum()
    }

    fn first(self) -> Option<usize> {
        let limb = self.0.iter().position(|bits| *bits != 0)?;
        Some(64 * limb + self.0[limb].trailing_zeros() as usize)
    }

    fn with(mut self, position: usize) -> Self {
        self.0[position / 64] |= 1 << (position % 64);
        self
    }

    fn and(self, other: Self) -> Self {
        Self(std::array::from_fn(|limb| self.0[limb] & other.0[limb]))
    }

    fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|limb| self.0[limb] & !other.0[limb]))
    }

    /// Each position, one word later.
    fn advanced(self) -> Self {
        let carry = |limb: usize| limb.checked_sub(1).map_or(0, |lower| self.0[lower] >> 63);
        Self(std::array::from_fn(|limb| self.0[limb] << 1 | carry(limb)))
    }
}

/// Stands for the hash of `*` and `#` in a routing key, which equal no literal word of a pattern.
const WILDCARD: u128 = 0;
/// A key that has only dots has the most positions.
const LIMBS: usize = (KEY_BYTES_MAX + 2).div_ceil(64);
