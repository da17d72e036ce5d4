//! One file of the in-memory disk: its durable contents, its visible contents, and the pending changes between the two.

mod outcomes;

use std::ops::Range;
use std::sync::{Arc, Weak};

use mortarmq_util::Rng;

use super::SECTOR_BYTES;
pub(super) use outcomes::ContentOutcomes;

/// A file's contents, including the unsynced changes that a power loss may drop.
#[derive(Clone, Default)]
pub(super) struct FileContents {
    /// The durable contents. Shared copy-on-write with copies of the disk.
    synced: Arc<Vec<u8>>,
    /// The contents that a reader sees.
    current: Arc<Vec<u8>>,
    /// The changes from `synced` to `current`, oldest first.
    pending: Vec<Change>,
    /// The change in flight at the power loss. Any part of it may survive, although no reader saw it.
    caught: Option<Change>,
    /// Bytes whose read fails.
    unreadable: Range<usize>,
    /// Whether a writeback has failed, and no sync has reported that yet.
    has_writeback_error: bool,
    /// Shared by the open handles.
    handles: Weak<()>,
}

/// A change that no sync has covered yet.
#[derive(Clone)]
pub(super) enum Change {
    /// Bytes written at an offset.
    Write { offset: usize, bytes: Vec<u8> },
    /// The file was truncated or extended to this length.
    Length(usize),
}

impl FileContents {
    /// A file whose contents are all durable.
    fn durable(bytes: Vec<u8>, unreadable: Range<usize>) -> Self {
        let bytes = Arc::new(bytes);
        Self { synced: bytes.clone(), current: bytes, unreadable, ..Self::default() }
    }

    /// Returns the token that an open handle holds. A file without handles has left the cache, along with its writeback error
    /// and the bytes that were not written.
    pub(super) fn open(&mut self) -> Arc<()> {
        if let Some(token) = self.handles.upgrade() {
            return token;
        }

        if self.take_writeback_error() {
            self.sync();
            self.current = self.synced.clone();
        }

        let token = Arc::new(());
        self.handles = Arc::downgrade(&token);
        token
    }

    /// Fails the writeback of the last write. It still reads back, but only the file's length can become durable.
    pub(super) fn fail_writeback(&mut self) {
        self.pending.pop();
        self.pending.push(Change::Length(self.current.len()));
        self.has_writeback_error = true;
    }

    /// Reports a failed writeback, once.
    pub(super) fn take_writeback_error(&mut self) -> bool {
        std::mem::take(&mut self.has_writeback_error)
    }

    /// Applies a change that is visible to readers but not yet durable.
    pub(super) fn change(&mut self, change: Change) {
        change.apply(Arc::make_mut(&mut self.current));
        self.pending.push(change);
    }

    /// Applies a short write. Its last sector reaches the device whole, including the currently visible bytes after the write. It
    /// is never combined with older bytes, because the sector never held that combination. Returns whether those
    /// visible bytes were unsynced.
    pub(super) fn write_short(&mut self, offset: usize, bytes: &[u8]) -> bool {
        let end = offset + bytes.len();
        let sector_end = if bytes.is_empty() { end } else { end.next_multiple_of(SECTOR_BYTES) };
        let behind = self.current.get(end..sector_end.min(self.current.len())).unwrap_or_default();
        let is_unsynced = !self.synced.get(end..).unwrap_or_default().starts_with(behind);

        self.change(Change::Write { offset, bytes: [bytes, behind].concat() });
        is_unsynced
    }

    /// Records the change in flight at the power loss.
    pub(super) fn catch(&mut self, change: Change) {
        self.caught = Some(change);
    }

    /// The bytes as a reader sees them.
    pub(super) fn current(&self) -> &[u8] {
        &self.current
    }

    /// The file as a new process sees it if there was no power loss.
    pub(super) fn as_seen(&self) -> Self {
        Self { caught: None, handles: Weak::new(), ..self.clone() }
    }

    /// Drops the pending changes: they still read back, but can no longer become durable.
    pub(super) fn forget_pending(&mut self) {
        self.pending.clear();
    }

    /// Makes every pending change durable.
    pub(super) fn sync(&mut self) {
        for change in self.pending.drain(..) {
            change.apply(Arc::make_mut(&mut self.synced));
        }
    }

    /// Returns a random state of the file after a power loss.
    pub(super) fn survivor(&self, random: &mut Rng) -> Self {
        let mut bytes = self.synced.to_vec();
        for change in self.unsynced() {
            change.apply_partly(&mut bytes, random);
        }
        Self::durable(bytes, self.unreadable.clone())
    }

    /// Makes reads of these bytes fail, and no others.
    pub(super) fn set_unreadable(&mut self, bytes: Range<usize>) {
        self.unreadable = bytes;
    }

    /// Whether a read of these bytes fails.
    pub(super) fn is_unreadable(&self, bytes: &Range<usize>) -> bool {
        bytes.start.max(self.unreadable.start) < bytes.end.min(self.unreadable.end)
    }

    /// Flips bits of a byte, synced or not, and returns whether the offset is within the file.
    pub(super) fn flip(&mut self, offset: usize, bits: u8) -> bool {
        for change in &mut self.pending {
            if let Change::Write { offset: first, bytes } = change
                && let Some(byte) = offset.checked_sub(*first).and_then(|place| bytes.get_mut(place))
            {
                *byte ^= bits;
            }
        }
        for bytes in [&mut self.synced, &mut self.current] {
            if offset < bytes.len() {
                Arc::make_mut(bytes)[offset] ^= bits;
            }
        }
        offset < self.current.len()
    }

    /// Replaces the contents.
    pub(super) fn replace(&mut self, bytes: Vec<u8>) {
        *self = Self::durable(bytes, self.unreadable.clone());
    }

    /// The changes that may be lost.
    fn unsynced(&self) -> impl Iterator<Item = &Change> {
        self.pending.iter().chain(&self.caught)
    }
}

impl Change {
    fn apply(&self, image: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => put(image, *offset, bytes),
            Self::Length(length) => image.resize(*length, 0),
        }
    }

    /// Keeps the change, drops it, or (a write) keeps some of its sectors and a part of the length it gave the file.
    fn apply_partly(&self, image: &mut Vec<u8>, random: &mut Rng) {
        let kept = random.below(3);
        match self {
            Self::Write { offset, bytes } if kept == 1 && !bytes.is_empty() => {
                let sectors = sectors(*offset..offset + bytes.len());
                let grown = sectors[random.below(sectors.len() as u64) as usize].end;
                image.resize(image.len().max(grown), 0);
                for sector in sectors {
                    if random.coin() && sector.end <= image.len() {
                        put(image, sector.start, &bytes[sector.start - offset..sector.end - offset]);
                    }
                }
            }
            Self::Write { .. } | Self::Length(_) => {
                if kept == 0 {
                    self.apply(image);
                }
            }
        }
    }
}

/// Splits a range at sector boundaries.
fn sectors(range: Range<usize>) -> Vec<Range<usize>> {
    let mut sectors = Vec::new();
    let mut start = range.start;
    while start < range.end {
        let end = range.end.min((start / SECTOR_BYTES + 1) * SECTOR_BYTES);
        sectors.push(start..end);
        start = end;
    }
    sectors
}

fn put(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let end = offset + bytes.len();
    image.resize(image.len().max(end), 0);
    image[offset..end].copy_from_slice(bytes);
}
