//! Writes or updates one shard of a backup from the pieces that the caller fetches.
//!
//! [`Staging`] decides what is missing, validates it and resumes an interrupted run. A file that has grown since the last backup
//! is staged from its previous copy as far as that reaches, so only its new bytes are fetched. A file that fails its checksum
//! is fetched whole, and salvaged if it fails again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::probe::Probe;
use super::{BackupError, DAMAGED_EXTENSION, DownloadStep, DownloadTotals, SavedShard, failed};
use crate::disk::Disk;
use crate::segment::{DamagedFile, TOPICS_DIR, remove_unlisted};
use crate::shard_dirs::replica_dir;
use crate::staging::{Appended, Staging, StagingStep, remove_older_checkpoints, sweep, sweep_matching};

/// The shard that a [`Download`](super::Download) is writing.
pub(super) struct Part {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    pub(super) saved: SavedShard,
    staging: Staging,
    step: StagingStep,
    /// The file that was last written to.
    file: String,
    /// Files that failed their checksum once, and are now fetched whole.
    suspects: BTreeSet<String>,
    damaged: Vec<DamagedFile>,
    probe: Probe,
}

/// A shard whose files are durable beside those of the previous backup.
pub(super) struct CompletePart {
    dir: PathBuf,
    log_index: u64,
    /// The listed files and their damage markers.
    needed: BTreeSet<PathBuf>,
    totals: DownloadTotals,
}

impl Part {
    pub(super) fn begin(disk: Arc<dyn Disk>, backup_dir: &Path, saved: SavedShard) -> Result<Self, BackupError> {
        let dir = replica_dir(backup_dir, saved.shard);
        let topics = dir.join(TOPICS_DIR);
        disk.create_dir_all(&topics).map_err(failed("create", &topics))?;

        let mut staging = Staging::new(Arc::clone(&disk), &dir);
        let step = staging.begin(saved.log_index, saved.checkpoint_bytes)?;
        Ok(Self {
            disk,
            dir,
            saved,
            staging,
            step,
            file: String::new(),
            suspects: BTreeSet::new(),
            damaged: Vec::new(),
            probe: Probe::default(),
        })
    }

    pub(super) fn next_step(&mut self) -> Result<DownloadStep, BackupError> {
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
                self.staging.begin(self.saved.log_index, self.saved.checkpoint_bytes)?
            }
            StagingStep::Lost => return Err(BackupError::DamagedAtSource { file: self.file.clone() }),
            StagingStep::Diverged => return Err(BackupError::OtherCluster { dir: self.dir.clone() }),
            StagingStep::NoRoom => return Err(BackupError::NoRoom { dir: self.dir.clone() }),
            StagingStep::Whole { .. } => return Ok(DownloadStep::Complete),
        };
        Ok(DownloadStep::Working)
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), BackupError> {
        self.probe.handle_success();
        self.step = self.append(offset, data)?;
        Ok(())
    }

    pub(super) fn handle_unreadable(&mut self) -> Result<(), BackupError> {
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

    /// Makes the downloaded files durable under their final names.
    pub(super) fn complete(&mut self) -> Result<CompletePart, BackupError> {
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

        let list = loaded.files.list();
        let needed = list.iter().map(|file| dir.join(&file.path)).chain(markers).collect();
        let totals = DownloadTotals {
            files: list.len() as u64 + 1,
            bytes: loaded.bytes + list.iter().map(|file| file.bytes).sum::<u64>(),
            snapshot: if self.damaged.is_empty() { Bytes::new() } else { loaded.snapshot },
            damaged: std::mem::take(&mut self.damaged),
        };
        Ok(CompletePart { dir: dir.clone(), log_index: self.saved.log_index, needed, totals })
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

impl CompletePart {
    /// Removes the files that only the previous backup needed. The manifest must name this part by now.
    pub(super) fn clean_up(self, disk: &dyn Disk) -> Result<DownloadTotals, BackupError> {
        let Self { dir, log_index, needed, totals } = self;
        remove_older_checkpoints(disk, &dir, log_index)?;

        let removed = remove_unlisted(disk, &dir.join(TOPICS_DIR), &|path| needed.contains(path));
        removed.map_err(|error| BackupError::Checkpoint(error.into()))?;

        sweep(disk, &dir)?;
        sweep_matching(disk, &dir, &|path| {
            path.extension() == Some(DAMAGED_EXTENSION.as_ref()) && !needed.contains(path)
        })?;
        Ok(totals)
    }
}
