//! An operator's request to change the cluster's nodes or shards.

use std::collections::BTreeSet;

use mortarmq_admin_api::{AddressRequest, ShardView};
use mortarmq_shard::NodeAddresses;
use mortarmq_types::NodeId;
use serde::{Deserialize, Serialize};

/// A change of the node table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeChange {
    /// What to change.
    pub edit: NodeEdit,
    /// The addresses in the configuration of the node that received the request. The first change copies them to the table.
    pub configured: Vec<(NodeId, NodeAddresses)>,
    /// Whether to only report the objections.
    pub dry_run: bool,
    /// The shards as the node that received the request sees them. The leader of shard 0 knows neither their sizes nor their leaders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardView>,
}

/// What to change in the node table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum NodeEdit {
    /// Adds and removes nodes.
    Resize {
        /// The new nodes.
        add: Vec<(NodeId, NodeAddresses)>,
        /// The nodes to remove.
        remove: Vec<NodeId>,
        /// The numbers of nodes that the change may end with.
        sizes: SizeRule,
        /// Whether the new nodes get a replica of shard 0 even in a cluster with several shards.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        are_voters: bool,
    },
    /// Adds nodes without a replica of shard 0.
    Invite(Vec<(NodeId, NodeAddresses)>),
    /// Removes a node, but only if it is unreachable.
    Forget {
        node: NodeId,
        /// The numbers of nodes that the change may end with.
        sizes: SizeRule,
    },
    /// Cancels a removal.
    Keep { node: NodeId },
    /// Changes a node's addresses.
    Address {
        node: NodeId,
        /// The addresses that change.
        addresses: AddressRequest,
    },
}

/// The numbers of nodes that a change may end with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum SizeRule {
    /// An odd number, and the cluster does not shrink below three.
    Odd,
    /// The cluster does not shrink below three.
    AtLeastThree,
    /// Any.
    Any,
}

/// Shards to add.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewShards {
    /// Their number.
    pub count: u8,
    /// The nodes of each; empty for those with the fewest replicas.
    pub nodes: BTreeSet<NodeId>,
}

/// Maximum number of voters in a shard. Beyond ten, two of them could repeatedly start elections at the same moment.
pub const PEERS_MAX: usize = 9;
