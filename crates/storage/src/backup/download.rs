//! Writes or updates a backup from the pieces that the caller fetches.
//!
//! [`Staging`] decides what is missing, validates it and resumes an interrupted run. A file that has grown since the last backup
//! is staged from its previous copy as far as that reaches, so only its new bytes are fetched.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{BackupError, Manifest, PIECE_BYTES, failed, require_backup_or_empty};
use crate::checkpoint::CheckpointFiles;
use crate::disk::Disk;
use crate::segment::{TOPICS_DIR, remove_unlisted};
use crate::staging::{Staging, StagingStep, remove_older_checkpoints, sweep};

/// A backup that is being written. The caller holds the directory's lock.
pub struct Download {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    manifest: Manifest,
    staging: Staging,
    step: StagingStep,
    /// The file that was last written to.
    file: String,
    /// Files that failed their checksum once, and are now fetched whole.
    suspects: BTreeSet<String>,
    fetched_bytes: u64,
}

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownloadStep {
    /// Fetch these bytes, and pass them to [`Download::write`].
    Fetch {
        /// The path in the leader's data directory.
        file: String,
        /// The first byte.
        offset: u64,
        /// At most [`PIECE_BYTES`].
        bytes: u32,
    },
    /// A bounded amount of local work was done. Ask again.
    Working,
    /// Call [`Download::finish`].
    Complete,
}

/// The size of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DownloadTotals {
    /// Its files, with the checkpoint.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Download {
    /// Starts to make `dir` the backup that `manifest` describes.
    ///
    /// # Errors
    /// If the directory holds anything but a backup of the same cluster, or on a disk error.
    pub fn begin(disk: Arc<dyn Disk>, dir: &Path, manifest: Manifest) -> Result<Self, BackupError> {
        require_backup_or_empty(&*disk, dir)?;
        if Manifest::read(&*disk, dir)?.is_some_and(|found| found.cluster_id != manifest.cluster_id) {
            return Err(BackupError::OtherCluster { dir: dir.to_path_buf() });
        }
        let topics = dir.join(TOPICS_DIR);
        disk.create_dir_all(&topics).map_err(failed("create", &topics))?;
        let mut staging = Staging::new(Arc::clone(&disk), dir);
        let step = staging.begin(manifest.log_index, manifest.checkpoint_bytes)?;
        let (dir, file, suspects) = (dir.to_path_buf(), String::new(), BTreeSet::new());
        Ok(Self { disk, dir, manifest, staging, step, file, suspects, fetched_bytes: 0 })
    }

    /// Returns the next step.
    ///
    /// # Errors
    /// If the disk fails or is full, or the leader's data is damaged or has another history.
    pub fn next_step(&mut self) -> Result<DownloadStep, BackupError> {
        self.step = match self.step.clone() {
            StagingStep::Wants { file, from, to } => {
                let bytes = u32::try_from(to - from).unwrap_or(PIECE_BYTES).min(PIECE_BYTES);
                self.file.clone_from(&file);
                match self.read_previous(from, bytes) {
                    Some(data) => self.staging.write(from, &data)?,
                    None => return Ok(DownloadStep::Fetch { file, offset: from, bytes }),
                }
            }
            StagingStep::Checking => self.staging.check()?,
            // The local part may have been the damaged one.
            StagingStep::Lost if self.suspects.insert(self.file.clone()) => {
                self.staging.begin(self.manifest.log_index, self.manifest.checkpoint_bytes)?
            }
            StagingStep::Lost => return Err(BackupError::DamagedAtSource { file: self.file.clone() }),
            StagingStep::Diverged => return Err(BackupError::OtherCluster { dir: self.dir.clone() }),
            StagingStep::NoRoom => return Err(BackupError::NoRoom { dir: self.dir.clone() }),
            StagingStep::Whole { .. } => return Ok(DownloadStep::Complete),
        };
        Ok(DownloadStep::Working)
    }

    /// Stores the bytes that [`DownloadStep::Fetch`] asked for.
    ///
    /// # Errors
    /// Disk errors.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), BackupError> {
        self.fetched_bytes += data.len() as u64;
        self.step = self.staging.write(offset, data)?;
        Ok(())
    }

    /// The bytes that were passed to [`Download::write`].
    #[must_use]
    pub const fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes
    }

    /// Makes the downloaded files the backup, and then removes those that only the previous one needed.
    ///
    /// # Durability
    /// The whole backup.
    /// # Errors
    /// Disk errors. The previous backup, if any, is still valid unless the manifest was replaced.
    pub fn finish(mut self) -> Result<DownloadTotals, BackupError> {
        let (disk, dir) = (&*self.disk, &self.dir);
        let loaded = self.staging.put_beside()?.ok_or_else(|| BackupError::Damaged {
            path: dir.clone(),
            what: "a file was removed while the backup was written".to_owned(),
        })?;
        self.manifest.write(disk, dir)?;
        if let Some(parent) = dir.parent() {
            disk.sync_dir(parent).map_err(failed("sync", parent))?;
        }
        remove_older_checkpoints(disk, dir, self.manifest.log_index)?;
        remove_other_files(disk, dir, &loaded.files)?;
        sweep(disk, dir)?;
        let list = loaded.files.list();
        let bytes = loaded.bytes + list.iter().map(|file| file.bytes).sum::<u64>();
        Ok(DownloadTotals { files: list.len() as u64 + 1, bytes })
    }

    /// Reads a piece of the current file from the previous backup; `None` if that has nothing at the offset.
    fn read_previous(&self, offset: u64, bytes: u32) -> Option<Vec<u8>> {
        if bytes == 0 {
            return Some(Vec::new());
        }
        let file = self.disk.open_to_read(&self.dir.join(&self.file)).ok();
        let file = file.filter(|_| !self.suspects.contains(&self.file))?;
        let left = file.len().ok()?.checked_sub(offset).filter(|left| *left > 0)?;
        let mut data = vec![0; left.min(u64::from(bytes)) as usize];
        file.read_exact_at(&mut data, offset).ok().map(|()| data)
    }
}

fn remove_other_files(disk: &dyn Disk, dir: &Path, files: &CheckpointFiles) -> Result<(), BackupError> {
    let listed: BTreeSet<PathBuf> = files.list().iter().map(|file| dir.join(&file.path)).collect();
    let removed = remove_unlisted(disk, &dir.join(TOPICS_DIR), &|path| listed.contains(path));
    removed.map(drop).map_err(|error| BackupError::Checkpoint(error.into()))
}
