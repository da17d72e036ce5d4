//! Keeps the files of a bulk copy open until they are synced, so that no writeback error is forgotten (failure rule 2).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, DiskFile};

/// A bounded set of written files, which are synced together.
#[derive(Default)]
pub(crate) struct UnsyncedFiles {
    files: BTreeMap<PathBuf, Arc<dyn DiskFile>>,
    bytes: u64,
}

impl UnsyncedFiles {
    /// Adds a file to which `bytes` are about to be written. A full set is synced first.
    pub(crate) fn add(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        file: &Arc<dyn DiskFile>,
        bytes: u64,
    ) -> Result<(), (PathBuf, io::Error)> {
        if self.files.len() >= FILES_MAX || self.bytes >= BYTES_MAX {
            self.sync(disk)?;
        }

        self.files.insert(path.to_path_buf(), Arc::clone(file));
        self.bytes += bytes;
        Ok(())
    }

    /// Syncs and closes the files.
    pub(crate) fn sync(&mut self, disk: &dyn Disk) -> Result<(), (PathBuf, io::Error)> {
        disk.sync_open(&std::mem::take(self).files)
    }
}

/// A node reserves these descriptors.
const FILES_MAX: usize = 32;
/// Keeps each sync short, because the leader ends a transfer that pauses for too long.
const BYTES_MAX: u64 = 32 << 20;
