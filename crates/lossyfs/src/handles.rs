//! The table of open file and directory handles.

use std::collections::BTreeMap;
use std::ffi::OsString;

use fuser::Errno;

/// Open files and directories by handle number. Numbers are never reused, so a handle from before a power loss is
/// recognized as stale.
#[derive(Default)]
pub(crate) struct Handles {
    open: BTreeMap<u64, Handle>,
    last: u64,
}

/// An open file or directory.
pub(crate) struct Handle {
    pub(crate) inode: u64,
    /// The directory's entries when the listing began, so that a reader that deletes as it goes misses none.
    pub(crate) entries: Vec<Entry>,
}

/// A directory entry.
pub(crate) struct Entry {
    /// The inode that the name links to.
    pub(crate) inode: u64,
    /// Whether the inode is a directory.
    pub(crate) is_directory: bool,
    pub(crate) name: OsString,
}

impl Handles {
    /// Allocates a handle for an inode.
    pub(crate) fn open(&mut self, inode: u64) -> u64 {
        self.last += 1;
        self.open.insert(self.last, Handle { inode, entries: Vec::new() });
        self.last
    }

    /// Looks up a handle by number; `ESTALE` after a power loss.
    pub(crate) fn find(&mut self, number: u64) -> Result<&mut Handle, Errno> {
        self.open.get_mut(&number).ok_or(Errno::ESTALE)
    }

    /// Removes and returns a handle.
    pub(crate) fn close(&mut self, number: u64) -> Option<Handle> {
        self.open.remove(&number)
    }

    /// Makes every handle stale.
    pub(crate) fn close_all(&mut self) {
        self.open.clear();
    }
}
