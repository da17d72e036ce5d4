//! Backups: a directory with one checkpoint, the files that it lists, and a manifest that names that checkpoint.
//!
//! Each further shard has its checkpoint and files under `shards/ID`. The one manifest names them all, so they change together.
//!
//! `download.rs` writes one, shard by shard (`part.rs`). `verify.rs` checks it, and `copy.rs` starts a data directory from it.
//!
//! # Invariants
//! 1. The manifest is replaced only after everything that it refers to is durable.
//! 2. A file that the manifest refers to is only ever replaced by one that starts with the listed bytes, so an interrupted
//!    update leaves the previous backup intact. In a damaged file, this holds for each intact entry.
//! 3. A file that was saved with damage has an empty `NAME.damaged` beside it, which tells that from later damage.
//!
//! The manifest is a [`SealedFile`] with the magic `MMQM`. Its body is little-endian:
//!
//! | offset | field | meaning |
//! |---|---|---|
//! | 0 | cluster_id 16 bytes | the cluster that was backed up |
//! | 16 | log_index u64, checkpoint_bytes u64 | the checkpoint and its size |
//! | 32 | commit_index u64 | the last command that the backup contains |
//! | 40 | taken_at_ms u64 | the leader's wall clock |
//! | 48 | apply_version u32 | the version that a build must support to restore it |
//! | 52 | broker_version | UTF-8 |
//! | then, per further shard | 0xFF, shard u32, log_index u64, checkpoint_bytes u64, commit_index u64 | 0xFF is not UTF-8, so a build without shards rejects the manifest |

mod copy;
mod download;
mod part;
mod probe;
mod verify;

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use mortarmq_types::ShardId;

use crate::checkpoint::{CHECKPOINTS_DIR, CheckpointError, list_if_there};
use crate::disk::Disk;
use crate::sealed_file::{SealedFile, SealedFileError};
use crate::segment::TOPICS_DIR;
use crate::shard_dirs::{SHARDS_DIR, replica_dir, stored_replicas};
use crate::staging::StagingError;

pub use copy::{copy_checkpoint, require_empty};
pub use download::{Download, DownloadStep, DownloadTotals};
pub(crate) use probe::read_with_gaps;
pub use verify::{load_shard, require_manifest, verify};

/// Describes a complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster that was backed up.
    pub cluster_id: [u8; 16],
    /// The log index of the checkpoint.
    pub log_index: u64,
    /// The size of the checkpoint file.
    pub checkpoint_bytes: u64,
    /// The last command that the backup contains.
    pub commit_index: u64,
    /// When the backup began, in Unix milliseconds.
    pub taken_at_ms: u64,
    /// The apply version of the state.
    pub apply_version: u32,
    /// The version of the broker that served the backup.
    pub broker_version: String,
    /// The checkpoints of the shards other than 0, by ascending id.
    pub further_shards: Vec<SavedShard>,
}

/// The checkpoint of one shard in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedShard {
    pub shard: ShardId,
    /// The log index of the checkpoint.
    pub log_index: u64,
    /// The size of its file.
    pub checkpoint_bytes: u64,
    /// Its last command.
    pub commit_index: u64,
}

