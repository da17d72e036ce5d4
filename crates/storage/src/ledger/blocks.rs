//! A sparse index of one ledger file, so that reading the history of a message does not scan the whole file.
//!
//! It is built by reads and never stored, so a ledger that nobody reads costs nothing. A file only grows, and a repair restores the
//! same bytes, so a block never becomes outdated.

use std::ops::Range;

use mortarmq_types::Seq;

use super::layout::EntryHeader;
use crate::segment::FILE_HEADER_BYTES;

/// The full blocks at the start of a file, in order and without gaps.
#[derive(Debug, Default)]
pub(crate) struct Blocks(Vec<Block>);

/// Consecutive entries.
#[derive(Clone, Debug)]
pub(super) struct Block {
    offsets: Range<u64>,
    /// No entry covers a sequence outside this range.
    seqs: Range<Seq>,
}

impl Blocks {
    /// The offsets of the blocks that may cover a sequence.
    pub(super) fn covering(&self, seq: Seq) -> Vec<Range<u64>> {
        self.0.iter().filter(|block| block.seqs.contains(&seq)).map(|block| block.offsets.clone()).collect()
    }

    /// The offset of the first entry that is in no block.
    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(FILE_HEADER_BYTES as u64, |block| block.offsets.end)
    }

    /// An empty block that follows the others.
    pub(super) fn begin(&self) -> Block {
        Block { offsets: self.end()..self.end(), seqs: Seq::MAX..Seq::ZERO }
    }

    /// Adds the entry that ends at an offset to the open block, and keeps that block once it is full.
    pub(super) fn add(&mut self, open: &mut Block, header: &EntryHeader, end: u64) {
        let end_seq = Seq::new(header.first_seq.get().saturating_add(header.count.into()));
        open.seqs = open.seqs.start.min(header.first_seq)..open.seqs.end.max(end_seq);
        open.offsets.end = end;

        if end - open.offsets.start >= BLOCK_BYTES {
            self.0.push(open.clone());
            *open = self.begin();
        }
    }
}

/// The index of a gigabyte takes a megabyte.
const BLOCK_BYTES: u64 = 32 << 10;
