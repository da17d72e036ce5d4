//! Writes or updates a backup, one shard after another, and then replaces the manifest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::ShardId;

use super::part::{CompletePart, Part};
use super::{BackupError, Manifest, failed, require_backup_or_empty};
use crate::disk::{Disk, create_dir_durable};
use crate::segment::DamagedFile;
use crate::shard_dirs::{delete_tree, replica_dir, stored_replicas};

/// A backup that is being written. The caller holds the directory's lock.
pub struct Download {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    manifest: Manifest,
    complete: Vec<CompletePart>,
    current: Part,
    fetched_bytes: u64,
}

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownloadStep {
    /// Fetch these bytes of [`Download::shard`], and pass them to [`Download::write`] or call [`Download::handle_unreadable`].
    Fetch {
        /// The path in the directory of the leader's replica.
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

/// The contents of one shard of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DownloadTotals {
    /// Its files, with the checkpoint.
    pub files: u64,
    pub bytes: u64,
    /// The files of which only a part could be saved.
    pub damaged: Vec<DamagedFile>,
    /// The state, which has the names of their topics; empty if there are none.
    pub snapshot: Bytes,
}

impl Download {
    /// Starts to make `dir` the backup that `manifest` describes.
    ///
    /// # Errors
    /// If the directory holds anything but a backup of the same cluster, or on a disk error.
    pub fn begin(disk: Arc<dyn Disk>, dir: &Path, manifest: Manifest) -> Result<Self, BackupError> {
        require_backup_or_empty(&*disk, dir)?;
        if let Some(previous) = Manifest::read(&*disk, dir)? {
            check_continuation(dir, &previous, &manifest)?;
        }

        let current = Part::begin(Arc::clone(&disk), dir, manifest.first_shard())?;
        Ok(Self { disk, dir: dir.to_path_buf(), manifest, complete: Vec::new(), current, fetched_bytes: 0 })
    }

    /// The shard that is being written. Those with lower ids are complete.
    #[must_use]
    pub const fn shard(&self) -> ShardId {
        self.current.saved.shard
    }

    /// Returns the next step.
    ///
    /// # Errors
    /// If the disk fails or is full, or the leader's checkpoint is damaged or has another history.
    pub fn next_step(&mut self) -> Result<DownloadStep, BackupError> {
        let step = self.current.next_step()?;
        let (DownloadStep::Complete, Some(&next)) = (&step, self.manifest.further_shards.get(self.complete.len()))
        else {
            return Ok(step);
        };
        self.complete.push(self.current.complete()?);

        let dir = replica_dir(&self.dir, next.shard);
        create_dir_durable(&*self.disk, &dir).map_err(failed("create", &dir))?;
        self.current = Part::begin(Arc::clone(&self.disk), &self.dir, next)?;
        Ok(DownloadStep::Working)
    }

    /// Stores the bytes that [`DownloadStep::Fetch`] asked for.
    ///
    /// # Errors
    /// Disk errors.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), BackupError> {
        self.fetched_bytes += data.len() as u64;
        self.current.write(offset, data)
    }

    /// Reports that the leader cannot read all the bytes that [`DownloadStep::Fetch`] asked for.
    ///
    /// # Errors
    /// Disk errors.
    pub fn handle_unreadable(&mut self) -> Result<(), BackupError> {
        self.current.handle_unreadable()
    }

    /// The bytes that were passed to [`Download::write`].
    #[must_use]
    pub const fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes
    }

    /// Makes the downloaded files the backup, and then removes those that only the previous one needed. Returns the totals in the
    /// order of [`Manifest::shards`].
    ///
    /// # Durability
    /// The whole backup.
    /// # Errors
    /// Disk errors. The previous backup, if any, is still valid unless the manifest was replaced.
    pub fn finish(mut self) -> Result<Vec<DownloadTotals>, BackupError> {
        let disk = &*self.disk;
        self.complete.push(self.current.complete()?);

        self.manifest.write(disk, &self.dir)?;
        if let Some(parent) = self.dir.parent() {
            disk.sync_dir(parent).map_err(failed("sync", parent))?;
        }

        for shard in stored_replicas(disk, &self.dir) {
            if self.manifest.shards().all(|saved| saved.shard != shard) {
                let dir = replica_dir(&self.dir, shard);
                delete_tree(disk, &dir).map_err(failed("remove", &dir))?;
            }
        }
        self.complete.into_iter().map(|part| part.clean_up(disk)).collect()
    }
}

/// Checks that an update would not replace the backup with another history.
fn check_continuation(dir: &Path, previous: &Manifest, next: &Manifest) -> Result<(), BackupError> {
    if previous.cluster_id != next.cluster_id {
        return Err(BackupError::OtherCluster { dir: dir.to_path_buf() });
    }

    for new in &next.further_shards {
        if previous.shards().any(|old| old.shard == new.shard && old.log_index > new.log_index) {
            return Err(BackupError::Ahead { dir: dir.to_path_buf(), shard: new.shard });
        }
    }
    Ok(())
}
