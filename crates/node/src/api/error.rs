//! The errors that stop a node.

use mortarmq_shard::{CommandError, SnapshotError};

use crate::api::config::PeersError;

/// A fatal error. The process reports it and exits, because stopping is safer than serving wrong results.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configured peers cannot be the voters of the shard.
    #[error("invalid peers for this shard")]
    Peers(#[source] PeersError),
    /// The journal is inconsistent.
    #[error("the journal is inconsistent")]
    Recovery(#[source] mortarmq_replica::RecoveryError),
    /// The checkpoint's state snapshot is corrupt, or was written by another version.
    #[error("cannot read the checkpoint's state snapshot")]
    Snapshot(#[source] SnapshotError),
    /// The checkpoint or the journal belongs to another node, shard or set of voters.
    #[error("the {file_kind} belongs to {found}, not to {expected}: check data_dir")]
    Foreign {
        /// The kind of file: checkpoint or journal.
        file_kind: &'static str,
        /// The owner recorded in the file.
        found: String,
        /// The identity of the node that is starting.
        expected: String,
    },
    /// A log entry was written by another version.
    #[error("cannot decode log entry {log_index}: start the version that wrote it")]
    Command {
        /// The entry's log index.
        log_index: u64,
        /// The decoding error.
        #[source]
        source: CommandError,
    },
    /// The cluster's apply version is newer than this build supports.
    #[error("the cluster has apply_version {found}, and this build supports up to {supported}: start a newer build")]
    ApplyVersion {
        /// The version in effect.
        found: u32,
        /// The highest version that this build supports.
        supported: u32,
    },
}
