//! The queries that differ between operating systems, on macOS.

use std::io;
use std::path::Path;
use std::process::Command;

use rustix::time::ClockId;

use super::file_system::{FileSystem, known_file_system};

/// A clock that starts at boot, keeps counting during sleep and cannot be set.
///
/// # Source
/// clock_gettime(3) on macOS.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// The highest soft limit on open files if the hard limit is unlimited.
///
/// # Source
/// setrlimit(2) on macOS: `OPEN_MAX`.
pub(crate) const OPEN_FILES_MAX: Option<u64> = Some(10_240);

/// The UUID of the current boot. The program stands in for sysctl(3), which has no safe binding among our dependencies.
pub(crate) fn boot_uuid() -> io::Result<String> {
    let output = Command::new("/usr/sbin/sysctl").args(["-n", "kern.bootsessionuuid"]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The file system that holds a directory.
///
/// # Source
/// statfs(2) on macOS, `f_fstypename`.
pub(crate) fn file_system(dir: &Path) -> io::Result<FileSystem> {
    let name = rustix::fs::statfs(dir)?.f_fstypename;
    let name: String = name.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte as u8)).collect();
    Ok(known_file_system(match name.as_str() {
        "smbfs" => "smb",
        "macfuse" => "fuse",
        other => other,
    }))
}
