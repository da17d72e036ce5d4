//! The file operations that differ between operating systems, on macOS.

use std::fs::File;
use std::io;
use std::ops::Range;

pub(super) use sync_all as sync_data;

/// Makes a file or directory durable. There is no fallback for a file system without `F_FULLFSYNC`, because it cannot keep P1.
///
/// # Source
/// fsync(2) on macOS: `fsync` leaves the data in the drive's cache, and only `F_FULLFSYNC` flushes that.
pub(super) fn sync_all(file: &File) -> io::Result<()> {
    Ok(rustix::io::retry_on_intr(|| rustix::fs::fcntl_fullfsync(file))?)
}

/// Always returns `false`, so that the caller writes zeros. `F_PREALLOCATE` cannot allocate a given range.
pub(super) fn allocate(_: &File, _: Range<u64>) -> io::Result<bool> {
    Ok(false)
}

/// Always returns `None`. `F_NOCACHE` would also apply to the readers of the file.
pub(super) fn open_direct(_: &File) -> Option<File> {
    None
}

/// Always returns `false`.
pub(super) fn write_direct_at(_: &File, _: &[u8], _: u64) -> io::Result<bool> {
    Ok(false)
}

/// Does nothing: the next sync writes the range.
pub(super) fn start_writeback(_file: &File, _range: Range<u64>) {}
