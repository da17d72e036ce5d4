//! The disk abstraction: the minimal file system interface that the rest of the crate uses.
//!
//! [`RealDisk`] uses the operating system. [`MemoryDisk`] keeps everything in memory, numbers its operations and can lose
//! power at any of them. One contract suite (`disk/tests.rs`) runs against both.
//!
//! After a power loss, a caller may rely only on file contents covered by a successful [`DiskFile::sync_data`], and on
//! names covered by a successful [`Disk::sync_dir`] of their directory. A 512-byte sector is written atomically; everything
//! else may be old, new or a mixture.
//!
//! A sync covers a write only if the file stayed open in between. Linux keeps a writeback error in the cached inode, which it
//! may evict once the last descriptor is closed. A writer must keep the file open, or read the bytes back after the sync.

mod contents;
mod freeing;
mod lock;
mod memory;
mod parallel;
#[cfg_attr(target_os = "linux", path = "platform/linux.rs")]
#[cfg_attr(target_os = "macos", path = "platform/macos.rs")]
mod platform;
mod read_only;
mod real;
mod unsynced;
mod window;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use lock::{DirectoryLock, LockError};
pub use memory::{MemoryDisk, PowerLossOutcomes};
pub(crate) use read_only::{ReadOnly, refused};
pub use real::{RealDisk, make_private};
pub(crate) use unsynced::UnsyncedFiles;
pub(crate) use window::Window;

/// The unit that a device writes atomically, in bytes.
pub const SECTOR_BYTES: usize = 512;

/// The most bytes that a background writer should leave to one sync.
///
/// A sync flushes the device's whole write cache, so a journal batch waits for all bytes that other writers have sent before it.
///
/// # Source
/// docs/internals/storage.md.
pub(crate) const SYNC_STEP_BYTES: usize = 256 << 10;

/// The most zeros written in one call, in bytes.
///
/// The page cache may keep the data of one write as a single folio, and ext4 walks all blocks of a folio whenever one of them
/// is written or synced. With zeros written in 4 MiB chunks, each small journal batch cost a third more CPU time. Chunks much
/// smaller than this make large batches more expensive.
const ZERO_PIECE_BYTES: usize = 256 << 10;

/// The minimal file system interface that the broker needs.
///
/// # Durability
/// No method but [`Disk::sync_dir`] makes a name durable: creating, renaming and removing may all be undone by a power
/// loss until the directory that holds the name is synced (failure rule 5).
pub trait Disk: Send + Sync {
    /// Creates a directory and any missing parents. Succeeds if it already exists.
    ///
    /// # Errors
    /// Any file system error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable as they are now.
    ///
    /// # Errors
    /// Any file system error. After an error, the state of the names is unknown (failure rule 2).
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Syncs the contents of files and the names in directories, in any order and possibly in parallel.
    ///
    /// # Errors
    /// Any file system error, with its path. As after [`DiskFile::sync_data`], never retry.
    fn sync_all(&self, files: &[PathBuf], dirs: &[PathBuf]) -> Result<(), (PathBuf, io::Error)> {
        for path in files {
            self.open(path).and_then(|file| file.sync_data()).map_err(|error| (path.clone(), error))?;
        }
        dirs.iter().try_for_each(|dir| self.sync_dir(dir).map_err(|error| (dir.clone(), error)))
    }

    /// Syncs open files, in any order and possibly in parallel.
    ///
    /// # Errors
    /// As [`Disk::sync_all`].
    fn sync_open(&self, files: &BTreeMap<PathBuf, Arc<dyn DiskFile>>) -> Result<(), (PathBuf, io::Error)> {
        files.iter().try_for_each(|(path, file)| file.sync_data().map_err(|error| (path.clone(), error)))
    }

