//! Matches a routing key against the patterns of a topic exchange.
//!
//! The search visits each node of the trie at most once, with all positions in the key at which the node's path can end. A `#` or
//! a `*` thus takes one step, however long the key is.

use xxhash_rust::xxh3::xxh3_128;

use super::index::{ANY_WORDS, Index, NodeId, ONE_WORD, spend, words};
use super::{ExchangeError, KEY_BYTES_MAX};

/// A set of positions in a routing key. Position `n` comes after `n` words.
#[derive(Clone, Copy, Default)]
struct Positions([u64; LIMBS]);

/// A word of a routing key.
struct Word {
    /// `None` for `*` and `#`, which equal no literal word of a pattern.
    hash: Option<u128>,
    /// The positions at which the key has this word.
    starts: Positions,
}

impl Index {
    /// The ends of the patterns that match a routing key. Each node that is looked up takes one step.
    pub(super) fn matching_patterns(&self, key: &[u8], steps: &mut u32) -> Result<Vec<NodeId>, ExchangeError> {
        let words = Word::all_of(key);
        let end = words.len();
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

            let mut starts = positions.and(Positions::range(0, end));
            if node.one_word > 0 {
                pending.push((id.child(ONE_WORD), starts.advanced()));
            }
            while node.literal > 0
                && let Some(word) = starts.first().map(|start| &words[start])
            {
                pending.extend(word.hash.map(|hash| (id.child_by_hash(hash), starts.and(word.starts).advanced())));
                starts = starts.without(word.starts);
            }
        }
        Ok(matched)
    }
}

impl Word {
    fn all_of(key: &[u8]) -> Vec<Self> {
        let hash = |word| (!matches!(word, ONE_WORD | ANY_WORDS)).then(|| xxh3_128(word));
        let mut all: Vec<_> = words(key).map(|word| Self { hash: hash(word), starts: Positions::default() }).collect();

        let mut sorted: Vec<_> = all.iter().enumerate().map(|(start, word)| (word.hash, start)).collect();
        sorted.sort_unstable();
        for equal in sorted.chunk_by(|one, next| one.0 == next.0) {
            let starts = equal.iter().fold(Positions::default(), |starts, (_, start)| starts.with(*start));
            equal.iter().for_each(|(_, start)| all[*start].starts = starts);
        }
        all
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

/// A key that has only dots has the most positions.
const LIMBS: usize = (KEY_BYTES_MAX + 2).div_ceil(64);
