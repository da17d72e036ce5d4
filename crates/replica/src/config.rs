//! Startup configuration of a replica: its id, the group's membership, the applied index, and limits.

use mortarmq_types::Epoch;
use thiserror::Error;

use crate::election::{ELECTION_TICKS, HEARTBEAT_TICKS, MAX_ELECTION_TICKS};
use crate::membership::Membership;

/// A replica's identity and starting position for recovery.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This replica's Raft id, made of node id and incarnation; never 0.
    pub id: u64,
    /// The membership at `applied`, which includes this replica.
    pub members: Membership,
    /// The log index up to which the recovered checkpoint is applied; 0 without a checkpoint.
    pub applied: u64,
    /// The epoch of the entry at `applied`; zero without a checkpoint. It ties the journal to the checkpoint when
    /// the journal no longer holds that entry.
    pub applied_epoch: Epoch,
    /// Memory and message limits.
    pub limits: Limits,
}

/// The bounds on what a replica holds and sends.
///
/// # Units
/// Bytes of entry payload, unless the name says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Applied entries kept in memory for followers that lag. A single voter has none and keeps nothing.
    pub keep_bytes: u64,
    /// Entries in one append message; one entry may exceed it.
    pub message_bytes: u64,
    /// Append messages in flight to one follower.
    pub inflight_messages: usize,
    /// Proposed but not yet committed. Beyond this limit, proposals are dropped as back-pressure.
    pub uncommitted_bytes: u64,
    /// Delivered in one [`crate::Output::Committed`]; one entry may exceed it.
    pub committed_bytes: u64,
    /// Received from a leader but not yet persisted. Beyond this limit, appends are ignored as if the network had lost them,
    /// which bounds memory use while the disk hangs.
    pub unsynced_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            keep_bytes: 64 * MIB,
            message_bytes: MIB,
            inflight_messages: 256,
            uncommitted_bytes: 64 * MIB,
            committed_bytes: 16 * MIB,
            unsynced_bytes: 64 * MIB,
        }
    }
}

impl Limits {
    /// Bytes of applied entries to keep under a membership. A single node has no follower to keep them for.
    pub(crate) fn keep_bytes_for(&self, members: &Membership) -> u64 {
        if members.is_alone() { 0 } else { self.keep_bytes }
    }
}

/// The reason a configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The raft library reserves id 0 for "no node".
    #[error("a replica id must not be 0")]
    ZeroId,
    /// The replica is not in the membership, so it must neither vote nor acknowledge (failure rule 4).
    #[error("replica {id} is not in the membership {members:?}")]
    NotAMember {
        /// This replica.
        id: u64,
        /// The members as given.
        members: Vec<u64>,
    },
    /// Two replicas have the same id.
    #[error("replica {id} is listed twice in the membership")]
    DuplicateMember {
        /// The repeated id.
        id: u64,
    },
    /// An applied index without its epoch, or the other way round.
    #[error("applied log index {applied} is inconsistent with epoch {applied_epoch}")]
    AppliedWithoutEpoch {
        /// The applied log index as given.
        applied: u64,
        /// The epoch as given.
        applied_epoch: Epoch,
    },
    /// The raft library rejects the limits.
    #[error("invalid limits: {reason}")]
    Limits {
        /// The library's error.
        reason: String,
    },
}

impl ReplicaConfig {
    /// A replica with nothing applied and the default limits.
    #[must_use]
    pub fn new(id: u64, voters: Vec<u64>) -> Self {
        let members = Membership::new(voters, Vec::new());
        Self { id, members, applied: 0, applied_epoch: Epoch::ZERO, limits: Limits::default() }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let fault = self.members.find_fault();
        if self.id == 0 || fault == Some(0) {
            return Err(ConfigError::ZeroId);
        }
        if self.members.role(self.id).is_none() {
            return Err(ConfigError::NotAMember { id: self.id, members: self.members.ids().collect() });
        }
        if let Some(id) = fault {
            return Err(ConfigError::DuplicateMember { id });
        }
        if (self.applied == 0) != (self.applied_epoch == Epoch::ZERO) {
            let (applied, applied_epoch) = (self.applied, self.applied_epoch);
            return Err(ConfigError::AppliedWithoutEpoch { applied, applied_epoch });
        }
        self.raft_config(0).validate().map_err(|error| ConfigError::Limits { reason: error.to_string() })
    }

    /// Builds the raft library's configuration, overriding every default that is unsafe or unbounded.
    pub(crate) fn raft_config(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.id,
            election_tick: ELECTION_TICKS,
            min_election_tick: ELECTION_TICKS,
            max_election_tick: MAX_ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied,
            max_size_per_msg: self.limits.message_bytes,
            max_inflight_msgs: self.limits.inflight_messages,
            max_uncommitted_size: self.limits.uncommitted_bytes,
            max_committed_size_per_ready: self.limits.committed_bytes,
            pre_vote: true,
            check_quorum: true,
            read_only_option: raft::ReadOnlyOption::Safe,
            ..raft::Config::default()
        }
    }
}

const MIB: u64 = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::{ConfigError, Epoch, ReplicaConfig};
    use std::assert_matches;

    #[test]
    fn a_configuration_that_could_vote_wrongly_is_refused() {
        assert_eq!(ReplicaConfig::new(0, vec![0]).validate(), Err(ConfigError::ZeroId));
        assert_eq!(
            ReplicaConfig::new(4, vec![1, 2, 3]).validate(),
            Err(ConfigError::NotAMember { id: 4, members: vec![1, 2, 3] })
        );
        assert_eq!(ReplicaConfig::new(1, vec![1, 2, 1]).validate(), Err(ConfigError::DuplicateMember { id: 1 }));
        let mut config = ReplicaConfig::new(1, vec![1]);
        config.applied = 5;
        assert_eq!(config.validate(), Err(ConfigError::AppliedWithoutEpoch { applied: 5, applied_epoch: Epoch::ZERO }));
        config.applied_epoch = Epoch::new(2);
        assert_eq!(config.validate(), Ok(()));
        config.limits.inflight_messages = 0;
        assert_matches!(config.validate(), Err(ConfigError::Limits { .. }));
    }
}
