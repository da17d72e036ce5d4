//! Rewrites data left by an earlier process. After a failed fsync the kernel marks the pages clean: they read back correctly and
//! the next sync returns `Ok`, but a power loss drops them. This cannot be detected afterwards, so the data is written again.
//!
//! # Source
//! Failure rule 2; Rebello et al., "Can Applications Recover from fsync Failures?" (USENIX ATC 2020).

use std::path::Path;

use mortarmq_types::Mutant;

use super::{READ_BYTES, Staging, StagingError, failed, sync_failed, unstaged};
use crate::disk::is_full;
use crate::repairing::Repairing;

impl Staging {
    /// Whether all data that earlier processes wrote to a file is known to be synced.
    pub(super) fn was_synced(&self, path: &Path) -> Result<bool, StagingError> {
        if path.to_str().and_then(unstaged).is_some() {
            return Ok(false);
        }
        // Startup truncates every file to the length that its checkpoint synced, unless the node is rebuilding after corruption.
        Ok(!Repairing::is_begun(&*self.disk, &self.data_dir).map_err(failed("list", &self.data_dir))?)
    }

    /// Rewrites a file in place, unless this process wrote it. Returns `false` if the disk is full.
    pub(super) fn write_again(&mut self, path: &Path) -> Result<bool, StagingError> {
        if self.own.contains(path) || Mutant::FailedSyncTrusted.is_on() {
            return Ok(true);
        }
        let file = self.disk.open(path).map_err(failed("open", path))?;
        let bytes = file.len().map_err(failed("read", path))?;
        self.unsynced.add(&*self.disk, path, &file, bytes).map_err(sync_failed)?;

        let mut buffer = Vec::new();
        for offset in (0..bytes).step_by(READ_BYTES) {
            buffer.resize(READ_BYTES.min(usize::try_from(bytes - offset).unwrap_or(READ_BYTES)), 0);
            file.read_exact_at(&mut buffer, offset).map_err(failed("read", path))?;
            match file.write_all_at(&buffer, offset) {
                Err(error) if is_full(&error) => return Ok(false),
                written => written.map_err(failed("write", path))?,
            }
        }
        self.own.insert(path.to_path_buf());
        Ok(true)
    }
}
