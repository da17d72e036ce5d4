//! Checkpoints: an atomic snapshot of the state at one log index, together with the list of files that belong to it.
//!
//! Each is a file `data_dir/checkpoints/LOG_INDEX.checkpoint`, with a 20-digit index; `layout.rs` describes the format.
//! [`crate::SegmentWriter::begin_checkpoint`] starts one, [`load_checkpoint`] reads the newest, and
//! [`crate::SegmentWriter::restore`] rolls the files back to it. Replaying the journal from that index completes recovery.
//!
//! # Invariants
//! 1. A checkpoint gets its final name only after every byte it lists, every directory on the path to them, and the
//!    checkpoint itself are synced.
//! 2. No file that a checkpoint lists, and no journal file that it needs, is removed until a newer checkpoint has its final
//!    name and that name is synced.
//! 3. The bytes that a checkpoint lists never change: files are only appended to.

mod layout;
mod load;
mod verify;
mod walk;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mortarmq_types::{CommitIndex, Seq, ShardId};

use crate::disk::is_full;
use crate::segment::{FlushError, Key, ReadError, View, views_of};
pub(crate) use layout::encode_head;
pub(crate) use layout::parse as parse_checkpoint;
pub(crate) use load::{
    checkpoint_name, checkpoint_numbers, checkpoint_path, install_path, is_unfinished, list_if_there, newest_install,
    read_checkpoint, unfinished_path,
};
pub use load::{load_checkpoint, peek_checkpoint};
pub(crate) use verify::{Newest, tell, tell_damage, verify};
pub(crate) use walk::{CheckpointWalk, open_newest};

/// Metadata about the state in a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The shard whose state it is.
    pub shard: ShardId,
    /// The last log entry that was applied.
    pub log_index: u64,
    /// That entry's term.
    pub term: u64,
    /// The number of the last command that was applied.
    pub commit_index: CommitIndex,
    /// The shard's membership at that entry, as the replica encodes it.
    pub membership: Bytes,
    /// The highest cluster time of any applied entry, in milliseconds. Cluster time never falls below it (P10).
    pub last_stamp_ms: u64,
}

/// A file as a checkpoint lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointFile {
    /// The path relative to the data directory, `/`-separated.
    pub path: String,
    /// The length at the checkpoint; the file may have grown since.
    pub bytes: u64,
    /// CRC32C of these bytes.
    pub crc: u32,
    /// The first sequence that the file holds or, for a ledger file, refers to.
    pub first_seq: Seq,
    /// The sequence after the last.
    pub end_seq: Seq,
}

/// The files that belong to a checkpoint, validated as complete and consistent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointFiles {
    list: Vec<CheckpointFile>,
    views: BTreeMap<Key, View>,
}

impl CheckpointFiles {
    /// Validates a file list. The error gives the position of an invalid file in the list, and the reason.
    pub(crate) fn new(list: Vec<CheckpointFile>) -> Result<Self, (usize, &'static str)> {
        let views = views_of(&list)?;
        Ok(Self { list, views })
    }

    /// The files, in the order of the checkpoint.
    #[must_use]
    pub fn list(&self) -> &[CheckpointFile] {
        &self.list
    }

    /// The files as a reader sees them.
    pub(crate) fn views(&self) -> &BTreeMap<Key, View> {
        &self.views
    }
}

/// A checkpoint that was read and fully verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedCheckpoint {
    /// The metadata about the state.
    pub meta: CheckpointMeta,
    /// For [`crate::SegmentWriter::restore`].
    pub files: CheckpointFiles,
    /// The state, as the caller encoded it.
    pub snapshot: Bytes,
    /// The size of the checkpoint's file, in bytes.
    pub bytes: u64,
}

/// The result of [`crate::SegmentWriter::checkpoint`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointWritten {
    /// The size of the checkpoint's file.
    pub bytes: u64,
    /// How many files it lists.
    pub files: u64,
    /// The number of files that had changed, and were synced.
    pub synced: u64,
    /// The number of files removed: trimmed files, files of dropped topics, and older checkpoints.
    pub removed: u64,
}

/// Why a checkpoint could not be written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The disk failed. The process must exit, and recovery determines what was stored (failure rule 2).
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// A read of the checkpoint failed. Nothing was changed.
    #[error("cannot read {} at offset {offset}", .path.display())]
    Unreadable {
        /// The checkpoint.
        path: PathBuf,
        /// The offset of the read.
        offset: u64,
        source: io::Error,
    },
    /// The disk is full. The previous checkpoint is still valid; retry when there is free space (failure rule 8).
    #[error("the disk is full: cannot write {}", .path.display())]
    DiskFull {
        /// The file that could not be created or extended.
        path: PathBuf,
    },
    /// The checkpoint is corrupt. Nothing was changed (failure rule 3, P11).
    #[error("{} is damaged at offset {offset}: {what}", .path.display())]
    Damaged {
        /// The checkpoint.
        path: PathBuf,
        /// The offset of the damaged section.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The checkpoint is intact but has a format version that this build does not support (P11).
    #[error("{} has version {found}; this build reads versions up to {supported}", .path.display())]
    UnknownVersion {
        /// The checkpoint.
        path: PathBuf,
        /// The version found.
        found: u16,
        /// The newest version that this build reads.
        supported: u16,
    },
    /// A file that the checkpoint lists is too short or missing. Nothing was changed (failure rule 3).
    #[error(
        "{} has lost bytes: {}, but the checkpoint lists {expected_bytes} bytes"
    , .path.display(), found(.found_bytes))]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Its actual length; `None` if it is missing.
        found_bytes: Option<u64>,
        /// Its listed length.
        expected_bytes: u64,
    },
    /// The journal after the checkpoint is missing, so nothing was changed (failure rule 4).
    #[error("{} belongs to a checkpoint, but the journal after that checkpoint is missing", .topics.display())]
    JournalMissing {
        /// The directory that would have been truncated.
        topics: PathBuf,
    },
    /// A newer checkpoint exists, which is a bug in the caller (P10).
    #[error("cannot write a checkpoint at log index {asked}: one already exists at {newest}")]
    NotNewest {
        /// The requested log index.
        asked: u64,
        /// The log index of the newest checkpoint.
        newest: u64,
    },
    /// Pending data could not be written to its segment, index or ledger file.
    #[error("cannot flush pending writes before the checkpoint")]
    Flush(#[source] FlushError),
    /// A listed file has changed unexpectedly, and was left untouched.
    #[error("cannot reopen a file that the checkpoint lists")]
    Reopen(#[source] ReadError),
    /// The size exceeds the format's limit.
    #[error("{what} of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The item that is too large.
        what: &'static str,
        /// Its size.
        bytes: u64,
        limit: u64,
    },
    /// An earlier write failed.
    #[error("cannot write or restore a checkpoint after a failed write")]
    Poisoned,
}

fn found(bytes: &Option<u64>) -> String {
    bytes.map_or_else(|| "the file is missing".to_owned(), |bytes| format!("the file has {bytes}"))
}

impl CheckpointError {
    /// For `map_err` after a disk call that allocates no space.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io { doing, path, source }
    }

    /// For `map_err` after a disk call that allocates space.
    pub(crate) fn io_or_full(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| {
            if is_full(&source) { Self::DiskFull { path } } else { Self::Io { doing, path, source } }
        }
    }
}

/// The checkpoints' directory in the data directory.
pub const CHECKPOINTS_DIR: &str = "checkpoints";

#[cfg(test)]
mod tests;
