//! The bodies of `/v1/cluster/shards`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Objection;

/// The shards of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ShardsView {
    /// The shards, by ascending id.
    pub shards: Vec<ShardView>,
    /// The unfinished moves and the latest finished ones, by ascending id.
    pub moves: Vec<TopicMoveView>,
    /// The latest rebalance or removal, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<crate::PlanView>,
    /// With several shards, the nodes that the leader of shard 0 does not hear from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<u16>,
}

/// The move of a family of topics from one shard to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicMoveView {
    /// Its id.
    pub id: u64,
    /// While it copies, up to 100 topics of the family. Otherwise, the topic or exchange that it was started for.
    pub topics: Vec<String>,
    /// The source shard.
    pub from: u32,
    /// The target shard.
    pub to: u32,
    /// How far it has come.
    pub phase: MovePhase,
    /// Why it was aborted.
    pub reason: Option<String>,
    /// The bytes that the target has; 0 once it is decided.
    pub copied_bytes: u64,
    /// An estimate of all bytes to copy; 0 once it is decided.
    pub total_bytes: u64,
}

impl TopicMoveView {
    /// Whether it is neither done nor aborted.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        !matches!(self.phase, MovePhase::Done | MovePhase::Aborted)
    }
}

/// The body of `POST /v1/cluster/shards/moves`. It has either `shard` or `beside`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveTopicRequest {
    /// The topic whose family moves.
    pub topic: String,
    /// The target shard.
    pub shard: Option<u32>,
    /// A topic whose shard is the target. The two are tied afterward.
    pub beside: Option<String>,
    /// Whether the topic first forgets its recorded ties.
    #[serde(default)]
    pub untie: bool,
}

/// The phase of a move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, strum::Display, ToSchema)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum MovePhase {
    /// The source serves the family while it is copied.
    #[default]
    Copying,
    /// The family is paused, and the move can still abort.
    Paused,
    /// The target is about to serve the family.
    Finishing,
    /// The target serves the family.
    Done,
    /// The source keeps the family.
    Aborted,
}

/// One shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ShardView {
    /// Its id.
    pub id: u32,
    /// The node that leads it, if any.
    pub leader_id: Option<u16>,
    /// The nodes that vote. Without a leader, those that are to hold it.
    pub replicas: Vec<u16>,
    /// The nodes whose replicas do not vote yet, if it has a leader.
    pub joining: Vec<u16>,
    /// The nodes whose replicas are being replaced.
    pub leaving: Vec<u16>,
    /// Whether it takes topics. A new shard does once all its replicas vote.
    pub open: bool,
    /// Whether it is being recovered, and has yet to be restored on the node in `replicas`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    /// The number of its topics, without dead-letter topics.
    pub topics: u64,
    /// The size of its retained messages on one replica; absent without a leader.
    pub bytes: Option<u64>,
    /// 0 healthy, 1 degraded, 2 read-only.
    pub quorum_state: u8,
    /// The nodes in `replicas` whose copies do not work: they are silent, or are being rebuilt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<u16>,
    /// The number of replicas that it is to have; 0 without a leader.
    #[serde(default, skip_serializing_if = "crate::is_zero")]
    pub wanted_replicas: u16,
    /// How many working replicas it lacks; 0 without a leader.
    #[serde(default, skip_serializing_if = "crate::is_zero")]
    pub missing_replicas: u16,
}

impl ShardView {
    /// Whether it should be serving, but has no leader.
    #[must_use]
    pub const fn lacks_leader(&self) -> bool {
        self.open && !self.awaits_restore && self.leader_id.is_none()
    }

    /// Checks that a change can rely on it. An election must have had time to end before it was listed.
    ///
    /// # Errors
    /// If it [lacks a leader](Self::lacks_leader).
    pub fn check_majority(&self) -> Result<(), Objection> {
        if !self.lacks_leader() {
            return Ok(());
        }
        let message =
            format!("shard {} has lost its majority: start its nodes, or see runbook RB-8 if they are gone", self.id);
        Err(Objection { code: "no_majority".to_owned(), message })
    }

    /// Raises `wanted_replicas` to this number, and updates the fields that follow from it.
    pub fn want_replicas(&mut self, count: usize) {
        self.wanted_replicas = self.wanted_replicas.max(u16::try_from(count).unwrap_or(u16::MAX));
        let working = self.replicas.iter().filter(|node| !self.down.contains(node)).count();

        self.missing_replicas = self.wanted_replicas.saturating_sub(u16::try_from(working).unwrap_or(u16::MAX));
        self.quorum_state = self.quorum_state.max((self.missing_replicas > 0).into());
    }
}

/// A request to add shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddShardsRequest {
    /// Their number; 1 by default.
    pub count: Option<u8>,
    /// The nodes of each; by default across zones, those with the fewest replicas.
    pub nodes: Vec<u16>,
}

/// The state of one shard from which a combined response has its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ShardPosition {
    /// The shard.
    pub shard: u32,
    /// The epoch of its last command.
    pub epoch: u64,
    /// Its last command.
    pub commit_index: u64,
}

/// The body of `POST /v1/cluster/shards/{id}/move`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveReplicaRequest {
    /// The node that has the replica.
    pub from: u16,
    /// The node that is to have it.
    pub to: u16,
}

/// The body of `POST /v1/cluster/shards/{id}/recover`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverShardRequest {
    /// The node on which the shard is to be restored.
    pub node: u16,
}
