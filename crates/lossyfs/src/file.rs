//! One file: its durable contents, its visible contents, and the pending changes between the two.
//!
//! # Invariants
//! 1. `pending_bytes` is the total size of all pending writes.

use std::collections::VecDeque;

use mortarmq_util::Rng;

use crate::blocks::Blocks;
use crate::power::Loss;

/// The size in bytes that a device writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;

/// The maximum file size in bytes, so that a stray `truncate` cannot exhaust the machine's memory.
pub(crate) const MAX_FILE_BYTES: u64 = 4 << 30;

/// The limit on pending write bytes, which bounds memory. Above it, the oldest writes become durable without a sync, as in
/// kernel writeback.
const MAX_PENDING_BYTES: usize = 256 << 20;

/// A file's durable and visible contents, and the pending changes that a power loss may drop.
#[derive(Default)]
pub(crate) struct File {
    synced: Vec<u8>,
    current: Vec<u8>,
    pending: VecDeque<Change>,
    pending_bytes: usize,
    blocks: Blocks,
}

/// A change that no sync has covered yet.
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Length(usize),
}

impl File {
    /// The length as a reader sees it.
    pub(crate) fn len(&self) -> usize {
        self.current.len()
    }

    /// The blocks that occupy space.
    pub(crate) fn blocks(&self) -> &Blocks {
        &self.blocks
    }

    /// Bytes from `offset`, fewer than `size` at the end of the file.
    pub(crate) fn read(&self, offset: u64, size: usize) -> Vec<u8> {
        let start = usize::try_from(offset).map_or(self.current.len(), |offset| offset.min(self.current.len()));
        let end = start.saturating_add(size).min(self.current.len());
        self.current[start..end].to_vec()
    }

    /// Writes bytes that are visible at once but not yet durable.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        self.blocks.occupy(offset, bytes.len());
        self.pending_bytes += bytes.len();
        self.change(Change::Write { offset, bytes: bytes.to_vec() });
        while self.pending_bytes > MAX_PENDING_BYTES {
            self.settle_oldest();
        }
    }

    /// Truncates or extends the file, not yet durably. The added range reads as zeros and occupies no space.
    pub(crate) fn set_len(&mut self, length: usize) {
        self.blocks.cut(length);
        self.change(Change::Length(length));
    }

    /// Allocates the blocks of a range without changing the contents.
    pub(crate) fn reserve(&mut self, offset: usize, size: usize) {
        self.blocks.occupy(offset, size);
    }

    /// Makes every change durable.
    pub(crate) fn sync(&mut self) {
        while self.settle_oldest() {}
    }

    /// Forgets the pending changes: they stay readable, but never become durable.
    pub(crate) fn forget_pending(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
    }

    /// The file as it remains after a power loss.
    pub(crate) fn survivor(self, random: &mut Rng, loss: &mut Loss) -> Self {
        let mut bytes = self.synced;
        for change in &self.pending {
            change.apply_partly(&mut bytes, random, loss);
        }
        let mut blocks = self.blocks;
        blocks.cut(bytes.len());
        blocks.occupy_filled(&bytes);
        Self { current: bytes.clone(), synced: bytes, blocks, ..Self::default() }
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.pending.push_back(change);
    }

    /// Makes the oldest pending change durable. Returns false if there is none.
    fn settle_oldest(&mut self) -> bool {
        let Some(change) = self.pending.pop_front() else { return false };
        if let Change::Write { bytes, .. } = &change {
            self.pending_bytes -= bytes.len();
        }
        change.apply(&mut self.synced);
        true
    }
}

impl Change {
    fn apply(&self, image: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => put(image, *offset, bytes),
            Self::Length(length) => set_len(image, *length),
        }
    }

    /// Keeps or drops the change at random. A write may also be torn, keeping only some of its sectors.
    fn apply_partly(&self, image: &mut Vec<u8>, random: &mut Rng, loss: &mut Loss) {
        match self {
            Self::Write { offset, bytes } => write_partly(image, *offset, bytes, random, loss),
            Self::Length(length) if random.coin() => {
                loss.lengths_kept += 1;
                set_len(image, *length);
            }
            Self::Length(_) => loss.lengths_dropped += 1,
        }
    }
}

fn write_partly(image: &mut Vec<u8>, offset: usize, bytes: &[u8], random: &mut Rng, loss: &mut Loss) {
    let fate = random.below(3);
    let (mut kept, mut dropped) = (0, 0);
    let end = offset + bytes.len();
    let mut start = offset;
    while start < end {
        let stop = end.min((start / SECTOR_BYTES + 1) * SECTOR_BYTES);
        let keeps = match fate {
            0 => true,
            1 => false,
            _ => random.coin(),
        };
        if keeps {
            put(image, start, &bytes[start - offset..stop - offset]);
            kept += 1;
        } else {
            dropped += 1;
        }
        start = stop;
    }
    // A length may reach the disk ahead of the bytes: then the file ends in zeros.
    if kept > 0 && dropped > 0 && image.len() < end && random.coin() {
        set_len(image, end);
    }
    loss.count_write(kept, dropped);
}

fn put(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if image.len() < offset {
        set_len(image, offset);
    }
    let overwritten = bytes.len().min(image.len() - offset);
    image[offset..offset + overwritten].copy_from_slice(&bytes[..overwritten]);
    image.extend_from_slice(&bytes[overwritten..]);
}

/// Resizes a buffer. Unlike `Vec::resize`, which writes byte by byte in unoptimized builds, this stays fast there.
fn set_len(image: &mut Vec<u8>, length: usize) {
    if image.is_empty() {
        *image = vec![0; length];
    } else if length > image.len() {
        image.append(&mut vec![0; length - image.len()]);
    } else {
        image.truncate(length);
    }
}

#[cfg(test)]
mod tests;
