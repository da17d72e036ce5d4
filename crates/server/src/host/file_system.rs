//! Detects a directory's file system type and classifies its durability.

use std::io;
use std::path::Path;

/// A file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSystem {
    /// Its name as in `/proc/filesystems`, or its magic number if it is unrecognized.
    pub name: String,
    /// How it stores data.
    pub backing: Backing,
}

/// How a file system stores data, which determines its durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backing {
    /// On a local disk.
    Disk,
    /// In memory, so a power loss destroys it.
    Memory,
    /// On another machine, which determines how fsync, locks and full disks behave.
    Network,
    /// In a container layer, which is deleted with the container.
    ContainerLayer,
    /// On a copy-on-write disk. Every write allocates new blocks, so preallocation reserves no space.
    CopyOnWrite,
    /// Through a user-space program (FUSE), whose fsync behavior is unknown.
    Fuse,
}

impl FileSystem {
    /// The name, and the risk of keeping a data directory there if there is one.
    #[must_use]
    pub fn describe(&self) -> String {
        let risk = match self.backing {
            Backing::Disk => return self.name.clone(),
            Backing::Memory => "data is held in memory and lost on reboot",
            Backing::Network => "network file system; its fsync and locking guarantees cannot be verified",
            Backing::ContainerLayer => "container layer; the data is deleted with the container",
            Backing::CopyOnWrite => {
                "copy-on-write, so the disk reserve does not guarantee free space; monitor the pool"
            }
            Backing::Fuse => "user-space file system; its fsync guarantees cannot be verified",
        };
        format!("{}: {risk}", self.name)
    }
}

/// Logs a warning if the file system of the data directory may lose confirmed messages.
pub(crate) fn warn_unless_durable(data_dir: &Path) {
    if let Ok(found) = file_system(data_dir)
        && !matches!(found.backing, Backing::Disk | Backing::CopyOnWrite)
    {
        tracing::warn!(
            "data_dir is on {}; use a local ext4 or xfs volume to keep confirmed messages",
            found.describe()
        );
    }
}

/// Detects the file system that holds a directory.
///
/// # Errors
/// An I/O error, for example if the directory does not exist.
pub fn file_system(dir: &Path) -> io::Result<FileSystem> {
    super::platform::file_system(dir)
}

/// Classifies a file system by its number in linux/magic.h.
#[cfg(target_os = "linux")]
pub(super) fn file_system_by_magic(magic: u32) -> FileSystem {
    match KNOWN.iter().find(|(number, ..)| *number == magic) {
        Some((_, name, backing)) => FileSystem { name: (*name).to_owned(), backing: *backing },
        None => FileSystem { name: format!("{magic:#x}"), backing: Backing::Disk },
    }
}

/// Classifies a file system by its name, as reported by a remote broker.
#[must_use]
pub fn known_file_system(name: &str) -> FileSystem {
    let known = KNOWN.iter().find(|(_, known, _)| *known == name);
    FileSystem { name: name.to_owned(), backing: known.map_or(Backing::Disk, |(_, _, backing)| *backing) }
}

const KNOWN: &[(u32, &str, Backing)] = &[
    (0x0000_ef53, "ext4", Backing::Disk),
    (0x5846_5342, "xfs", Backing::Disk),
    (0xf2f5_2010, "f2fs", Backing::Disk),
    (0x3153_464a, "jfs", Backing::Disk),
    (0x0102_1994, "tmpfs", Backing::Memory),
    (0x8584_58f6, "ramfs", Backing::Memory),
    (0x0000_6969, "nfs", Backing::Network),
    (0x0000_517b, "smb", Backing::Network),
    (0xff53_4d42, "cifs", Backing::Network),
    (0xfe53_4d42, "smb2", Backing::Network),
    (0x00c3_6400, "ceph", Backing::Network),
    (0x0102_1997, "9p", Backing::Network),
    (0x5346_414f, "afs", Backing::Network),
    (0x0bd0_0bd0, "lustre", Backing::Network),
    (0x794c_7630, "overlay", Backing::ContainerLayer),
    (0x9123_683e, "btrfs", Backing::CopyOnWrite),
    (0x2fc1_2fc1, "zfs", Backing::CopyOnWrite),
    (0x4253_5041, "apfs", Backing::CopyOnWrite),
    (0x6573_5546, "fuse", Backing::Fuse),
];

#[cfg(test)]
mod tests {
    use super::{Backing, KNOWN, file_system, known_file_system};

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn memory_and_disk_are_distinguished() {
        let proc = std::fs::read_to_string("/proc/mounts").expect("a Linux machine");
        if proc.lines().any(|line| line.split(' ').nth(1) == Some("/dev/shm") && line.contains(" tmpfs ")) {
            let found = file_system("/dev/shm".as_ref()).expect("it is there");
            assert_eq!((found.name.as_str(), found.backing), ("tmpfs", Backing::Memory));
            assert_eq!(known_file_system("tmpfs"), found);
        }
        assert_eq!(file_system("/proc".as_ref()).expect("it is there").name, "0x9fa0");
        assert!(file_system("/no/such/folder".as_ref()).is_err());
    }

    #[test]
    fn magic_numbers_and_names_are_unique() {
        for (index, (number, name, _)) in KNOWN.iter().enumerate() {
            assert!(!KNOWN[..index].iter().any(|(other, twin, _)| other == number || twin == name), "{name}");
        }
    }
}
