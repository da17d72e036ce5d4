//! Journal, segments, ledger files and checkpoints; all I/O goes through a [`Disk`].
//!
//! The crate stores bytes and returns them unchanged, or fails with the file and offset of the damage (P11). Entries, records,
//! ledger payloads and state snapshots are opaque to it.
//!
//! Startup: lock the data directory ([`DirectoryLock`]), open the [`Reserve`], read or write the [`Identity`], call
//! [`load_checkpoint`], open a [`SegmentWriter`] and `restore` it (or `reset` it if there is no checkpoint), then call
//! [`Journal::recover`], whose callback rebuilds the segments batch by batch from the checkpoint on. After that, one thread owns
//! the [`Journal`] (the only thing fsynced on the hot path), one owns the [`SegmentWriter`], and any number hold a clone of the
//! [`SegmentReader`]. Once [`SegmentWriter::checkpoint`] returns, [`Journal::release`] may free the journal files it covers.
//!
//! [`Staging`] fetches and installs another node's checkpoint; startup calls [`resume_install`] before loading the local one.
//! `repairing` sets a corrupt journal or checkpoint aside for a rebuild from peers; `damaged_range` identifies bytes to repair.
//!
//! [`backup`] keeps a checkpoint and its files in a directory of their own.
//!
//! [`verify()`] checks an offline data directory and reports damage; [`Scrub`] does so incrementally while a node is running.
//!
//! Start reading at [`disk`] (durability guarantees, and the in-memory disk that loses power on command), then
//! `journal/layout.rs` (format), `journal/recover.rs` (torn write or corruption), [`segment`], `ledger` and [`checkpoint`].

pub mod backup;
pub mod checkpoint;
mod damaged_range;
#[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the only module that does I/O")]
pub mod disk;
mod identity;
pub mod journal;
mod ledger;
mod repairing;
mod reserve;
mod scrub;
mod sealed_file;
pub mod segment;
pub mod shard_dirs;
mod staging;
mod verify;

pub use checkpoint::{
    CheckpointError, CheckpointFile, CheckpointFiles, CheckpointMeta, CheckpointWritten, LoadedCheckpoint,
    load_checkpoint,
};
pub use damaged_range::DamagedRange;
pub use disk::{DirectoryLock, LockError, make_private};
pub use disk::{Disk, DiskFile, MemoryDisk, PowerLossOutcomes, RealDisk, Reread, create_dir_durable};
pub use identity::{IDENTITY_FILE, Identity, IdentityError, IdentityState, has_data};
pub use journal::{
    Clock, Covered, HardState, Journal, JournalBatch, JournalEntry, JournalError, JournalOptions, RecoverStop,
    Recovered, Released, TornTail,
};
pub use ledger::{LedgerCursor, LedgerPage, LedgerPlace, LedgerRecord};
pub use repairing::{Quarantined, Repairing, RepairingError};
pub use reserve::{Reserve, ReserveOptions};
pub use scrub::{PassDone, Scrub, ScrubStep};
pub use sealed_file::{SealedFile, SealedFileError};
pub use segment::{
    AppendError, DirectoryError, FlushError, IndexEntry, PendingCheckpoint, ReadError, RepairError, RepairOutcome,
    SegmentOptions, SegmentReader, SegmentRecord, SegmentWriter, StoredRecord, TrimBounds,
};
pub use staging::{Staging, StagingError, StagingStep, finish_install, resume_install};
pub use verify::{Finding, FindingAt, Summary, VerifyError, verify, verify_replica};
