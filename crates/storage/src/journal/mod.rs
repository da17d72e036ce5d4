//! The journal: the write-ahead log that stores a shard's Raft log, and the only thing fsynced on the hot path.
//!
//! It lives in `data_dir/journal`, in files `NNNNNNNN.journal` numbered from 1. Files covered by a checkpoint are released
//! oldest first (`release.rs`) and recycled (`spare.rs`). `layout.rs` describes the format, `torn_tail.rs` classifies an
//! invalid batch as torn or corrupt, and `cut.rs` truncates a torn one.
//!
//! # Invariants
//! 1. At most one batch is ever unsynced: [`Journal::append`] returns only after its fsync, and after any error other than
//!    a full disk the journal rejects all writes until it is recovered (failure rule 2). A full disk is detected before any
//!    part of the batch is written (failure rule 8).
//! 2. A batch is written only to a file with a synced header, and only over synced zeros or an older generation.
//! 3. Batch numbers are consecutive from 1 across all files, and each batch contains the hash of its predecessor (P10).
//! 4. A batch never spans files.
//! 5. File numbers have no gaps, and the file with the newest batch is always present.

mod append;
mod cut;
mod layout;
mod name;
mod newest;
mod recover;
mod release;
mod roll;
mod salvage;
mod spare;
mod torn_tail;
mod verify;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::ShardId;

use crate::disk::{Disk, is_full};
use crate::identity::IdentityError;
use layout::BLOCK_BYTES;
pub(crate) use name::is_journal_file;
pub(crate) use newest::remove_marker;
pub use recover::Scanned;
pub use release::Released;
use roll::{JournalFile, OlderFile};
use spare::Spare;
pub(crate) use verify::verify;

/// Journal configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalOptions {
    /// The shard that owns the log. Another shard's journal is rejected.
    pub shard: ShardId,
    /// The size at which the journal rolls over to a new file. A larger batch gets its own file.
    pub file_bytes: u64,
    /// The step in which a file is zero-filled ahead of its batches.
    pub zero_step_bytes: u64,
    /// The number of released files to keep for reuse; 0 removes them all.
    pub spare_files: u32,
}

impl JournalOptions {
    /// The defaults for a shard: files of 64 MiB, zero-filled in steps of 4 MiB, two of them kept
    /// for later use.
    #[must_use]
    pub const fn new(shard: ShardId) -> Self {
        Self { shard, file_bytes: 64 << 20, zero_step_bytes: 4 << 20, spare_files: 2 }
    }

    /// Rounds sizes up to whole blocks, with space for at least a header and one batch.
    fn normalised(self) -> Self {
        let blocks = |bytes: u64| bytes.clamp(1, MAX_FILE_BYTES).next_multiple_of(BLOCK_BYTES as u64);
        let file_bytes = blocks(self.file_bytes).max(2 * BLOCK_BYTES as u64);
        let zero_step_bytes = blocks(self.zero_step_bytes).min(file_bytes);
        let spare_files = self.spare_files.min(MAX_SPARE_FILES);
        Self { shard: self.shard, file_bytes, zero_step_bytes, spare_files }
    }
}

/// The Raft state that must be persisted in addition to the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The leader's term.
    pub term: u64,
    /// The node that this node voted for in that term; 0 for none.
    pub vote: u64,
    /// The log index known to be committed. Never ahead of the entries, as both go in one batch.
    pub commit: u64,
}

/// One entry of the replicated log. It is opaque to the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalEntry {
    /// The log index. An entry replaces every earlier one with the same or a higher index.
    pub index: u64,
    /// The term it was proposed in.
    pub term: u64,
    /// The entry's type, as the replica numbers it.
    pub kind: u8,
    /// The command bytes.
    pub data: Bytes,
}

/// When a batch was written, by the machine's boot clock. A process that restarts within the same boot uses it to
/// measure its downtime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// Identifies the machine's boot.
    pub boot_id: [u8; 16],
    /// Milliseconds since that boot.
    pub boot_ms: u64,
}

