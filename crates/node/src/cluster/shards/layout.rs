//! Chooses the nodes of replicas. It spreads each shard over as many zones as possible, and then prefers the nodes with the fewest replicas.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_types::NodeId;

use super::REPLICAS_PER_NODE_MAX;

/// The nodes as the planner sees them. Those without a zone count as one zone.
#[derive(Clone, Debug, Default)]
pub(super) struct Layout<'a> {
    pub(super) zones: BTreeMap<NodeId, &'a str>,
    /// The number of replicas on each node that may be chosen.
    pub(super) counts: BTreeMap<NodeId, usize>,
}

impl Layout<'_> {
    /// Chooses and counts the nodes of a new shard; `None` if too few have capacity.
    pub(super) fn add_shard(&mut self, replicas: usize) -> Option<BTreeSet<NodeId>> {
        let mut nodes = BTreeSet::new();
        for _ in 0..replicas {
            let node = self.best_beside(&nodes)?;
            *self.counts.entry(node).or_default() += 1;
            nodes.insert(node);
        }
        Some(nodes)
    }

    /// The best node for one more replica of a shard that has these others.
    pub(super) fn best_beside(&self, others: &BTreeSet<NodeId>) -> Option<NodeId> {
        let fit = self.counts.iter().filter(|(node, count)| !others.contains(node) && **count < REPLICAS_PER_NODE_MAX);
        fit.min_by_key(|(node, count)| (self.neighbors(**node, others), **count)).map(|(node, _)| *node)
    }

    /// The number of these other nodes that are in a node's zone.
    fn neighbors(&self, node: NodeId, others: &BTreeSet<NodeId>) -> usize {
        others.iter().filter(|other| self.zones.get(other) == self.zones.get(&node)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout<'a>(zones: &'a str, counts: &[usize]) -> Layout<'a> {
        let ids = || (0..).map(NodeId::new);
        Layout {
            zones: ids().zip(zones.split_whitespace()).collect(),
            counts: ids().zip(counts.iter().copied()).collect(),
        }
    }

    fn nodes<const N: usize>(ids: [u16; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId::new).into()
    }

    #[test]
    fn zones_come_before_counts() {
        let counts = [1, 1, 1, 0, 0, 0];

        assert_eq!(layout("", &counts).add_shard(3), Some(nodes([3, 4, 5])));
        assert_eq!(layout("a b c a a b", &counts).add_shard(3), Some(nodes([2, 3, 5])));
        assert_eq!(layout("a a b c c c", &counts).add_shard(5), Some(nodes([0, 1, 2, 3, 4])));
    }

    #[test]
    fn full_nodes_are_passed_over() {
        let mut layout = layout("a b c a", &[0, 11, 11, 0]);

        assert_eq!(layout.add_shard(3), Some(nodes([0, 1, 2])));
        assert_eq!(layout.best_beside(&nodes([0])), Some(NodeId::new(3)));
        assert_eq!(layout.add_shard(3), None);
    }
}
