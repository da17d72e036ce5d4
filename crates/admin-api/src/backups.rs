//! `/v1/backups`: a checkpoint that the leader keeps, with its files, while a client downloads them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A backup that is ready for download.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct BackupView {
    /// Identifies the backup until it is deleted, is idle for 60 s, or the leader changes.
    pub id: String,
    /// The cluster, as 32 hex digits.
    pub cluster_id: String,
    /// The log index of the checkpoint. Its file is `checkpoints/LOG_INDEX.checkpoint`, with 20 digits, and lists the others.
    pub log_index: u64,
    /// The size of that file.
    pub checkpoint_bytes: u64,
    /// The last command that the backup contains. All that were confirmed before the request are at or below it.
    pub commit_index: u64,
    /// The version of the state's rules.
    pub apply_version: u32,
    /// When the backup began, in Unix milliseconds.
    pub taken_at_ms: u64,
    /// The version of the broker that answered.
    pub broker_version: String,
    /// The shards other than 0, by ascending id. The fields above describe shard 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_shards: Vec<ShardBackupView>,
}

/// The part of a backup that one shard's leader keeps.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ShardBackupView {
    /// The shard.
    pub shard: u32,
    /// Identifies the part, together with `shard`.
    pub id: String,
    /// The log index of its checkpoint.
    pub log_index: u64,
    /// The size of the checkpoint's file.
    pub checkpoint_bytes: u64,
    /// The last command that it contains.
    pub commit_index: u64,
}