/// A batch of entries that one fsync makes durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalBatch {
    /// The batch number, consecutive from 1. The journal assigns it; [`Journal::append`] ignores this field.
    pub number: u64,
    /// The hard state once this batch is durable.
    pub hard_state: HardState,
    /// When the batch was written.
    pub clock: Clock,
    /// The entries, in the order in which they take effect.
    pub entries: Vec<JournalEntry>,
}

impl JournalBatch {
    /// The highest index of its entries; 0 if there are none.
    fn newest_index(&self) -> u64 {
        self.entries.iter().map(|entry| entry.index).max().unwrap_or(0)
    }
}

/// The log prefix that a checkpoint covers, which the journal no longer needs to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Covered {
    /// The last entry whose effect is in the checkpoint.
    pub log_index: u64,
}

/// The open journal of one data directory. One thread owns it.
pub struct Journal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: JournalOptions,
    /// Written to the header of every new file.
    membership: Bytes,
    hard_state: HardState,
    /// The files before `file`, without a gap.
    older: VecDeque<OlderFile>,
    file: JournalFile,
    /// The file that this process last named in the marker (`newest.rs`); 0 before the first.
    marked: u64,
    /// Spare files for the next rollovers.
    spares: Vec<Spare>,
    /// The files up to this number never become spares.
    discard_through: u64,
    /// When the last batch was written; `None` before the first.
    last_clock: Option<Clock>,
    next_batch: u64,
    /// The hash of the last batch; 0 before the first.
    previous_hash: u64,
    /// The encoded batch. Reused to avoid an allocation on the hot path.
    buffer: Vec<u8>,
    poisoned: bool,
}

impl Journal {
    /// The number the next batch will get.
    #[must_use]
    pub fn next_batch(&self) -> u64 {
        self.next_batch
    }

    /// The active file and the offset of the next batch in it.
    #[must_use]
    pub fn end(&self) -> (&Path, u64) {
        (&self.file.path, self.file.position)
    }

    /// Sets the membership for the headers of new files. Recovery uses the header only to check who owns the journal;
    /// the voters come from the checkpoint and the entries after it.
    pub fn set_membership(&mut self, membership: Bytes) {
        assert!(membership.len() <= layout::MAX_MEMBERSHIP_BYTES, "membership too large: {} bytes", membership.len());
        self.membership = membership;
    }

    /// The total size of the journal files in bytes, excluding spares.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.older.iter().map(|file| file.bytes).sum::<u64>() + self.file.filled_bytes
    }

    /// Whether a data directory contains journal files. Their contents are not read.
    ///
    /// # Errors
    /// Any disk error.
    pub fn exists(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        let dir = data_dir.join(JOURNAL_DIR);
        Ok(disk.exists(&dir)? && name::is_any(disk, &dir)?)
    }

    /// Runs a change to the files under invariant 1: after any error but a full disk, every later change is rejected.
    fn poison_on_failure<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, JournalError>,
    ) -> Result<T, JournalError> {
        if self.poisoned {
            return Err(JournalError::Poisoned);
        }

        // Poisoned until proven durable, so that no early return can forget it.
        self.poisoned = true;
        let result = change(self);
        self.poisoned = !matches!(result, Ok(_) | Err(JournalError::DiskFull { .. }));
        result
    }
}

/// The result of recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// How many batches were replayed.
    pub batches: u64,
    /// How many entries they held.
    pub entries: u64,
    /// How many bytes they take on disk.
    pub bytes: u64,
    /// The torn batch that was truncated, if any. The caller should log and count it.
    pub torn: Option<TornTail>,
    /// The file left by an interrupted rollover, if any. Recovery removed it.
    pub unfinished_file: Option<PathBuf>,
    /// The hard state of the last batch, or of the file header before the first.
    pub hard_state: HardState,
    /// When the last batch was written; `None` if there is no batch.
    pub last_clock: Option<Clock>,
    /// The membership in effect: from the last file header, or the one passed in for a new journal.
    pub membership: Bytes,
}

