//! Checks before a change of the placement that the nodes run, have the disk space, and that its shards have a majority.
//!
//! Nodes report their free space to all peers. The node that accepts a request adds each shard's size and leader. What is unknown
//! passes, because a copy also stops by itself before publishes are refused.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::{Objection, ShardView};
use mortarmq_shard::placement::plan::Step;
use mortarmq_types::{NodeId, ShardId};

use super::{object, voters};
use crate::base::Base;
use crate::base::disk::space_for_copy;
use crate::cluster::Cluster;
use crate::cluster::membership::readmission::is_reachable;

/// The shards as the node that accepted a request has seen them.
#[derive(Clone, Copy)]
pub(crate) struct Seen<'a>(pub(crate) &'a [ShardView]);

impl Seen<'_> {
    pub(crate) fn get(&self, shard: ShardId) -> Option<&ShardView> {
        self.0.iter().find(|view| view.id == shard.get())
    }

    /// The space that one more replica of a shard needs.
    pub(super) fn replica_bytes(self, shard: ShardId) -> u64 {
        space_for_copy(self.get(shard).and_then(|view| view.bytes).unwrap_or(0))
    }

    pub(super) fn check_majority(self, shard: ShardId) -> Result<(), Objection> {
        self.get(shard).map_or(Ok(()), ShardView::check_majority)
    }
}

impl Cluster {
    /// Whether this leader has lately heard from a node's host or from its replica.
    pub(super) fn is_running(&self, base: &Base, node: NodeId) -> bool {
        let member = base.replica.members().life_of(node.get().into());
        node == base.config.node_id || self.hears_host(base, node) || member.is_some_and(|id| is_reachable(base, id))
    }

    pub(super) fn check_running(&self, base: &Base, node: NodeId) -> Result<(), Objection> {
        if self.is_running(base, node) { Ok(()) } else { object("node_down", format!("node {node} is not running")) }
    }

    /// Checks that the replicas on these nodes can move to the others. With `has_new_nodes`, some that have yet to join may take them.
    pub(crate) fn check_departure(
        &self,
        base: &Base,
        seen: Seen,
        leaving: &BTreeSet<NodeId>,
        has_new_nodes: bool,
    ) -> Result<(), Objection> {
        let mut layout = self.running_layout(base);
        layout.counts.retain(|node, _| !leaving.contains(node));

        for (shard, row) in base.state().placement.shards().iter().filter(|(_, row)| !row.awaits_restore) {
            let mut others: BTreeSet<_> = row.staying().filter(|node| !leaving.contains(node)).collect();
            for from in row.staying().filter(|node| leaving.contains(node)) {
                seen.check_majority(*shard)?;

                let bytes = seen.replica_bytes(*shard);
                match layout.best_beside(&others, bytes) {
                    Some(to) => {
                        layout.count(to, bytes);
                        others.insert(to);
                    }
                    None if has_new_nodes => {}
                    None => {
                        let mib = bytes.div_ceil(1 << 20);
                        let text = format!(
                            "no other running node has room for node {from}'s replica of shard {shard}, which needs {mib} \
                             MiB: free disk space, or start or add a node"
                        );
                        return object("no_room_for_replicas", text);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Checks that a node can store this many more bytes.
pub(super) fn check_space(base: &Base, node: NodeId, bytes: u64) -> Result<(), Objection> {
    base.check_spare_space(node, bytes).or_else(|text| object("no_disk_space", text))
}

/// Checks that the shards of these steps have a majority, and that their nodes can store the families.
pub(super) fn check_families(base: &Base, seen: Seen, steps: &[Step]) -> Result<(), Objection> {
    // A node that has both shards needs the space only while the family moves.
    let mut needs: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
    for step in steps {
        let Step::Family { from, to, bytes, .. } = step else { continue };
        seen.check_majority(*from)?;
        seen.check_majority(*to)?;

        let sources = nodes_of(base, *from);
        for node in nodes_of(base, *to) {
            let (lasting, passing) = needs.entry(node).or_default();
            if sources.contains(&node) {
                *passing = space_for_copy(*bytes).max(*passing);
            } else {
                *lasting = lasting.saturating_add(space_for_copy(*bytes));
            }
        }
    }
    needs
        .into_iter()
        .try_for_each(|(node, (lasting, passing))| check_space(base, node, lasting.saturating_add(passing)))
}

/// Leaves out the shards that would refuse publishes for lack of space, unless all would.
pub(crate) fn prefer_with_space(base: &Base, among: &mut Vec<ShardId>) {
    let has_space = |shard: &ShardId| {
        let nodes = nodes_of(base, *shard);
        2 * nodes.iter().filter(|node| base.disk_of(**node).is_some_and(|disk| disk.is_low)).count() < nodes.len()
    };
    if among.iter().any(has_space) {
        among.retain(has_space);
    }
}

fn nodes_of(base: &Base, shard: ShardId) -> BTreeSet<NodeId> {
    match base.state().placement.shards().get(&shard) {
        Some(row) if shard != ShardId::ZERO => row.staying().collect(),
        Some(_) | None => voters(base),
    }
}
