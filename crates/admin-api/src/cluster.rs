//! `/v1/cluster`: the leader, the nodes, leadership transfer, readmission and membership changes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The leader of the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct LeaderView {
    /// The leader; `null` if none is known.
    pub leader_id: Option<u16>,
    /// Its term.
    pub leader_epoch: u64,
    /// 0 healthy, 1 degraded, 2 read-only.
    pub quorum_state: u8,
}

/// The body of a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// The node that should become the leader.
    pub to: u16,
    /// The shard; 0 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
}

/// The body of a readmission, which has no options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadmitRequest {}

/// The nodes of the cluster, as a readmission or a membership change returns them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ClusterView {
    /// The nodes, ordered by id.
    pub members: Vec<NodeView>,
    /// Nodes without data that wait to be readmitted or added.
    pub asking: Vec<PendingReadmission>,
    /// Nodes that are joining or leaving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<PendingChange>,
    /// The number of partitions in all topics.
    pub partitions: u64,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct NodeView {
    /// The node.
    pub id: u16,
    /// The incarnation of its data.
    pub incarnation: u32,
    /// `voter`; `learner` (catching up, without a vote); `promoting` (a voter that not all voters know of yet); or `no_replica`.
    pub role: String,
    /// Whether it is the leader.
    pub leads: bool,
    /// Whether the leader heard from it recently.
    pub reached: bool,
    /// `leading`, `current`, `lagging`, `silent` or `catching_up`; omitted without a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Log bytes that it lacks, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<u64>,
    /// Log entries that it lacks, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_entries: Option<u64>,
    /// Milliseconds since its last message, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
}

impl NodeView {
    /// Whether it votes.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        matches!(self.role.as_str(), "voter" | "promoting")
    }
}

/// A node that requests readmission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PendingReadmission {
    /// The node.
    pub id: u16,
    /// The incarnation that it would join as.
    pub incarnation: u32,
}

/// A node that is joining or leaving the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PendingChange {
    /// The node.
    pub id: u16,
    /// Whether it is leaving rather than joining.
    pub leaving: bool,
    /// What it is doing or waiting for, as text for an operator.
    pub progress: String,
    /// The bytes of a snapshot that this leader has sent it.
    pub copied_bytes: u64,
}

/// The body of a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MembersRequest {
    /// Nodes to add. They may be started before or after the request.
    pub add: Vec<NewNode>,
    /// Nodes to remove, once all new nodes have caught up.
    pub remove: Vec<u16>,
    /// Whether the change may end with an even number of nodes, or shrink the cluster below three.
    pub force: bool,
    /// Whether the new nodes join without a replica of shard 0. They serve all clients, and do not vote.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_replica: bool,
    /// Whether the new nodes vote in shard 0, even in a cluster with several shards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub voter: bool,
}

/// A node to add. Each address is `HOST:PORT`, and defaults to the one in the `peers` of the node that receives the request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewNode {
    /// Its `node_id`.
    pub id: u16,
    /// Where other nodes reach it.
    #[serde(default)]
    pub peer: Option<String>,
    /// Where wire protocol clients reach it.
    #[serde(default)]
    pub client: Option<String>,
    /// Where HTTP clients reach it.
    #[serde(default)]
    pub http: Option<String>,
}

/// The body of an address change. An omitted address keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddressRequest {
    /// Where other nodes reach the node.
    pub peer: Option<String>,
    /// Where wire protocol clients reach it.
    pub client: Option<String>,
    /// Where HTTP clients reach it.
    pub http: Option<String>,
}

/// A reason why a membership change is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Objection {
    /// `no_healthy_majority`, `below_min_voters`, `even_voters`, `too_many_voters`, `no_receivers`, `address_in_use`,
    /// `address_unknown`, `already_member`, `still_leaving`, `already_removed`, `reload_failed` or `node_alive`.
    pub code: String,
    /// The cause and the remedy.
    pub message: String,
}

/// The nodes of the cluster, as `GET /v1/cluster/members` returns them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct NodeList {
    /// The nodes, ordered by id.
    pub members: Vec<ListedNode>,
    /// Nodes without data that wait to be readmitted or added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asking: Vec<PendingReadmission>,
    /// Nodes that are joining or leaving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<PendingChange>,
}

/// One node of a [`NodeList`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct ListedNode {
    /// The node: a number on `listen_admin`, and its decimal text on `listen_http`.
    #[serde(deserialize_with = "number_or_text")]
    #[schema(value_type = Value)]
    pub id: u16,
    /// On `listen_http`, the node's `http` address. On `listen_admin`, the address in the request for the responding node, and the
    /// peer address for the others.
    pub addr: String,
    /// `alive` or `dead`.
    pub status: String,
    /// Whether it is being removed.
    pub draining: bool,
    /// Partitions that this node leads.
    pub owned_partitions: u64,
    /// Always 0.
    pub outbound_moves: u64,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it is the leader.
    pub leader: bool,
    /// Seconds since its last message.
    pub heartbeat_age_seconds: u64,
    /// The incarnation of its data.
    pub incarnation: u32,
    /// As [`NodeView::role`].
    pub role: String,
    /// `leading`, `current`, `lagging`, `silent` or `catching_up`; omitted without a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Log entries that it lacks, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_entries: Option<u64>,
    /// Log bytes that it lacks, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<u64>,
    /// Replaces the details that `detail=true` requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status_error: Option<String>,
}

fn number_or_text<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::String(text) => text.parse().map_err(serde::de::Error::custom),
        number => u16::deserialize(number).map_err(serde::de::Error::custom),
    }
}