/// A batch that a crash left half-written and that recovery truncated. It was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The file that contained the batch.
    pub file: PathBuf,
    /// The batch's offset in the file.
    pub offset: u64,
    /// The length of the torn range.
    pub bytes: u64,
}

/// The reason for which the caller of [`Journal::recover`] ends the replay.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct RecoverStop {
    /// The caller's description of the problem with the batch.
    pub reason: String,
}

/// Why the journal could not be recovered or appended to.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The disk failed. The process must exit, and recovery determines what was stored (failure rule 2).
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// There is no space to create or preallocate a file. Nothing of the batch was written; retry when there is free
    /// space (failure rule 8).
    #[error("the disk is full: cannot write {}", .path.display())]
    DiskFull {
        /// The file that could not be created or extended.
        path: PathBuf,
    },
    /// The first batch is durable, but the pending bootstrap could not be turned into a full identity (failure rule 4).
    #[error("cannot write the identity file")]
    Identity(#[source] IdentityError),
    /// A read failed. Nothing was changed.
    #[error("cannot read {} at offset {offset}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The offset of the read.
        offset: u64,
        source: io::Error,
    },
    /// Durable bytes are corrupt or missing. Nothing was truncated (failure rule 3, P11).
    #[error("{} is damaged at offset {offset}: {what}", .path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// The data is intact but has a format version that this build does not support (P11).
    #[error("{} has version {found} at offset {offset}; this build reads version {supported}", .path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The offset of the header.
        offset: u64,
        /// The version found.
        found: u16,
        /// The version this build reads and writes.
        supported: u16,
    },
    /// A file is missing: one between two others, the newest, or the first when no checkpoint covers it.
    #[error("{} is missing", .path.display())]
    Missing {
        /// The missing file.
        path: PathBuf,
    },
    /// An earlier call failed; the journal must be recovered first.
    #[error("the journal rejects writes after an earlier failure")]
    Poisoned,
    /// The size exceeds the format's limit.
    #[error("{what} of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The item that is too large.
        what: &'static str,
        /// Its size.
        bytes: u64,
        limit: u64,
    },
    /// The caller ended the replay at a batch.
    #[error("replay stopped at {} offset {offset}", .path.display())]
    Stopped {
        /// The file being replayed.
        path: PathBuf,
        /// The offset of the batch.
        offset: u64,
        /// The caller's reason.
        source: RecoverStop,
    },
}

impl From<IdentityError> for JournalError {
    fn from(error: IdentityError) -> Self {
        match error {
            // A sync that fails on a full disk is still a failed sync (failure rule 2).
            IdentityError::Io { doing, path, source } if doing != "sync" && is_full(&source) => Self::DiskFull { path },
            error => Self::Identity(error),
        }
    }
}

impl JournalError {
    /// For `map_err` after a call to the disk.
    fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: path.to_path_buf(), source }
    }

    /// For `map_err` after a disk call that allocates space and affects no durable data.
    fn io_or_full(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| {
            let path = path.to_path_buf();
            if is_full(&source) { Self::DiskFull { path } } else { Self::Io { doing, path, source } }
        }
    }

    /// For `map_err` after a read at an offset.
    fn unreadable(path: &Path, offset: u64) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Unreadable { path: path.to_path_buf(), offset, source }
    }

    fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_path_buf(), offset, what: what.into() }
    }
}

/// The journal's directory in the data directory.
pub(crate) const JOURNAL_DIR: &str = "journal";

/// Sectors are numbered in 32 bits within a file.
const MAX_FILE_BYTES: u64 = 1 << 40;

/// Spare names have four digits, and more than a few spares only waste space.
const MAX_SPARE_FILES: u32 = 99;

#[cfg(test)]
mod tests;
