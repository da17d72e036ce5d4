//! Spare files for the next rollover: released journal files that are kept for reuse.
//!
//! Spares are named `spare-NNNN`, from 1, and have exactly the maximum journal file size. They hold no live data; an invalid
//! one is removed at the next startup. A spare becomes a journal file in this order: write the header with the new generation
//! over block 0 and sync it; rename the file; sync the directory; only then append a batch. A recycled file thus has a valid
//! header from the moment it has a journal name, and an earlier crash leaves a spare. (If the rename came first, the last
//! journal file could carry an older number and generation, and recovery would have to distinguish it from a misplaced file.)

use std::path::{Path, PathBuf};

use mortarmq_types::Mutant;

use super::layout::{BLOCK_BYTES, FileHeader, Parsed};
use super::name::file_path;
use super::roll::{JournalFile, filled_bytes};
use super::{Journal, JournalError, JournalOptions};
use crate::disk::Disk;

/// A file that is ready for the next rollover.
pub(super) struct Spare {
    pub(super) path: PathBuf,
    /// The newest generation of any of its sectors; 0 if it was never used.
    pub(super) generation: u64,
}

impl Journal {
    /// Frees disk space by removing spares until `keep` are left.
    ///
    /// # Durability
    /// None is needed: a spare that reappears after a crash is still a spare.
    /// # Errors
    /// Disk errors, which poison the journal (failure rule 2).
    pub fn drop_spares(&mut self, keep: usize) -> Result<(), JournalError> {
        self.poison_on_failure(|journal| {
            while journal.spares.len() > keep
                && let Some(spare) = journal.spares.pop()
            {
                journal.disk.remove(&spare.path).map_err(JournalError::io("remove", &spare.path))?;
            }
            Ok(())
        })
    }

    /// An unused path for another spare, or `None` if there are enough spares.
    pub(super) fn free_spare_path(&self) -> Option<PathBuf> {
        let taken = |path: &PathBuf| self.spares.iter().any(|spare| spare.path == *path);
        (1..=self.options.spare_files).map(|slot| spare_path(&self.dir, slot)).find(|path| !taken(path))
    }
}

impl JournalFile {
    /// Turns a spare into a journal file, in the order that the module docs describe.
    ///
    /// # Durability
    /// The header, the file's length and its name.
    pub(super) fn recycle(
        disk: &dyn Disk,
        dir: &Path,
        header: &FileHeader,
        spare: &Spare,
    ) -> Result<Self, JournalError> {
        let file = disk.open(&spare.path).map_err(JournalError::io("open", &spare.path))?;
        let length = file.len().map_err(JournalError::io("read", &spare.path))?;
        file.write_all_at(&header.encode(), 0).map_err(JournalError::io("write", &spare.path))?;
        file.sync_data().map_err(JournalError::io("sync", &spare.path))?;
        let path = file_path(dir, header.file);
        disk.rename(&spare.path, &path).map_err(JournalError::io_or_full("rename", &spare.path))?;
        if !Mutant::DirectoryNotSynced.is_on() {
            disk.sync_dir(dir).map_err(JournalError::io("sync", dir))?;
        }
        let mut recycled = Self::with_header(header, file, path);
        recycled.filled_bytes = filled_bytes(header, length);
        recycled.position = BLOCK_BYTES as u64;
        Ok(recycled)
    }
}

/// Finds the spares of a journal whose newest file has generation `present`. Removes any other file with a spare's name: it was
/// being recycled when the process exited, or has a different size.
pub(super) fn find_spares(
    disk: &dyn Disk,
    dir: &Path,
    options: &JournalOptions,
    present: u64,
) -> Result<Vec<Spare>, JournalError> {
    let mut spares = Vec::new();
    for name in disk.list(dir).map_err(JournalError::io("list", dir))? {
        if !name.starts_with(PREFIX) {
            continue;
        }
        let path = dir.join(&name);
        let in_use = (1..=options.spare_files).any(|slot| spare_path(dir, slot) == path);
        let generation = if in_use { usable_generation(disk, &path, options, present)? } else { None };
        match generation {
            Some(generation) => spares.push(Spare { path, generation }),
            None => disk.remove(&path).map_err(JournalError::io("remove", &path))?,
        }
    }
    Ok(spares)
}

/// Returns the newest generation in a spare, or `None` if it is unusable. A spare newer than the journal's newest file was about
/// to become the next file, or came from elsewhere. Its contents could be mistaken for future batches.
fn usable_generation(
    disk: &dyn Disk,
    path: &Path,
    options: &JournalOptions,
    present: u64,
) -> Result<Option<u64>, JournalError> {
    let file = disk.open(path).map_err(JournalError::io("open", path))?;
    if file.len().map_err(JournalError::io("read", path))? != options.file_bytes {
        return Ok(None);
    }
    let mut block = vec![0; BLOCK_BYTES];
    file.read_exact_at(&mut block, 0).map_err(JournalError::unreadable(path, 0))?;
    if block.iter().all(|byte| *byte == 0) {
        return Ok(Some(NEVER_USED));
    }
    Ok(match FileHeader::parse(&block) {
        Parsed::Good(header) if header.shard == options.shard.get() && header.generation <= present => {
            Some(header.generation)
        }
        Parsed::Good(_) | Parsed::UnknownVersion(_) | Parsed::Damaged => None,
    })
}

fn spare_path(dir: &Path, slot: u32) -> PathBuf {
    dir.join(format!("{PREFIX}{slot:04}"))
}

const PREFIX: &str = "spare-";
/// Generations begin with 1.
const NEVER_USED: u64 = 0;
