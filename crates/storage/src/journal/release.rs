//! Releases journal files that a checkpoint covers.

use super::spare::Spare;
use super::{Journal, JournalBatch, JournalError, OlderFile};
use crate::disk::is_full;

/// The files that [`Journal::release`] freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Released {
    /// The number of files.
    pub files: u64,
    /// Their total size, including files kept as spares.
    pub bytes: u64,
}

impl Journal {
    /// Frees the oldest files that hold no entry above `log_index`, as long as `keep_bytes` of newer files remain. The
    /// file with the newest batch always stays. The caller must hold a durable checkpoint at `log_index` or above, or pass 0.
    ///
    /// # Durability
    /// Each removal is durable before the next one starts, so a crash leaves no gap.
    /// # Errors
    /// Disk errors, which poison the journal (failure rule 2).
    pub fn release(&mut self, log_index: u64, keep_bytes: u64) -> Result<Released, JournalError> {
        self.poison_on_failure(|journal| {
            let mut released = Released::default();
            while let Some(file) = journal.releasable(log_index, keep_bytes) {
                released.files += 1;
                released.bytes += file.bytes;
                journal.free(&file)?;
            }
            Ok(released)
        })
    }

    /// Starts a new file, and has all earlier ones removed instead of recycled, so that no spare keeps the bytes of deleted messages.
    /// The next call of [`Self::release`] that covers a file removes it.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn discard_files(&mut self) -> Result<(), JournalError> {
        self.discard_through = self.file.number;
        self.drop_spares(0)?;

        // The file with the newest batch must stay (invariant 5), so the new one gets a batch that changes nothing.
        let Some(clock) = self.last_clock else { return Ok(()) };
        self.poison_on_failure(|journal| journal.roll_over(0))?;
        self.append(&JournalBatch { hard_state: self.hard_state, clock, ..JournalBatch::default() })
    }

    /// Removes the oldest file from the list if it can be released.
    fn releasable(&mut self, log_index: u64, keep_bytes: u64) -> Option<OlderFile> {
        let oldest = self.older.front()?;
        let newer = || self.older.iter().skip(1);
        let newest_batch_stays = self.file.holds_batches() || newer().any(|file| file.holds_batches);
        let left_bytes = self.bytes() - oldest.bytes;
        // Without a checkpoint, recovery takes a missing first file for lost data, even if it held no entry.
        let is_covered = log_index > 0 && oldest.newest_index <= log_index;
        let may_go = is_covered && left_bytes >= keep_bytes && newest_batch_stays;
        if may_go { self.older.pop_front() } else { None }
    }

    /// Recycles a file as a spare, or removes it if there are enough spares, it has a different size, or it is discarded.
    fn free(&mut self, file: &OlderFile) -> Result<(), JournalError> {
        let is_reusable = file.bytes == self.options.file_bytes && file.number > self.discard_through;
        let renamed = match self.free_spare_path().filter(|_| is_reusable) {
            Some(path) => match self.disk.rename(&file.path, &path) {
                Ok(()) => Some(Spare { path, generation: file.generation }),
                // There is no space even for the new name, so remove the file instead.
                Err(error) if is_full(&error) => None,
                Err(error) => return Err(JournalError::io("rename", &file.path)(error)),
            },
            None => None,
        };
        match renamed {
            Some(spare) => self.spares.push(spare),
            None => self.disk.remove(&file.path).map_err(JournalError::io("remove", &file.path))?,
        }
        self.disk.sync_dir(&self.dir).map_err(JournalError::io("sync", &self.dir))
    }
}
