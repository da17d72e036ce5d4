//! Rolling over to a new journal file, and zero-filling it ahead of the write position.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortarmq_types::Mutant;

use super::layout::{BLOCK_BYTES, FileHeader, Generations};
use super::name::file_path;
use super::{Journal, JournalError};
use crate::disk::{Disk, DiskFile};

/// The active file, to which batches are appended.
pub(super) struct JournalFile {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) number: u64,
    pub(super) generations: Generations,
    /// The maximum file size.
    pub(super) file_bytes: u64,
    pub(super) zero_step_bytes: u64,
    /// Up to this offset the file holds synced zeros or an older generation. Batches never extend past it.
    pub(super) filled_bytes: u64,
    /// The end of the zeros that [`Self::prefill`] and [`Self::prepare`] have written.
    prefilled_bytes: u64,
    /// The end of the space that was allocated for large batches, without writing zeros.
    allocated_bytes: u64,
    /// A small batch that ends after this offset zero-fills a piece of the allocated space.
    zeros_due_after: u64,
    /// The offset of the next batch.
    pub(super) position: u64,
    /// The highest index of any entry in the file; 0 if there are none.
    pub(super) newest_index: u64,
}

/// A file that is no longer appended to.
pub(super) struct OlderFile {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) generation: u64,
    pub(super) bytes: u64,
    /// The highest index of any entry in the file; 0 if there are none.
    pub(super) newest_index: u64,
    pub(super) holds_batches: bool,
}

impl JournalFile {
    /// Creates a file for a first batch of this size: extends it by the first step of zeros, then writes the header.
    ///
    /// # Durability
    /// The zeros, header and name are synced. An earlier crash leaves no file, or one with no valid header and no batches. The
    /// zeros are synced first, so a file that has a header but lacks them is known to be truncated.
    /// # Source
    /// Failure rule 3 (a new generation is fsynced before its file is used), failure rules 5 and 8.
    pub(super) fn create(
        disk: &dyn Disk,
        dir: &Path,
        header: &FileHeader,
        batch_bytes: u64,
    ) -> Result<Self, JournalError> {
        let path = file_path(dir, header.file);
        let file = disk.create_new(&path).map_err(JournalError::io_or_full("create", &path))?;
        let begun = Self::with_header(header, file, path.clone()).begin(disk, dir, header, batch_bytes);
        if matches!(begun, Err(JournalError::DiskFull { .. })) {
            // Free the space for other writers, and the name for the next attempt.
            disk.remove(&path).map_err(JournalError::io("remove", &path))?;
        }
        begun
    }

    fn begin(
        mut self,
        disk: &dyn Disk,
        dir: &Path,
        header: &FileHeader,
        batch_bytes: u64,
    ) -> Result<Self, JournalError> {
        self.fill_to(BLOCK_BYTES as u64, batch_bytes)?;
        self.file.write_all_at(&header.encode(), 0).map_err(JournalError::io("write", &self.path))?;
        self.file.sync_data().map_err(JournalError::io("sync", &self.path))?;
        if !Mutant::DirectoryNotSynced.is_on() {
            disk.sync_dir(dir).map_err(JournalError::io("sync", dir))?;
        }
        self.position = BLOCK_BYTES as u64;
        Ok(self)
    }

    /// Wraps a file that has this header. No part of it counts as zero-filled yet.
    pub(super) fn with_header(header: &FileHeader, file: Arc<dyn DiskFile>, path: PathBuf) -> Self {
        Self {
            file,
            path,
            number: header.file,
            generations: header.generations(),
            file_bytes: header.file_bytes,
            zero_step_bytes: header.zero_step_bytes,
            filled_bytes: 0,
            prefilled_bytes: 0,
            allocated_bytes: 0,
            zeros_due_after: 0,
            position: 0,
            newest_index: 0,
        }
    }

    /// Whether it holds a batch.
    pub(super) fn holds_batches(&self) -> bool {
        self.position > BLOCK_BYTES as u64
    }

