//! A bitset of sequences that lie close together, with a tag of one byte for each.

use std::ops::Range;

use imbl::OrdMap;
use mortarmq_types::Seq;

/// A set of sequences. Cloning is cheap, because the underlying map is persistent.
///
/// # Invariants
/// 1. No block is empty, so that equal sets are equal maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SeqSet {
    blocks: OrdMap<u64, Block>,
    len: u64,
}

/// Consecutive sequences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Block {
    words: [u64; WORDS],
    /// One tag for each bit that is set, in order.
    tags: Vec<u8>,
}

const WORDS: usize = 8;
const BLOCK_SEQS: u64 = 64 * WORDS as u64;

impl SeqSet {
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn contains(&self, seq: Seq) -> bool {
        let (number, word, bit) = place(seq.get());
        self.blocks.get(&number).is_some_and(|block| block.words[word] & bit != 0)
    }

    pub(crate) fn tag_of(&self, seq: Seq) -> Option<u8> {
        let (number, word, bit) = place(seq.get());
        let block = self.blocks.get(&number).filter(|block| block.words[word] & bit != 0)?;
        Some(block.tags[block.count_below(word, bit)])
    }

    /// Adds a sequence, and returns whether it is new.
    pub(crate) fn insert(&mut self, seq: Seq, tag: u8) -> bool {
        if self.contains(seq) {
            return false;
        }
        let (number, word, bit) = place(seq.get());
        let block = self.blocks.entry(number).or_default();
        block.words[word] |= bit;
        block.tags.insert(block.count_below(word, bit), tag);
        self.len += 1;
        true
    }

    /// Removes a sequence, and returns whether it was present.
    pub(crate) fn remove(&mut self, seq: Seq) -> bool {
        if !self.contains(seq) {
            return false;
        }
        let (number, word, bit) = place(seq.get());
        let block = self.blocks.get_mut(&number).expect("the block contains the sequence");
        block.words[word] &= !bit;
        block.tags.remove(block.count_below(word, bit));
        if block.tags.is_empty() {
            self.blocks.remove(&number);
        }
        self.len -= 1;
        true
    }

    /// The lowest sequence in the range.
    pub(crate) fn first(&self, among: Range<Seq>) -> Option<Seq> {
        let blocks = self.blocks.range(place(among.start.get()).0..);
        blocks.take(2).find_map(|(number, block)| bits(*number, block, &among).next())
    }

    /// The highest sequence in the range.
    pub(crate) fn last(&self, among: Range<Seq>) -> Option<Seq> {
        let blocks = self.blocks.range(..=place(among.end.get()).0);
        blocks.rev().take(2).find_map(|(number, block)| bits(*number, block, &among).last())
    }

    /// Counts the sequences in the range. Visits every block in it.
    pub(crate) fn count(&self, among: Range<Seq>) -> u64 {
        let blocks = self.blocks.range(place(among.start.get()).0..=place(among.end.get()).0);
        blocks.map(|(number, block)| bits(*number, block, &among).count() as u64).sum()
    }
}

impl Block {
    fn count_below(&self, word: usize, bit: u64) -> usize {
        let lower: u32 = self.words[..word].iter().map(|word| word.count_ones()).sum();
        (lower + (self.words[word] & (bit - 1)).count_ones()) as usize
    }
}

/// The sequences of a block that are in the range, lowest first.
fn bits<'a>(number: u64, block: &'a Block, among: &'a Range<Seq>) -> impl Iterator<Item = Seq> + 'a {
    let skipped = among.start.get().saturating_sub(number * BLOCK_SEQS) / 64;
    let words = block.words.iter().enumerate().filter(move |(index, word)| **word != 0 && *index as u64 >= skipped);
    let of_word = move |(index, word): (usize, &u64)| {
        let (first, word) = (number * BLOCK_SEQS + index as u64 * 64, *word);
        (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| Seq::new(first + bit))
    };
    words.flat_map(of_word).filter(|seq| among.contains(seq))
}

/// The block number, word index and bit mask of a sequence.
const fn place(seq: u64) -> (u64, usize, u64) {
    let within = seq % BLOCK_SEQS;
    // The word index is below 8, so the cast is lossless.
    (seq / BLOCK_SEQS, (within / 64) as usize, 1 << (within % 64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mortarmq_types::Seq;
    use proptest::prelude::*;

    use super::SeqSet;

    proptest! {
        #[test]
        fn it_does_what_a_set_does(steps in proptest::collection::vec((any::<bool>(), 0_u64..3000), 0..400), ends in (0_u64..3100, 0_u64..3100)) {
            let (mut real, mut naive) = (SeqSet::default(), BTreeSet::new());
            for (adds, number) in steps {
                // Small clusters, separated by gaps of whole blocks.
                let seq = Seq::new(number / 40 * 40 + number % 3);
                let is_new = if adds { naive.insert(seq) } else { naive.remove(&seq) };
                assert_eq!(if adds { real.insert(seq, seq.get() as u8) } else { real.remove(seq) }, is_new);
                assert_eq!(real.contains(seq), adds);
            }
            let among = Seq::new(ends.0.min(ends.1))..Seq::new(ends.0.max(ends.1));
            prop_assert_eq!(real.len(), naive.len() as u64);
            prop_assert_eq!(real.first(among.clone()), naive.range(among.clone()).next().copied());
            prop_assert_eq!(real.last(among.clone()), naive.range(among.clone()).next_back().copied());
            prop_assert_eq!(real.count(among.clone()), naive.range(among).count() as u64);
            let mut again = SeqSet::default();
            naive.iter().for_each(|seq| assert!(again.insert(*seq, seq.get() as u8)));
            prop_assert!(naive.iter().all(|seq| real.tag_of(*seq) == Some(seq.get() as u8)));
            prop_assert_eq!(again, real);
        }
    }
}
