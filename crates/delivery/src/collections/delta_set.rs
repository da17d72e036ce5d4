//! A sorted set of tuples of numbers, each stored as its difference from the one before. An index of a million messages then takes
//! about 10 bytes for each, where a tree takes 40 to 70.
//!
//! # Invariants
//! 1. Blocks do not overlap. Each is filed under its first item, and has at most [`BLOCK_ITEMS`].

use std::fmt;
use std::sync::Arc;

use super::chunked::ChunkedMap;
use super::leb128::{put_number, take_number};

/// A sorted set of items that consist of `N` numbers. A clone shares the blocks.
#[derive(Clone)]
pub(crate) struct DeltaSet<T: Ord, const N: usize> {
    /// The first item of each block, with the differences that lead to the others.
    blocks: ChunkedMap<T, Arc<[u8]>>,
    len: usize,
}

/// An item of a [`DeltaSet`].
pub(crate) trait Numbers<const N: usize>: Copy + Ord {
    fn to_numbers(self) -> [u64; N];
    fn from_numbers(numbers: [u64; N]) -> Self;
}

impl<T: Numbers<N>, const N: usize> DeltaSet<T, N> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<T> {
        if self.len == 0 { None } else { self.blocks.first().map(|(first, _)| *first) }
    }

    /// The lowest item that is not below `from`.
    pub(crate) fn first_from(&self, from: T) -> Option<T> {
        let (first, deltas) = self.block_for(from)?;
        let in_block = decode(first, deltas).find(|item| *item >= from);
        in_block.or_else(|| self.blocks.range(from..).next().map(|(first, _)| *first))
    }

    pub(crate) fn contains(&self, item: T) -> bool {
        self.first_from(item) == Some(item)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = T> {
        self.blocks.iter().flat_map(|(first, deltas)| decode(*first, deltas))
    }

    /// Adds an item, and returns whether it is new.
    pub(crate) fn insert(&mut self, item: T) -> bool {
        let mut items = self.items_around(item);
        let Err(place) = items.binary_search(&item) else { return false };
        if let (0, Some(first)) = (place, items.first()) {
            self.blocks.remove(first);
        }
        items.insert(place, item);
        self.len += 1;

        if items.len() > BLOCK_ITEMS {
            // Ascending inserts leave blocks that are three quarters full.
            self.store(&items.split_off(place.clamp(BLOCK_ITEMS / 2, BLOCK_ITEMS * 3 / 4)));
        }
        self.store(&items);
        true
    }

    /// Removes an item, and returns whether it was present. Blocks are not merged: one of a single item is as small as a tree's.
    pub(crate) fn remove(&mut self, item: T) -> bool {
        let mut items = self.items_around(item);
        let Ok(place) = items.binary_search(&item) else { return false };
        items.remove(place);
        self.len -= 1;

        self.store(&items);
        if place == 0 {
            self.blocks.remove(&item);
        }
        true
    }

    /// The block that holds or would hold an item.
    fn block_for(&self, item: T) -> Option<(T, &[u8])> {
        let lowest = self.first()?;
        let (first, deltas) = self.blocks.range(..=item.max(lowest)).next_back()?;
        Some((*first, deltas))
    }

    fn items_around(&self, item: T) -> Vec<T> {
        let mut items = Vec::with_capacity(BLOCK_ITEMS + 1);
        if let Some((first, deltas)) = self.block_for(item) {
            items.extend(decode(first, deltas));
        }
        items
    }

    fn store(&mut self, items: &[T]) {
        let Some(first) = items.first() else { return };

        let mut deltas = Vec::with_capacity(size_of_val(items));
        for pair in items.windows(2) {
            for (before, after) in pair[0].to_numbers().into_iter().zip(pair[1].to_numbers()) {
                // The sign becomes the lowest bit, so that a small step down is short too.
                let delta = after.wrapping_sub(before).cast_signed();
                put_number(&mut deltas, (delta << 1 ^ delta >> 63).cast_unsigned());
            }
        }
        self.blocks.insert(*first, deltas.into());
    }
}

impl<T: Numbers<N>, const N: usize> Default for DeltaSet<T, N> {
    fn default() -> Self {
        Self { blocks: ChunkedMap::default(), len: 0 }
    }
}

impl<T: Numbers<N>, const N: usize> PartialEq for DeltaSet<T, N> {
    /// Compares items, regardless of how they are split into blocks.
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<T: Numbers<N>, const N: usize> Eq for DeltaSet<T, N> {}

impl<T: Numbers<N> + fmt::Debug, const N: usize> fmt::Debug for DeltaSet<T, N> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.iter()).finish()
    }
}

fn decode<T: Numbers<N>, const N: usize>(first: T, mut deltas: &[u8]) -> impl Iterator<Item = T> {
    std::iter::successors(Some(first), move |before| {
        if deltas.is_empty() {
            return None;
        }

        let mut numbers = before.to_numbers();
        for number in &mut numbers {
            let delta = take_number(&mut deltas);
            *number = number.wrapping_add(delta >> 1 ^ (delta & 1).wrapping_neg());
        }
        Some(T::from_numbers(numbers))
    })
}

/// Each change rewrites a block, and each block has about 70 bytes of overhead.
const BLOCK_ITEMS: usize = 32;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    impl Numbers<2> for [u64; 2] {
        fn to_numbers(self) -> Self {
            self
        }

        fn from_numbers(numbers: Self) -> Self {
            numbers
        }
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn equals_a_set(changes in proptest::collection::vec((0..40_u64, 0..6_usize, 0..3_u8), 0..600)) {
            let mut real = DeltaSet::default();
            let mut naive = BTreeSet::new();
            for (first, second, kind) in changes {
                let item = [first, [0, 1, 200, 1 << 40, 1 << 63, u64::MAX][second]];
                prop_assert_eq!(real.first_from(item), naive.range(item..).next().copied());
                match kind {
                    0 => prop_assert_eq!(real.remove(item), naive.remove(&item)),
                    _ => prop_assert_eq!(real.insert(item), naive.insert(item)),
                }
                prop_assert_eq!((real.len(), real.first()), (naive.len(), naive.first().copied()));
            }
            prop_assert!(real.iter().eq(naive));
        }
    }
}
