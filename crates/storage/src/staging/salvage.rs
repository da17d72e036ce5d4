//! Accepts a file that is damaged at its source. Only a backup does this: a follower waits for an intact copy.

use super::{Staging, StagingError, StagingStep, Wanted, failed, read_whole, sync_failed};
use crate::backup::read_with_gaps;
use crate::segment::{DamagedFile, Salvage};

impl Staging {
    /// Merges a fetched file that fails its checksum with the local copy that it will replace, and goes on to the next file.
    /// Adds it to `damaged`, unless the two copies together are complete.
    pub(crate) fn salvage(
        &mut self,
        wanted: &Wanted,
        damaged: &mut Vec<DamagedFile>,
    ) -> Result<StagingStep, StagingError> {
        let Wanted { file, handle, path, .. } = wanted;
        // Merging would hide the contradiction.
        if self.contradicts_local(file, path) {
            return Ok(StagingStep::Diverged);
        }

        let mut salvage = Salvage::new(file, read_whole(&**handle, path, file.bytes)?.into());
        let local_path = self.data_dir.join(&file.path);
        if let Some(local) = self.opened(&local_path)? {
            let bytes = local.len().map_err(failed("read", &local_path))?;
            salvage.merge(&read_with_gaps(&*local, bytes.min(file.bytes)));
        }

        self.unsynced.add(&*self.disk, path, handle, file.bytes).map_err(sync_failed)?;
        handle.write_all_at(&salvage.contents, 0).map_err(failed("write", path))?;
        if !salvage.is_intact() {
            damaged.push(salvage.report());
        }
        self.accept(wanted)
    }
}
