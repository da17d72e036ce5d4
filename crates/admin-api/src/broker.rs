//! `GET /v1/broker` and `GET /readyz`: the status of the node that responds.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The certificates that a node has loaded from one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct CertificateStatus {
    /// The file's configuration key: `tls_cert`, `peer_tls_cert` or `peer_tls_ca`.
    pub name: String,
    /// The time from which all of them are valid, in Unix seconds.
    pub not_before: u64,
    /// The time at which the first of them expires, in Unix seconds.
    pub not_after: u64,
    /// Whether this file, or one that is loaded with it, has changed and cannot be used.
    pub reload_failed: bool,
}

/// The response header of `GET /healthz` that holds the cluster's id, as 32 hex digits.
pub const CLUSTER_ID_HEADER: &str = "mortar-cluster-id";

/// The status of one node. Missing fields get defaults, so that `doctor` can report the version of any release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct BrokerStatus {
    /// The node.
    pub node_id: u16,
    /// Seconds since the process began to serve.
    pub uptime_s: u64,
    /// Open wire protocol connections.
    pub connections: u64,
    /// The TLS certificates in use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateStatus>,
    /// The version of the binary.
    pub version: String,
    /// 0 healthy, 1 degraded, 2 read-only.
    pub quorum_state: u8,
    /// The node's role in its cluster.
    pub role: Role,
    /// The leader, if one is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_id: Option<u16>,
    /// The other nodes, ordered by id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<PeerStatus>,
    /// The state of its storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<NodeHealth>,
    /// Whether the other nodes have removed or replaced it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// The apply version in force, as far as this node has applied the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apply_version: Option<u32>,
    /// The highest apply version that this node supports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apply_version_max: Option<u32>,
    /// Its failure zone, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl BrokerStatus {
    /// The status of a leader without peers.
    pub fn single(node_id: u16, version: impl Into<String>) -> Self {
        Self { node_id, version: version.into(), role: Role::Leader, leader_id: Some(node_id), ..Self::default() }
    }
}

/// The state of a node's storage, which it samples once a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct NodeHealth {
    /// Free space on the data directory's device.
    pub disk_free_bytes: u64,
    /// The size of that device.
    pub disk_total_bytes: u64,
    /// Whether space is too low to accept publishes.
    pub disk_low: bool,
    /// Corrupt ranges that the last complete scrub pass found.
    pub corrupt_ranges: u32,
}

/// A node's role in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, strum::Display, ToSchema)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// It is the leader. A single node always is.
    Leader,
    /// It follows a leader.
    Follower,
    /// It knows no leader.
    #[default]
    None,
}

/// Another node of the cluster, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PeerStatus {
    /// The node.
    pub id: u16,
    /// The connection to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkStatus>,
    /// Its replication progress; only the leader knows this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
}

/// The link to another node. Values that the peer has not reported yet are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct LinkStatus {
    /// The address that is dialed.
    pub address: String,
    /// Whether the link is connected.
    pub up: bool,
    /// Why it is not connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The version of the peer's binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// How far the peer's wall clock was ahead of this node's at its last heartbeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// Whether the peer lists the same nodes at the same addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_peers: Option<bool>,
    /// Whether the peer's data is on the same device as this node's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_device: Option<bool>,
    /// The failure zone that the peer last reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The state of the peer's storage; omitted unless the peer has reported it in the last five seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<NodeHealth>,
}

/// A follower's replication progress.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Replication {
    /// `current`, `lagging`, `catching_up` or `silent`.
    pub state: String,
    /// Log entries that it has not acknowledged.
    pub lag_entries: u64,
    /// Log bytes that it lacks; omitted if that is more than the leader has in memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<u64>,
    /// Milliseconds since its last message; omitted if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
}

/// The body of a successful readiness probe.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Ready {
    /// `ready`.
    pub status: String,
    /// The node's role in its cluster.
    pub role: Role,
    /// Problems that do not stop the node from serving, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub degraded: Vec<String>,
}
