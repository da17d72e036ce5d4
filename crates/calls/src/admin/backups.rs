//! The requests and responses of a backup.

use std::fmt;
use std::str::FromStr;

use mortarmq_shard::restore::Cut;
use mortarmq_types::{CommitIndex, Epoch, ShardId, WallTime};
use serde::{Deserialize, Serialize};

use crate::AdminOperation;

/// Identifies a backup in progress. As text it is `EPOCH-SERIAL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct BackupId {
    /// The epoch of the leader that serves it.
    pub epoch: Epoch,
    /// Its number in that epoch.
    pub serial: u64,
}

/// A request about a backup in progress.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum BackupOperation {
    /// Reads a byte range of the checkpoint or of a file that it lists.
    Read {
        /// The path in the data directory.
        file: String,
        /// The first byte.
        offset: u64,
        /// At most `mortarmq_storage::backup::PIECE_BYTES`.
        bytes: u32,
    },
    /// Releases the files.
    End,
}

/// A request about the backup of a shard other than 0.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ShardBackup {
    /// Makes the leader refuse instructions until it takes a backup's checkpoint, for at most a few seconds.
    Hold,
    /// Starts a backup. The response is sent once its checkpoint is written and pinned.
    Begin,
    /// Reads from a backup or ends it.
    Use(BackupId, BackupOperation),
}

/// A checkpoint that is pinned for a backup.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct PinnedBackup {
    /// The backup.
    pub id: BackupId,
    /// The checkpoint's log index.
    pub log_index: u64,
    /// The size of its file.
    pub checkpoint_bytes: u64,
    /// Its last command.
    pub commit_index: CommitIndex,
    /// The apply version in force.
    pub apply_version: u32,
    /// The leader's wall clock.
    pub taken_at: WallTime,
    /// The checkpoint's instruction numbers, in a cluster with several shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Cut>,
}

impl AdminOperation {
    /// A request about a backup of any shard.
    #[must_use]
    pub fn backup(shard: ShardId, id: BackupId, operation: BackupOperation) -> Self {
        if shard == ShardId::ZERO {
            Self::Backup(id, operation)
        } else {
            Self::ShardBackup(shard, ShardBackup::Use(id, operation))
        }
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.epoch.get(), self.serial)
    }
}

impl FromStr for BackupId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (epoch, serial) = text.split_once('-').unwrap_or((text, ""));
        Ok(Self { epoch: Epoch::new(epoch.parse()?), serial: serial.parse()? })
    }
}
