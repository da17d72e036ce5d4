//! Delivery state of one consumer group in one partition: leases, settles, retries, dead letters, key order and counters.
//!
//! [`GroupPartition`] is a pure state machine, independent of topics, disks, sockets and clocks. Each call passes in the time, the
//! group's settings and message metadata, so equal calls produce equal states on every replica. It stores no payloads, and
//! nothing of a message that was never offered. For each applied batch, a driver calls:
//!
//! 1. [`GroupPartition::end_due`], to end the leases that have expired at the batch's timestamp;
//! 2. [`GroupPartition::lease`], [`GroupPartition::settle`] and [`GroupPartition::end_member`], in command order;
//! 3. [`GroupPartition::next_due`] and [`GroupPartition::next_deferred`], to learn when a batch is needed even if no command arrives.
//!
//! Checkpoints take [`GroupPartition::snapshot`] between batches and encode it elsewhere; [`GroupPartition::decode`] restores it.
//!
//! Start at [`group_partition`] (state and invariants), then [`lease`], [`settle`], [`ending`] and [`visibility`]. Directories:
//! `admin` (purge, seek, redrive, retention), `ordering` (retries, key order, hot keys, poison messages), `collections` (compact maps and
//! sets), `eviction` (queue limits), `fair` (turns and limits of keys), `jobs` (cancel, reschedule, postpone) and `snapshot` (the checkpoint encoding).

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod backoff;
mod entries;
mod fair;
mod ordering;
mod retries;
mod runs;
mod tenure;

pub mod admin;
pub mod collections;
pub mod counters;
pub mod ending;
pub mod entry;
pub mod eviction;
pub mod group_partition;
pub mod jobs;
pub mod lease;
pub mod message_index;
pub mod rules;
pub mod settle;
pub mod snapshot;
pub mod visibility;

pub use admin::drop_reason::DropReason;
pub use admin::redrive::{Redriven, Refused};
pub use admin::reposition::{Fate, RepositionCount, RepositionInProgress, Repositioned};
pub use collections::chunked::ChunkedMap;
pub use collections::marks::{MARKS_MAX, MarkLimit};
pub use counters::Counters;
pub use ending::{Death, End, Ended};
pub use entry::{Entry, Lease, LeaseMode, Requeued, State};
pub use eviction::sizes::SharedSizes;
pub use eviction::{Front, Reach};
pub use fair::comparisons::Comparison;
pub use fair::latest::Superseded;
pub use fair::turns::{KeyDepth, OtherPartitions, Rank};
pub use group_partition::GroupPartition;
pub use jobs::{Delay, JobState, JobStatus, Phase};
pub use lease::{Dropped, LeaseLimits, LeaseOutcome, LeaseRequest, LeaseStop, Leased};
pub use message_index::{Delayed, DuePosition, MessageIndex, MessageMeta, Uniqueness};
pub use ordering::blockers::{Limit, ReachedLimit};
pub use rules::{DOWNTIME_MAX_MS, FairRules, Grant, GroupRules, Now, Order};
pub use settle::{Settle, SettleError, Settled};
pub use snapshot::{GroupPartitionSnapshot, SnapshotError, Unchanged};
pub use tenure::Granted;
pub use visibility::Visibility;
