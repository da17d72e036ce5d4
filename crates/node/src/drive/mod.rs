//! Disk work shared by both drivers: executes a node's disk outputs one step at a time through a `Disk`. The driver decides which
//! thread runs each step, when, and what is logged.
//!
//! Reading order: `identity.rs` (data directory ownership), `formation.rs` (cluster bootstrap), `check.rs` and `recover.rs`
//! (recovery), `rejoin.rs` (recovery with a corrupt journal), `journal_writer.rs` and `segment_writer.rs` (batches, flushes,
//! checkpoints), `disk_space.rs` (sharing the reserve on a full disk), `read.rs`, `turns.rs` (the loop's decisions between turns),
//! `restore.rs` (a new data directory from a backup), `replicas.rs` (the directories of further shards).

mod check;
mod disk_space;
mod formation;
mod identity;
mod journal_writer;
mod nodes_file;
mod piece;
mod read;
mod recover;
mod rejoin;
mod replicas;
mod restore;
mod segment_writer;
mod segments;
mod turns;

pub use check::verify;
pub use disk_space::{DiskSpace, DiskSpaceEvent, WaitGuard, WriteKind};
pub use formation::{DataState, Exclusion, PeerReport, Step, data_lost_message, next_step, next_step_to_join};
pub use identity::{
    ForeignData, claim, claim_as_peer, find_as_peer, next_incarnation, persist_bootstrap, persist_readmission_request,
};
pub use journal_writer::JournalBatchWriter;
pub use nodes_file::{NODES_FILE, read_nodes, write_nodes};
pub use read::read;
pub use recover::{DriveOptions, RecoverError, RecoverObserver, RecoverStage, RecoveredNode, recover};
pub use replicas::{
    ReplicaStep, abandoned_as, delete_replica, first_tables, is_retired, prepare_replica, read_tables, replica_dir,
    set_aside, stored_replicas, write_tables,
};
pub use restore::{
    ClusterRestore, Extent, RestoreError, Restored, ShardRestore, describe_damage, restore, restore_shard,
};
pub use segment_writer::{CheckpointJob, DeferReason, Flushed, SegmentWorkWriter};
pub use segments::{SegmentError, Segments, Stuck, UnreadableCopy};
pub use turns::{SlowReader, Turns};

/// Approximate maximum that one flush writes before it is reported, which keeps memory use and reader lag low.
pub const FLUSH_BYTES: u64 = 8 << 20;
/// The step in which a journal file is preallocated.
pub const STEP_BYTES: u64 = 4 << 20;
