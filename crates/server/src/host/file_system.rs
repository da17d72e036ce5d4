//! Detects a directory's file system type and classifies its durability.

use std::io;
use std::path::Path;

/// A file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSystem {
    /// Its name as in `/proc/filesystems`, or its magic number if it is unrecognized.
    pub name: String,
    /// How it stores data.
    pub keeps: Keeps,
}

/// How a file system stores data, which determines its durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeps {
    /// On a local disk.
    OnDisk,
    /// In memory, so a power loss destroys it.
    InMemory,
    /// On another machine, which determines how fsync, locks and full disks behave.
    OverNetwork,
    /// In a container layer, which is deleted with the container.
    InLayer,
    /// On a copy-on-write disk. Every write allocates new blocks, so preallocation reserves no space.
    CopiedOnWrite,
    /// Through a user-space program (FUSE), whose fsync behavior is unknown.
    ByProgram,
}

/// Detects the file system that holds a directory.
///
/// # Errors
/// An I/O error, for example if the directory does not exist.
pub fn file_system(folder: &Path) -> io::Result<FileSystem> {
    super::platform::file_system(folder)
}

/// Classifies a file system by its number in linux/magic.h.
#[cfg(target_os = "linux")]
pub(super) fn file_system_by_magic(magic: u32) -> FileSystem {
    match KNOWN.iter().find(|(number, ..)| *number == magic) {
        Some((_, name, keeps)) => FileSystem { name: (*name).to_owned(), keeps: *keeps },
        None => FileSystem { name: format!("{magic:#x}"), keeps: Keeps::OnDisk },
    }
}

/// Classifies a file system by its name, as reported by a remote broker.
#[must_use]
pub fn known_file_system(name: &str) -> FileSystem {
    let known = KNOWN.iter().find(|(_, known, _)| *known == name);
    FileSystem { name: name.to_owned(), keeps: known.map_or(Keeps::OnDisk, |(_, _, keeps)| *keeps) }
}

const KNOWN: &[(u32, &str, Keeps)] = &[
    (0x0000_ef53, "ext4", Keeps::OnDisk),
    (0x5846_5342, "xfs", Keeps::OnDisk),
    (0xf2f5_2010, "f2fs", Keeps::OnDisk),
    (0x3153_464a, "jfs", Keeps::OnDisk),
    (0x0102_1994, "tmpfs", Keeps::InMemory),
    (0x8584_58f6, "ramfs", Keeps::InMemory),
    (0x0000_6969, "nfs", Keeps::OverNetwork),
    (0x0000_517b, "smb", Keeps::OverNetwork),
    (0xff53_4d42, "cifs", Keeps::OverNetwork),
    (0xfe53_4d42, "smb2", Keeps::OverNetwork),
    (0x00c3_6400, "ceph", Keeps::OverNetwork),
    (0x0102_1997, "9p", Keeps::OverNetwork),
    (0x5346_414f, "afs", Keeps::OverNetwork),
    (0x0bd0_0bd0, "lustre", Keeps::OverNetwork),
    (0x794c_7630, "overlay", Keeps::InLayer),
    (0x9123_683e, "btrfs", Keeps::CopiedOnWrite),
    (0x2fc1_2fc1, "zfs", Keeps::CopiedOnWrite),
    (0x4253_5041, "apfs", Keeps::CopiedOnWrite),
    (0x6573_5546, "fuse", Keeps::ByProgram),
];

#[cfg(test)]
mod tests {
    use super::{KNOWN, Keeps, file_system, known_file_system};

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn memory_is_told_from_a_disk() {
        let proc = std::fs::read_to_string("/proc/mounts").expect("a Linux machine");
        if proc.lines().any(|line| line.split(' ').nth(1) == Some("/dev/shm") && line.contains(" tmpfs ")) {
            let found = file_system("/dev/shm".as_ref()).expect("it is there");
            assert_eq!((found.name.as_str(), found.keeps), ("tmpfs", Keeps::InMemory));
            assert_eq!(known_file_system("tmpfs"), found);
        }
        assert_eq!(file_system("/proc".as_ref()).expect("it is there").name, "0x9fa0");
        assert!(file_system("/no/such/folder".as_ref()).is_err());
    }

    #[test]
    fn no_number_and_no_name_stands_twice() {
        for (index, (number, name, _)) in KNOWN.iter().enumerate() {
            assert!(!KNOWN[..index].iter().any(|(other, twin, _)| other == number || twin == name), "{name}");
        }
    }
}
