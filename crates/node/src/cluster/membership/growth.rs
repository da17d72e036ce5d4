//! Gives further shards as many replicas as shard 0 has, when a cluster grows from one node, as it does after a restore.

use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::{NodeAddresses, NodeStatus, NodeTable, State};
use mortarmq_types::NodeId;

use super::steps::pending_nodes;
use crate::base::Base;
use crate::cluster::Cluster;

impl Cluster {
    /// A new replica for a shard that has too few, once no node is joining or leaving.
    pub(super) fn next_added_replica(&self, base: &Base) -> Option<PlacementCommand> {
        let State { nodes, placement, .. } = base.state();
        let wanted = nodes.with_status(NodeStatus::Wanted).count();
        let mut short = placement.shards().iter().filter(|(_, row)| row.lacks_replicas(wanted)).peekable();
        if short.peek().is_none() || pending_nodes(base).next().is_some() {
            return None;
        }

        short.find_map(|(shard, row)| {
            let node = self.best_node_beside(base, *shard, &row.replicas.keys().copied().collect())?;
            Some(PlacementCommand::AddReplica(*shard, node))
        })
    }
}

/// Whether these new nodes are needed in shard 0, because it cannot survive a failure yet. A repeated request gets the same answer.
pub(super) fn are_needed_as_voters(table: &NodeTable, nodes: &[(NodeId, NodeAddresses)]) -> bool {
    table.with_status(NodeStatus::Wanted).count() < 3
        || nodes.iter().all(|(node, _)| table.status(*node) == Some(NodeStatus::Wanted))
}