/// Why a backup cannot be written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The disk failed.
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The directory holds something that this operation must not overwrite.
    #[error("{} is not empty: it contains {name:?}", .dir.display())]
    NotEmpty {
        dir: PathBuf,
        /// The first unexpected name.
        name: String,
    },
    /// The directory holds a backup with another history.
    #[error("{} holds a backup of another cluster", .dir.display())]
    OtherCluster { dir: PathBuf },
    /// A shard was recovered from older data than the directory has.
    #[error("{} holds a later state of shard {shard} than the cluster has since its recovery", .dir.display())]
    Ahead { dir: PathBuf, shard: ShardId },
    /// No run has finished.
    #[error("{} is missing: the backup is incomplete", .path.display())]
    Incomplete {
        /// The manifest.
        path: PathBuf,
    },
    /// A file of the backup does not match its listing.
    #[error("{} is damaged: {what}", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The difference.
        what: String,
    },
    /// The checkpoint arrived twice with the wrong checksum.
    #[error("{file} is damaged on the leader: it does not match its checksum")]
    DamagedAtSource {
        /// Its path in the leader's data directory.
        file: String,
    },
    /// The disk is full. Downloaded data is kept.
    #[error("the disk that holds {} is full", .dir.display())]
    NoRoom { dir: PathBuf },
    /// The manifest cannot be read or written.
    #[error(transparent)]
    Manifest(#[from] SealedFileError),
    /// The checkpoint cannot be read or written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A downloaded file cannot be stored.
    #[error(transparent)]
    Staging(#[from] StagingError),
}

impl Manifest {
    /// Reads the manifest of a backup; `None` if there is none.
    ///
    /// # Errors
    /// If it is damaged or cannot be read.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, SealedFileError> {
        MANIFEST.read(disk, dir, |mut body| {
            Some(Self {
                cluster_id: body.try_get_u128().ok()?.to_be_bytes(),
                log_index: body.try_get_u64_le().ok()?,
                checkpoint_bytes: body.try_get_u64_le().ok()?,
                commit_index: body.try_get_u64_le().ok()?,
                taken_at_ms: body.try_get_u64_le().ok()?,
                apply_version: body.try_get_u32_le().ok()?,
                broker_version: take_text(&mut body)?,
                further_shards: take_shards(body)?,
            })
        })
    }

    /// The checkpoints of all shards, starting with shard 0.
    pub fn shards(&self) -> impl Iterator<Item = SavedShard> {
        [self.first_shard()].into_iter().chain(self.further_shards.iter().copied())
    }

    const fn first_shard(&self) -> SavedShard {
        let Self { log_index, checkpoint_bytes, commit_index, .. } = *self;
        SavedShard { shard: ShardId::ZERO, log_index, checkpoint_bytes, commit_index }
    }

    fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), SealedFileError> {
        let mut body = self.cluster_id.to_vec();
        for field in [self.log_index, self.checkpoint_bytes, self.commit_index, self.taken_at_ms] {
            body.put_u64_le(field);
        }
        body.put_u32_le(self.apply_version);
        body.put_slice(self.broker_version.as_bytes());

        for saved in &self.further_shards {
            body.put_u8(SHARD_MARK);
            body.put_u32_le(saved.shard.get());
            for field in [saved.log_index, saved.checkpoint_bytes, saved.commit_index] {
                body.put_u64_le(field);
            }
        }
        MANIFEST.write(disk, dir, &body)
    }
}

fn take_text(body: &mut &[u8]) -> Option<String> {
    let length = body.iter().take_while(|byte| **byte != SHARD_MARK).count();
    String::from_utf8(body.split_off(..length)?.to_vec()).ok()
}

fn take_shards(mut body: &[u8]) -> Option<Vec<SavedShard>> {
    let mut shards = Vec::new();
    while !body.is_empty() {
        body = body.strip_prefix(&[SHARD_MARK])?;
        shards.push(SavedShard {
            shard: ShardId::new(body.try_get_u32_le().ok()?),
            log_index: body.try_get_u64_le().ok()?,
            checkpoint_bytes: body.try_get_u64_le().ok()?,
            commit_index: body.try_get_u64_le().ok()?,
        });
    }
    Some(shards)
}

/// Whether a directory holds a backup, complete or not, rather than a node's data.
#[must_use]
pub fn is_backup(disk: &dyn Disk, dir: &Path) -> bool {
    let has = |name| disk.exists(&dir.join(name)).unwrap_or(false);
    has(MANIFEST.name) || (has(CHECKPOINTS_DIR) && require_backup_or_empty(disk, dir).is_ok())
}

/// Whether a file of a backup was already damaged on the node that served it.
#[must_use]
pub fn was_saved_damaged(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(&path.with_added_extension(DAMAGED_EXTENSION)).unwrap_or(false)
}

/// Checks that a backup may be written to a directory: it is missing, is empty, or holds only the files of a backup.
///
/// # Errors
/// [`BackupError::NotEmpty`], or a disk error.
pub fn require_backup_or_empty(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    // Whoever stores a complete backup may have put notes beside it.
    if Manifest::read(disk, dir)?.is_some() {
        return Ok(());
    }
    require_only(disk, dir, &["manifest.new", CHECKPOINTS_DIR, TOPICS_DIR, SHARDS_DIR])?;

    // An update deletes the directories of removed shards, so these must not be a node's.
    for shard in stored_replicas(disk, dir) {
        require_only(disk, &replica_dir(dir, shard), &[CHECKPOINTS_DIR, TOPICS_DIR])?;
    }
    Ok(())
}

/// Checks that a directory holds nothing but these names, a lock file, and what a file system puts at its root.
fn require_only(disk: &dyn Disk, dir: &Path, allowed: &[&str]) -> Result<(), BackupError> {
    let is_other = |name: &String| !allowed.iter().chain(&["lock", "lost+found"]).any(|known| known == name);
    let other = list_if_there(disk, dir).map_err(failed("list", dir))?.into_iter().filter(is_other).min();
    other.map_or(Ok(()), |name| Err(BackupError::NotEmpty { dir: dir.to_path_buf(), name }))
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_path_buf();
    move |source| BackupError::Io { doing, path, source }
}

const SHARD_MARK: u8 = 0xFF;
const DAMAGED_EXTENSION: &str = "damaged";
const MANIFEST: SealedFile = SealedFile { name: "manifest", magic: *b"MMQM" };
/// The most bytes to fetch, read or write at once.
pub const PIECE_BYTES: u32 = 1 << 20;

#[cfg(test)]
mod tests;
