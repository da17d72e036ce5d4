//! Stops a node from serving when its peers show that it must not: it was removed, or it would split a cluster.
//!
//! A cluster with several voters is never fenced by another cluster, so that a stray node cannot cause an outage.
//!
//! # Source
//! Failure rule 4; docs/internals/membership.md.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mortarmq_calls::Failure;
use mortarmq_replica::Conflict;
use mortarmq_types::NodeId;
use mortarmq_wire::ErrorCode;

use crate::base::Base;

/// The driver's findings from handshakes with other nodes, which no log entry can provide.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerFindings {
    /// The reason that a peer gave for rejecting this node for good.
    pub removal: Option<String>,
    /// The peers that had another cluster's data when they last responded.
    pub foreign: BTreeMap<NodeId, ForeignPeer>,
    /// The failure zone, if any, of this node and of each peer that has reported since this process started.
    pub zones: Arc<BTreeMap<NodeId, Option<String>>>,
    /// The peers that have not reported the release of this node, or a later one.
    pub behind: BTreeSet<NodeId>,
    /// The disk of this node and of each peer, as last reported. Reports come once a second.
    pub disks: Arc<BTreeMap<NodeId, NodeDisk>>,
}

/// A node's report on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeDisk {
    /// The free space, excluding the reserve.
    pub free_bytes: u64,
    /// Whether the node refuses publishes for lack of space.
    pub is_low: bool,
}

/// A peer with another cluster's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignPeer {
    /// Whether the configuration lists it. Otherwise only the node table does.
    pub is_configured: bool,
    /// Whether it still responds. One that does not may be serving behind a network partition.
    pub is_reachable: bool,
}

impl PeerFindings {
    /// The error for requests to a node that was removed or replaced.
    pub(crate) fn removed(&self) -> Option<Failure> {
        self.removal.as_ref().map(|reason| Failure::new(ErrorCode::ReadOnlyDegraded, reason))
    }

    /// The warning about a node, if it runs with another cluster's data.
    #[must_use]
    pub fn warning(&self, node: NodeId) -> Option<String> {
        let is_reachable = self.foreign.get(&node)?.is_reachable;
        is_reachable.then(|| format!("node {node} belongs to another cluster: check its address and its data_dir"))
    }
}

impl Base {
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.replica.members().voters().iter().eq([&self.replica.id()])
    }

    pub(crate) fn fence(&self) -> Option<Failure> {
        if let Some(failure) = self.findings.removed() {
            return Some(failure);
        }

        let (node, _) = self.findings.foreign.iter().find(|(_, peer)| peer.is_configured)?;
        if !self.is_sole_voter() {
            return None;
        }

        let text = format!(
            "node {node} in peers belongs to another cluster, and this node has separate data, as after a restore; it \
             does not serve until you decide which data to keep: see Separate clusters in docs/operating/cluster.md"
        );
        Some(Failure::new(ErrorCode::ReadOnlyDegraded, text))
    }

    pub(crate) fn divergence(&self) -> Option<Failure> {
        let Some(Conflict::Diverged { log_index }) = self.conflict else { return None };
        let text = format!(
            "this node's committed log differs from the leader's at or before entry {log_index}, probably because a node \
             was restored from an older copy; it keeps its data and takes no part in the cluster: see runbook RB-2"
        );
        Some(Failure::new(ErrorCode::DivergentCommitted, text))
    }

    pub(crate) const fn has_diverged(&self) -> bool {
        matches!(self.conflict, Some(Conflict::Diverged { .. }))
    }
}