    /// The names of the files and directories in a directory, sorted.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist; `InvalidData` for a name that is not UTF-8.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates an empty file, open for reading and writing.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken, `NotFound` if the directory does not exist.
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file read-only. Writes fail if the implementation enforces this.
    ///
    /// # Errors
    /// As [`Disk::open`].
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    /// Unlinks a file. Open handles remain usable.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    ///
    /// # Errors
    /// `DirectoryNotEmpty` if it is not empty, `NotFound` if it does not exist.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Atomically renames a file or directory within its directory. A file replaces any other with the new name.
    ///
    /// # Errors
    /// `InvalidInput` if the directories differ: then no single `sync_dir` could make it durable.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Whether a file or directory exists at this path.
    ///
    /// # Errors
    /// Any file system error.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The free space, in bytes, of the file system that holds a directory.
    /// # Errors
    /// Any file system error.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// How likely written bytes are to be read soon, which decides how much it is worth to cache them.
#[derive(Clone, Copy, Debug)]
pub enum Reread {
    /// Consumers may read them.
    Likely,
    /// Only a recovery reads them.
    Unlikely,
}

/// An open file. Reads and writes are positional, so many threads can share one handle.
pub trait DiskFile: Send + Sync {
    /// Fills `buffer` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`, growing the file if needed; a gap before it reads as zero.
    ///
    /// # Durability
    /// None until [`DiskFile::sync_data`].
    /// # Errors
    /// Any file system error. Any part of the bytes may have been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Like [`DiskFile::write_all_at`], but the bytes go to the device early, so that a later sync has less to do. They may
    /// bypass the page cache.
    ///
    /// # Durability
    /// None until [`DiskFile::sync_data`]: the device has a cache too.
    /// # Errors
    /// As [`DiskFile::write_all_at`].
    fn write_bulk_at(&self, bytes: &[u8], offset: u64, _reread: Reread) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    /// Writes zeros over a range, front to back, in chunks that are cheap to overwrite.
    ///
    /// # Durability
    /// None until [`DiskFile::sync_data`].
    /// # Errors
    /// As [`DiskFile::write_all_at`].
    fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        static ZEROS: [u8; ZERO_PIECE_BYTES] = [0; ZERO_PIECE_BYTES];
        for offset in range.clone().step_by(ZERO_PIECE_BYTES) {
            let bytes = (range.end - offset).min(ZERO_PIECE_BYTES as u64);
            self.write_bulk_at(&ZEROS[..bytes as usize], offset, Reread::Unlikely)?;
        }
        Ok(())
    }

    /// Makes all bytes written so far, and the length, durable.
    ///
    /// # Errors
    /// Any file system error. After an error the bytes may be lost even though they still read back, and a second sync may return
    /// `Ok` without writing them: never retry (failure rule 2).
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates or extends the file. New bytes read as zero.
    ///
    /// # Errors
    /// Any file system error.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Extends the file to at least `bytes` bytes and allocates space for all of it. New bytes read as zero.
    /// # Errors
    /// `StorageFull` if there is not enough space, in which case the file may have partly grown. Any other file system error.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// The file's length, in bytes.
    /// # Errors
    /// Any file system error.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    ///
    /// # Errors
    /// As [`DiskFile::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Creates a directory in the data directory, and makes the names of both durable.
///
/// # Durability
/// Syncs the names of `dir`, its parent, and every directory created on the way. The first two are synced even if they already
/// existed: an earlier process may have crashed between creating and syncing them.
/// # Errors
/// Any file system error.
/// # Source
/// Failure rule 5.
pub fn create_dir_durable(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    const ALWAYS_SYNCED: usize = 2;
    let holders: Vec<(&Path, bool)> = dir
        .ancestors()
        .zip(dir.ancestors().skip(1))
        .map(|(child, holder)| disk.exists(child).map(|there| (holder, there)))
        .collect::<io::Result<_>>()?;
    disk.create_dir_all(dir)?;
    for (depth, (holder, was_there)) in holders.into_iter().enumerate() {
        if depth < ALWAYS_SYNCED || !was_there {
            disk.sync_dir(holder)?;
        }
    }
    Ok(())
}

/// Whether the error means that the disk is full or the quota is exceeded. That is not a failed write (failure rule 8).
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests;
