//! What both drivers do with the outputs that go to the disk, one step at a time and through a `Disk`: which thread takes
//! the steps, when, and what of it is logged, is the driver's.
//!
//! Reading order: `identity.rs` (whose data it is), `formation.rs` (how nodes with empty folders become a cluster), `recover.rs` (from a data directory to a node), `rejoin.rs` (from one whose journal has rotted), `journal_keeper.rs` and `segment_keeper.rs` (one batch,
//! one flush, one checkpoint), `room.rs` (who gets what of the reserve when the disk is full), `read.rs`, `turns.rs` (what the loop decides between turns).

mod disk_space;
mod formation;
mod identity;
mod journal_writer;
mod read;
mod recover;
mod rejoin;
mod segment_writer;
mod segments;
mod turns;

pub use disk_space::{DiskSpace, DiskSpaceEvent, Use, Waiting};
pub use formation::{Outsider, PeerReport, Standing, Step, data_gone, next_step};
pub use identity::{ForeignData, ask_to_return, claim, claim_as_peer, find_as_peer, next_life, promise};
pub use journal_writer::JournalBatchWriter;
pub use read::read;
pub use recover::{DriveOptions, RecoverError, RecoverStage, RecoverWatch, RecoveredNode, recover};
pub use segment_writer::{Checkpointed, Flushed, PutOff, SegmentWorkWriter};
pub use segments::{SegmentError, Segments, Stuck, UnreadableCopy};
pub use turns::{SlowReader, Turns};

/// One flush writes about this much at most before it is told, so that memory stays small and readers near.
pub const FLUSH_BYTES: u64 = 8 << 20;
/// As much as a journal file is filled ahead.
pub const STEP_BYTES: u64 = 4 << 20;
