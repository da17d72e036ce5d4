//! The queries that differ between operating systems, on Linux.

use std::io;
use std::path::Path;

use rustix::time::ClockId;

use super::file_system::{FileSystem, file_system_by_magic};

/// A clock that starts at boot, keeps counting during suspend and cannot be set.
///
/// # Source
/// clock_gettime(2).
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// The highest soft limit on open files if the hard limit is unlimited.
pub(crate) const OPEN_FILES_MAX: Option<u64> = None;

/// The UUID of the current boot.
///
/// # Source
/// random(4).
pub(crate) fn boot_uuid() -> io::Result<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
}

/// The file system that holds a directory.
///
/// # Source
/// statfs(2), `f_type`.
pub(crate) fn file_system(dir: &Path) -> io::Result<FileSystem> {
    // The field is signed on some platforms, so compare only its low 32 bits.
    Ok(file_system_by_magic(rustix::fs::statfs(dir)?.f_type as u32))
}
