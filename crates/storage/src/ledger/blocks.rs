//! The index of one ledger file, so that reading the history of a message scans only the blocks that mention it.
//!
//! It is built by reads and never stored, so a ledger that nobody reads costs nothing. A file only grows, and a repair restores the
//! same bytes, so a block never becomes outdated.

use std::ops::Range;

use mortarmq_types::Seq;

use crate::segment::FILE_HEADER_BYTES;

/// The blocks at the start of a file, in order and without gaps. All but the last are full.
#[derive(Debug, Default)]
pub(crate) struct Blocks(Vec<Block>);

/// Consecutive entries.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) offsets: Range<u64>,
    /// No entry covers a sequence outside this range.
    seqs: Range<Seq>,
    /// The sequences that the entries cover, ascending; `None` if they were dropped to free memory.
    runs: Option<Box<[Run]>>,
}

/// Consecutive sequences, as [distances](distance) from the lowest of their block.
#[derive(Debug)]
struct Run {
    first: u32,
    last_inclusive: u32,
}

impl Blocks {
    /// The blocks that may cover any of some ascending sequences.
    pub(super) fn covering(&mut self, seqs: &[Seq]) -> impl Iterator<Item = &mut Block> {
        self.0.iter_mut().filter(move |block| among(seqs, &block.seqs).iter().any(|seq| block.may_cover(*seq)))
    }

    /// The offset of the first entry that is in no block.
    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(FILE_HEADER_BYTES as u64, |block| block.offsets.end)
    }

    /// Removes the last block if it is not full and the file has grown, so that frequent reads do not leave many tiny blocks.
    pub(super) fn reopen_last(&mut self, file_bytes: u64) {
        self.0.pop_if(|Block { offsets, .. }| offsets.end < file_bytes.min(offsets.start + BLOCK_BYTES));
    }

    pub(super) fn push(&mut self, block: Block) {
        assert_eq!(block.offsets.start, self.end(), "ledger blocks must have no gaps");
        self.0.push(block);
    }

    /// Keeps only the range of each block, which is enough for messages that have ended in order.
    pub(super) fn drop_runs(&mut self) {
        for block in &mut self.0 {
            block.runs = None;
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let runs = self.0.iter().filter_map(|block| block.runs.as_deref());
        let run_bytes: usize = runs.map(|runs| size_of_val(runs) + ALLOCATION_BYTES).sum();
        self.0.capacity() * size_of::<Block>() + run_bytes
    }
}

impl Block {
    /// Indexes the entries at `offsets`, given the sequences that each covers.
    pub(super) fn new(offsets: Range<u64>, mut covered: Vec<Range<Seq>>) -> Self {
        covered.retain(|seqs| !seqs.is_empty());
        covered.sort_unstable_by_key(|seqs| seqs.start);
        let lowest = covered.first().map_or(Seq::ZERO, |seqs| seqs.start);

        let mut runs: Vec<Run> = Vec::new();
        let mut end = lowest;
        for seqs in covered {
            let continues_run = seqs.start <= end;
            end = end.max(seqs.end);

            let last_inclusive = distance(lowest, Seq::new(end.get() - 1));
            match runs.last_mut() {
                Some(run) if continues_run => run.last_inclusive = last_inclusive,
                Some(_) | None => runs.push(Run { first: distance(lowest, seqs.start), last_inclusive }),
            }
        }
        Self { offsets, seqs: lowest..end, runs: Some(runs.into()) }
    }

    pub(super) const fn has_runs(&self) -> bool {
        self.runs.is_some()
    }

    fn may_cover(&self, seq: Seq) -> bool {
        if !self.seqs.contains(&seq) {
            return false;
        }
        let Some(runs) = &self.runs else { return true };

        let wanted = distance(self.seqs.start, seq);
        runs.get(runs.partition_point(|run| run.last_inclusive < wanted)).is_some_and(|run| run.first <= wanted)
    }
}

/// Those of some ascending sequences that lie in a range.
#[inline]
pub(super) fn among<'a>(seqs: &'a [Seq], range: &Range<Seq>) -> &'a [Seq] {
    let rest = &seqs[seqs.partition_point(|seq| *seq < range.start)..];
    &rest[..rest.partition_point(|seq| *seq < range.end)]
}

/// Sequences that are too far above `lowest` share one distance, which can cause a needless read but never hides an entry.
fn distance(lowest: Seq, seq: Seq) -> u32 {
    u32::try_from(seq.above(lowest)).unwrap_or(u32::MAX)
}

/// The index of a gigabyte takes about 3 MB if its messages end in order, and at most 80 MB.
pub(super) const BLOCK_BYTES: u64 = 32 << 10;
/// The allocator's overhead for the runs of one block.
const ALLOCATION_BYTES: usize = 24;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Block, Seq};

    proptest! {
        #[test]
        fn block_covers_exactly_its_entries(entries in proptest::collection::vec((1_u64..60, 0_u64..9), 0..12)) {
            let covered: Vec<_> = entries.iter().map(|&(first, count)| Seq::new(first)..Seq::new(first + count)).collect();
            let block = Block::new(0..0, covered.clone());

            for seq in (0..70).map(Seq::new) {
                prop_assert_eq!(block.may_cover(seq), covered.iter().any(|seqs| seqs.contains(&seq)));
            }
        }
    }

    #[test]
    fn distant_sequences_are_found() {
        let seqs = [1, 1 << 32, 1 << 33, 1 << 40].map(Seq::new);
        let block = Block::new(0..0, seqs.map(|seq| seq..seq.next()).into());
        assert!(seqs.into_iter().all(|seq| block.may_cover(seq)));
    }
}
