//! Memory and disk usage of this process, for metrics. Values that the system cannot provide are omitted.

use std::path::Path;
use std::time::Duration;

/// Free bytes on the device that holds a directory; `None` if unknown.
#[must_use]
pub fn free_bytes(dir: &Path) -> Option<u64> {
    space(dir).map(|space| space.free_bytes)
}

/// The space of a device.
pub(crate) struct Space {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// The space of the device that holds a directory; `None` if unknown.
pub(crate) fn space(dir: &Path) -> Option<Space> {
    let found = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.checked_mul(found.f_frsize);
    Some(Space { free_bytes: bytes(found.f_bavail)?, total_bytes: bytes(found.f_blocks)? })
}

/// The total size of a directory's files, excluding subdirectories.
pub(crate) fn dir_bytes(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    entries
        .filter_map(|entry| entry.ok()?.metadata().ok())
        .filter(std::fs::Metadata::is_file)
        .map(|file| file.len())
        .sum()
}

/// The wall-clock age of a directory's most recently modified file; `None` if it has no files.
pub(crate) fn newest_age(dir: &Path) -> Option<Duration> {
    let entries = std::fs::read_dir(dir).ok()?;
    let written = entries.filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok());
    // If the clock went backward, the age is 0.
    Some(written.max()?.elapsed().unwrap_or_default())
}

/// Resident bytes of this process; known only on Linux.
///
/// # Source
/// proc(5): `VmRSS` of `/proc/self/status`, in units of 1024 bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::{dir_bytes, free_bytes, newest_age, resident_bytes};

    #[test]
    fn host_metrics_are_available() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        std::fs::write(dir.path().join("a"), [0; 100]).expect("a file");
        std::fs::create_dir(dir.path().join("b")).expect("a folder");
        assert_eq!(dir_bytes(dir.path()), 100);
        assert!(newest_age(dir.path()).is_some_and(|age| age.as_secs() < 3600));
        assert_eq!(newest_age(&dir.path().join("b")), None);
        assert!(free_bytes(dir.path()).is_some());
        assert_eq!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20), cfg!(target_os = "linux"));
    }
}
