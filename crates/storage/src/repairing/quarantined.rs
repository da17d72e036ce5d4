//! Shows a rebuilding node's directory as it was before the quarantine, for a restore after its peers are lost.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{SUFFIX, dirs};
use crate::disk::{Disk, DiskFile, refused};

/// A read-only view in which the journal and the checkpoints consist of their quarantined files, under the original names.
pub struct Quarantined<'a> {
    pub disk: &'a dyn Disk,
    pub data_dir: &'a Path,
}

impl Quarantined<'_> {
    fn covers(&self, dir: &Path) -> bool {
        dirs(self.data_dir).iter().any(|covered| covered == dir)
    }

    fn actual(&self, path: &Path) -> PathBuf {
        let mut actual = path.to_path_buf();
        if path.parent().is_some_and(|dir| self.covers(dir)) {
            actual.as_mut_os_string().push(SUFFIX);
        }
        actual
    }
}

impl Disk for Quarantined<'_> {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = self.disk.list(dir)?;
        if !self.covers(dir) {
            return Ok(names);
        }
        Ok(names.iter().filter_map(|name| name.strip_suffix(SUFFIX)).map(str::to_owned).collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_to_read(&self.actual(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(&self.actual(path))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }

    fn create_new(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        refused()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        refused()
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        refused()
    }
}
