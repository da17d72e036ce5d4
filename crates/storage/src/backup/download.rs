//! Writes or updates a backup from the pieces that the caller fetches.
//!
//! [`Staging`] decides what is missing, validates it and resumes an interrupted run. A file that has grown since the last backup
//! is staged from its previous copy as far as that reaches, so only its new bytes are fetched. A file that fails its checksum
//! is fetched whole, and salvaged if it fails again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::probe::Probe;
use super::{BackupError, DAMAGED_EXTENSION, Manifest, failed, require_backup_or_empty};
use crate::checkpoint::CheckpointFiles;
use crate::disk::Disk;
use crate::segment::{DamagedFile, TOPICS_DIR, remove_unlisted};
use crate::staging::{Appended, Staging, StagingStep, remove_older_checkpoints, sweep, sweep_matching};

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
    damaged: Vec<DamagedFile>,
    probe: Probe,
    fetched_bytes: u64,
}

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownloadStep {
    /// Fetch these bytes, and pass them to [`Download::write`] or call [`Download::handle_unreadable`].
    Fetch {
        /// The path in the leader's data directory.
        file: String,
        /// The first byte.
        offset: u64,
        /// At most [`super::PIECE_BYTES`].
        bytes: u32,
    },
    /// A bounded amount of local work was done. Ask again.
    Working,
    /// Call [`Download::finish`].
    Complete,
}

/// The contents of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DownloadTotals {
    /// Its files, with the checkpoint.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The files of which only a part could be saved.
    pub damaged: Vec<DamagedFile>,
    /// The state, which has the names of their topics.
    pub snapshot: Bytes,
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
        Ok(Self {
            disk,
            dir,
            manifest,
            staging,
            step,
            file,
            suspects,
            damaged: Vec::new(),
            probe: Probe::default(),
            fetched_bytes: 0,
        })
    }

    /// Returns the next step.
    ///
    /// # Errors
    /// If the disk fails or is full, or the leader's checkpoint is damaged or has another history.
    pub fn next_step(&mut self) -> Result<DownloadStep, BackupError> {
        self.step = match self.step.clone() {
            StagingStep::Wants { file, from, to } => {
                if self.file != file {
                    self.file.clone_from(&file);
                    self.probe = Probe::default();
                }

                let bytes = self.probe.next_bytes(to - from);
                match self.read_previous(from, bytes) {
                    Some(data) => self.append(from, &data)?,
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
        self.probe.handle_success();
        self.step = self.append(offset, data)?;
        Ok(())
    }

    /// Reports that the leader cannot read all the bytes that [`DownloadStep::Fetch`] asked for.
    ///
    /// # Errors
    /// Disk errors.
    pub fn handle_unreadable(&mut self) -> Result<(), BackupError> {
        if let StagingStep::Wants { from, to, .. } = self.step {
            let skipped_bytes = self.probe.handle_failure(from, to - from);
            self.step = self.append(from, &vec![0; skipped_bytes as usize])?;
        }
        Ok(())
    }

    fn append(&mut self, offset: u64, data: &[u8]) -> Result<StagingStep, BackupError> {
        Ok(match self.staging.append(offset, data)? {
            Appended::Step(step) => step,
            Appended::Mismatch(_) if self.suspects.insert(self.file.clone()) => {
                self.probe = Probe::default();
                StagingStep::Checking
            }
            Appended::Mismatch(wanted) => self.staging.salvage(&wanted, &mut self.damaged)?,
        })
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
        let markers: BTreeSet<PathBuf> =
            self.damaged.iter().map(|file| dir.join(&file.path).with_added_extension(DAMAGED_EXTENSION)).collect();
        // The next step syncs their directories.
        for marker in &markers {
            if !disk.exists(marker).map_err(failed("read", marker))? {
                disk.create_new(marker).map_err(failed("create", marker))?;
            }
        }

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
        sweep_matching(disk, dir, &|path| {
            path.extension() == Some(DAMAGED_EXTENSION.as_ref()) && !markers.contains(path)
        })?;

        let list = loaded.files.list();
        let bytes = loaded.bytes + list.iter().map(|file| file.bytes).sum::<u64>();
        Ok(DownloadTotals { files: list.len() as u64 + 1, bytes, damaged: self.damaged, snapshot: loaded.snapshot })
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
