//! Segments: each partition's records in append order, with a dense index. They are written at apply, without an fsync per write.
//!
//! One [`SegmentWriter`] owns the files, including the ledger's; any number of [`SegmentReader`]s read what it has written. The
//! files live in `data_dir/topics/INCARNATION/PARTITION` (incarnation in 16 hex digits): `FIRST_SEQ.segment` and
//! `FIRST_SEQ.index` (20 digits), and `NNNN.ledger`. Each is created on its first write. The directory of a topic that a move has
//! brought is `INCARNATION.MOVE`.
//!
//! # Invariants
//! 1. A partition's sequences are contiguous (P10).
//! 2. A record becomes visible to readers only after its bytes and its index entry are written.
//! 3. Nothing is served if its position header, index entry or record fails its checksum (P11).
//! 4. After a failed write or sync, the writer rejects all further writes (failure rule 2). A full disk does not count as a
//!    failed write: the bytes stay in memory and [`SegmentWriter::flush`] may be retried (failure rule 8).
//! 5. A file listed in the newest checkpoint keeps its listed bytes until a newer checkpoint is durable.

mod checkpoint;
mod files;
mod layout;
mod reader;
mod rebuild;
mod remove;
mod repair;
mod restore;
mod salvage;
mod tail;
mod trim;
mod verify;
mod writer;
mod written;

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use mortarmq_types::{CommitIndex, Epoch, KeyHash, Partition, Seq, TopicIncarnation, WallTime};

pub use checkpoint::PendingCheckpoint;
pub(crate) use checkpoint::write_checkpoint_file;
pub(crate) use files::{Key, Shared, View, read_error};
pub(crate) use layout::{FILE_HEADER_BYTES, FileIdentity, INDEX_ENTRY_BYTES, Kind, TOPICS_DIR, crc_in_partition};
pub use reader::SegmentReader;
pub(crate) use remove::remove_unlisted;
pub use repair::{RepairError, RepairOutcome};
pub(crate) use repair::{mend_header, refused, write};
pub(crate) use restore::views_of;
pub(crate) use salvage::Salvage;
pub use salvage::{DamagedFile, KeyAndSize};
pub(crate) use tail::Tail;
pub use trim::TrimBounds;
pub use verify::last_applied;
pub(crate) use verify::{Checked, Extent, Missing, Walk, have_diverged, verify};
pub use writer::SegmentWriter;
pub(crate) use written::Sink;

/// How segments are laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentOptions {
    /// The size at which a new segment or ledger file is started. A larger record gets its own segment.
    pub segment_bytes: u64,
    /// A file is synced each time this many bytes were written to it, so that a checkpoint has little left to sync.
    pub push_bytes: u64,
}

impl Default for SegmentOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, push_bytes: 4 << 20 }
    }
}

/// A record to append to a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRecord {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The sequence: one more than the partition's last.
    pub seq: Seq,
    /// The command that appended it.
    pub commit_index: CommitIndex,
    /// The leader's term when it was appended.
    pub epoch: Epoch,
    /// When it was published, for display and for seeking by time.
    pub published_at: WallTime,
    /// The hash of its key, for the index.
    pub key_hash: KeyHash,
    /// The size of the payload that the consumer receives, for the index.
    pub payload_bytes: u32,
    /// The expiry time in milliseconds on the caller's clock; 0 for never. Stored in 48 bits: larger values are clamped to the
    /// maximum.
    pub expires_at_ms: u64,
    /// The record, encoded at the edge and stored unmodified. Its last 4 bytes are the little-endian CRC32C of the preceding
    /// bytes, which is checked on every read.
    pub record: Bytes,
}

/// A record read from a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// The sequence in the partition.
    pub seq: Seq,
    /// The command that appended it.
    pub commit_index: CommitIndex,
    /// The leader's term when it was appended.
    pub epoch: Epoch,
    /// When it was published.
    pub published_at: WallTime,
    /// The record as it was appended. Records of one read share one allocation.
    pub record: Bytes,
}

/// A record's metadata, available from the index without reading the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The sequence in the partition.
    pub seq: Seq,
    /// The hash of its key.
    pub key_hash: KeyHash,
    /// The size of the payload that the consumer receives.
    pub payload_bytes: u32,
    /// The expiry time; 0 for never.
    pub expires_at_ms: u64,
}

/// Why records could not be appended.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The sequence is not the partition's next, which is a bug in the caller.
    #[error("cannot append record {found} to topic {topic:?} partition {partition}: expected {expected}")]
    OutOfOrder {
        topic: TopicIncarnation,
        partition: Partition,
        /// The expected sequence.
        expected: Seq,
        /// The sequence of the record.
        found: Seq,
    },
    /// The size does not fit in a position header.
    #[error("a record of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Its size.
        bytes: u64,
        limit: u64,
    },
    /// An earlier write failed.
    #[error("the segment writer rejects appends after a failed write")]
    Poisoned,
}

/// Why buffered bytes could not be written.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// The disk is full. The bytes stay in memory; retry when there is free space (failure rule 8).
    #[error("the disk is full: cannot write {}", .path.display())]
    DiskFull {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// The disk failed. The process must exit; recovery rewrites the files (failure rule 2).
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        source: io::Error,
    },
    /// The file that was being written has changed unexpectedly.
    #[error("cannot reopen a file for writing")]
    Reopen(#[source] ReadError),
    /// An earlier write failed.
    #[error("the segment writer cannot flush after a failed write")]
    Poisoned,
}

/// Why files or directories could not be created or removed.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The disk failed.
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// A checkpoint exists, so its files must be restored, not removed (failure rule 4).
    #[error("cannot reset the topics: {} holds a checkpoint to restore them from", .checkpoints.display())]
    CheckpointThere {
        /// The checkpoints' directory.
        checkpoints: PathBuf,
    },
    /// Topics exist without a journal to rebuild them from, so they are left untouched (failure rule 4).
    #[error("{} holds topics, but their journal is missing", .topics.display())]
    JournalMissing {
        /// The directory that would have been emptied.
        topics: PathBuf,
    },
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The disk failed.
    #[error("cannot read {} at offset {offset}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The offset of the read.
        offset: u64,
        source: io::Error,
    },
    /// The bytes are corrupt and are not served (P11).
    #[error("{} is damaged at offset {offset}: {what}", .path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The offset of the damaged data.
        offset: u64,
        /// Which check failed.
        what: &'static str,
    },
    /// The file is intact but has a format version that this build does not support (P11).
    #[error("{} has version {found}; this build reads version {supported}", .path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version found.
        found: u16,
        /// The version this build reads and writes.
        supported: u16,
    },
}

#[cfg(test)]
mod tests;