    /// Describes the file once it is no longer appended to.
    fn complete(&self) -> OlderFile {
        OlderFile {
            number: self.number,
            path: self.path.clone(),
            generation: self.generations.present,
            bytes: self.filled_bytes,
            newest_index: self.newest_index,
            holds_batches: self.holds_batches(),
        }
    }

    /// Whether a batch of this size fits.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.position.checked_add(bytes).is_some_and(|end| end <= self.file_bytes)
    }

    /// Extends the file with zeros, in whole steps, so that a batch of this size can be written over them.
    ///
    /// # Durability
    /// The zeros and the file length are synced.
    /// # Errors
    /// After [`JournalError::DiskFull`], `filled_bytes` is unchanged. Unsynced zeros do not count, and the next call writes them
    /// again.
    pub(super) fn fill_ahead(&mut self, bytes: u64) -> Result<(), JournalError> {
        self.fill_to(self.position + bytes, bytes)
    }

    fn fill_to(&mut self, end: u64, batch_bytes: u64) -> Result<(), JournalError> {
        let mut filled_bytes = self.filled_bytes;
        if end <= filled_bytes {
            return Ok(());
        }
        while filled_bytes < end {
            let to = (filled_bytes + self.zero_step_bytes).min(self.file_bytes);
            self.extend(filled_bytes.max(self.prefilled_bytes), to, batch_bytes)?;
            filled_bytes = to;
        }
        self.file.sync_data().map_err(JournalError::io("sync", &self.path))?;
        self.filled_bytes = filled_bytes;
        Ok(())
    }

    /// Zero-fills as much of the next step as is used of the current one after a batch of this size, so that no small batch
    /// waits for a whole step. Smaller steps would do that too, but recovery could detect fewer truncated files.
    ///
    /// # Durability
    /// The batch's sync covers the zeros. They count only once [`Self::fill_ahead`] has completed their step.
    /// # Errors
    /// Any disk error except a full disk, because this batch does not need the space.
    pub(super) fn prefill(&mut self, bytes: u64) -> Result<(), JournalError> {
        let last_byte = self.position + bytes - 1;
        let piece_start = last_byte - last_byte % self.zero_step_bytes % PREFILL_PIECE_BYTES;
        let to = (piece_start + self.zero_step_bytes).min(self.file_bytes);
        match self.extend(self.filled_bytes.max(self.prefilled_bytes), to, bytes) {
            Ok(()) => self.prefilled_bytes = self.prefilled_bytes.max(to),
            Err(JournalError::DiskFull { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The piece that [`Self::prepare`] zero-fills next; empty if enough of the file is ready.
    pub(super) fn next_unprepared(&self) -> Range<u64> {
        let start = self.filled_bytes.max(self.prefilled_bytes);
        let bytes = if start < self.position + PREPARED_BYTES_MAX { PREPARE_PIECE_BYTES } else { 0 };
        start..(start + bytes).min(self.file_bytes)
    }

    /// Extends the file by one piece of zeros.
    ///
    /// # Durability
    /// The zeros and the file length are synced.
    pub(super) fn prepare(&mut self) -> Result<(), JournalError> {
        let Range { start, end } = self.next_unprepared();
        self.zero(start, end)?;
        self.file.sync_data().map_err(JournalError::io("sync", &self.path))?;

        self.prefilled_bytes = end;
        self.filled_bytes = if end == self.file_bytes { end } else { end - end % self.zero_step_bytes };
        Ok(())
    }

    /// Zero-fills the piece after a small batch of this size if that space is only allocated. Otherwise each small batch after a
    /// burst of large ones would have metadata to sync, for up to two steps. A few small batches among large ones write no zeros.
    ///
    /// # Durability
    /// None is needed: the space reads as zeros either way.
    /// # Errors
    /// Any disk error except a full disk.
    pub(super) fn zero_allocated(&mut self, bytes: u64) -> Result<(), JournalError> {
        let end = self.position + bytes;
        if bytes >= self.large_batch_bytes() {
            self.zeros_due_after = self.zeros_due_after.max(end + self.large_batch_bytes());
        } else if end > self.zeros_due_after {
            self.zeros_due_after = end.next_multiple_of(PREFILL_PIECE_BYTES);
            match self.zero(end, self.zeros_due_after.min(self.allocated_bytes)) {
                Ok(()) | Err(JournalError::DiskFull { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn large_batch_bytes(&self) -> u64 {
        LARGE_BATCH_BYTES.min(self.zero_step_bytes)
    }

    /// Makes a range at the end of the file read as zeros, and reserves its space; not synced.
    ///
    /// Written zeros save each batch a metadata update, but double the bytes written. That pays only for small batches.
    fn extend(&mut self, from: u64, to: u64, batch_bytes: u64) -> Result<(), JournalError> {
        if from >= to || batch_bytes < self.large_batch_bytes() {
            return self.zero(from, to);
        }
        // Part of the range may exist only in the page cache, after a failed sync before a restart. Allocating would skip it.
        self.zero(from, self.file.len().map_err(JournalError::io("read", &self.path))?.min(to))?;
        self.file.allocate(to).map_err(JournalError::io_or_full("write", &self.path))?;
        self.allocated_bytes = to;
        Ok(())
    }

    /// Writes zeros, a step at a time; not synced.
    pub(super) fn zero(&self, mut from: u64, to: u64) -> Result<(), JournalError> {
        while from < to {
            let now = (to - from).min(self.zero_step_bytes);
            self.file.write_zeros(from..from + now).map_err(JournalError::io_or_full("write", &self.path))?;
            from += now;
        }
        Ok(())
    }
}

impl Journal {
    /// Starts the next file, whose first batch has this size. Uses a spare if there is one and the batch fits.
    pub(super) fn roll_over(&mut self, first_batch_bytes: u64) -> Result<(), JournalError> {
        let file_bytes = self.options.file_bytes.max(BLOCK_BYTES as u64 + first_batch_bytes);
        let spare = if file_bytes == self.options.file_bytes { self.spares.pop() } else { None };
        let header = FileHeader {
            shard: self.options.shard.get(),
            file: self.file.number + 1,
            generation: self.file.generations.present + 1,
            file_bytes,
            zero_step_bytes: self.options.zero_step_bytes,
            term: self.hard_state.term,
            vote: self.hard_state.vote,
            previous_batch: self.next_batch - 1,
            previous_hash: self.previous_hash,
            reused_generation: spare.as_ref().map_or(0, |spare| spare.generation),
            membership: self.membership.clone(),
        };
        let begun = match &spare {
            Some(spare) => JournalFile::recycle(&*self.disk, &self.dir, &header, spare),
            None => JournalFile::create(&*self.disk, &self.dir, &header, first_batch_bytes),
        };
        match begun {
            Ok(next) => {
                self.older.push_back(self.file.complete());
                self.file = next;
                Ok(())
            }
            Err(error) => {
                // With no space for the rename, the file is still a spare. The next attempt rewrites its header.
                self.spares.extend(spare.filter(|_| matches!(error, JournalError::DiskFull { .. })));
                Err(error)
            }
        }
    }
}

/// The zero-filled length of a file, counting only whole steps: a crash may have left a partial step.
pub(super) fn filled_bytes(header: &FileHeader, length: u64) -> u64 {
    if length >= header.file_bytes {
        header.file_bytes
    } else {
        length / header.zero_step_bytes * header.zero_step_bytes
    }
}

/// The amount by which a file grows. Larger pieces delay fewer batches, but each for longer.
const PREFILL_PIECE_BYTES: u64 = 128 << 10;
/// From this size on, at least every other batch extends the file, so it has metadata to sync anyway.
const LARGE_BATCH_BYTES: u64 = PREFILL_PIECE_BYTES / 2;
/// A batch that ends an idle period may wait for one piece of this size.
const PREPARE_PIECE_BYTES: u64 = 1 << 20;
/// How far ahead of its batches a large file is prepared.
const PREPARED_BYTES_MAX: u64 = 64 << 20;
