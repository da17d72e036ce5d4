//! Chooses the nodes of replicas. It spreads each shard over as many zones as possible, and then prefers the nodes with the fewest replicas.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_shard::placement::plan::Step;
use mortarmq_types::{NodeId, ShardId};

use super::REPLICAS_PER_NODE_MAX;
use super::room::Seen;

/// The nodes as the planner sees them. Those without a zone count as one zone.
#[derive(Clone, Debug, Default)]
pub(super) struct Layout<'a> {
    pub(super) zones: BTreeMap<NodeId, &'a str>,
    /// The number of replicas on each node that may be chosen.
    pub(super) counts: BTreeMap<NodeId, usize>,
    /// The disk space that each node can spare, if that is known.
    pub(super) spare_bytes: BTreeMap<NodeId, u64>,
}

impl Layout<'_> {
    /// Chooses and counts the nodes of a new shard; `None` if too few have capacity.
    pub(super) fn add_shard(&mut self, replicas: usize) -> Option<BTreeSet<NodeId>> {
        let mut nodes = BTreeSet::new();
        for _ in 0..replicas {
            let node = self.best_beside(&nodes, 0)?;
            self.count(node, 0);
            nodes.insert(node);
        }
        Some(nodes)
    }

    /// Counts a new replica of this size.
    pub(super) fn count(&mut self, node: NodeId, bytes: u64) {
        *self.counts.entry(node).or_default() += 1;
        self.spare_bytes.entry(node).and_modify(|spare| *spare = spare.saturating_sub(bytes));
    }

    /// The best node for one more replica of this size, for a shard that has these others.
    pub(super) fn best_beside(&self, others: &BTreeSet<NodeId>, bytes: u64) -> Option<NodeId> {
        let fit = self.counts.iter().filter(|(node, count)| !others.contains(node) && **count < REPLICAS_PER_NODE_MAX);
        let fit = fit.filter(|(node, _)| self.spare_bytes.get(node).is_none_or(|spare| *spare > bytes));
        fit.min_by_key(|(node, count)| (self.neighbors(**node, others), **count)).map(|(node, _)| *node)
    }

    /// The moves that spread these shards over more zones, and even out the counts. A shard with a node that may not be chosen stays.
    pub(super) fn level(mut self, mut shards: BTreeMap<ShardId, BTreeSet<NodeId>>, seen: Seen) -> Vec<Step> {
        shards.retain(|_, nodes| nodes.iter().all(|node| self.counts.contains_key(node)));

        // This ends, because a move leaves fewer pairs of replicas in one zone, or as many and more even counts.
        let mut steps = Vec::new();
        while let Some((shard, from, to)) = self.next_move(&shards, seen) {
            let nodes = shards.entry(shard).or_default();
            nodes.remove(&from);
            nodes.insert(to);

            self.counts.entry(from).and_modify(|count| *count -= 1);
            self.count(to, seen.replica_bytes(shard));
            steps.push(Step::Replica { shard, from, to });
        }
        steps
    }

    /// The first move that improves the layout, starting from the fullest node.
    fn next_move(&self, shards: &BTreeMap<ShardId, BTreeSet<NodeId>>, seen: Seen) -> Option<(ShardId, NodeId, NodeId)> {
        let mut replicas: Vec<_> =
            shards.iter().flat_map(|(id, nodes)| nodes.iter().map(|node| (*id, *node))).collect();
        replicas.sort_by_key(|(_, node)| std::cmp::Reverse(self.counts[node]));

        replicas.into_iter().find_map(|(shard, from)| {
            let others = &shards[&shard] - &BTreeSet::from([from]);
            let to = self.best_beside(&others, seen.replica_bytes(shard))?;

            let before = (self.neighbors(from, &others), self.counts[&from]);
            let after = (self.neighbors(to, &others), self.counts[&to] + 1);
            (after < before).then_some((shard, from, to))
        })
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
            spare_bytes: BTreeMap::new(),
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
    fn leveling_never_gives_up_a_zone() {
        let shard = ShardId::new(1);
        let leveled = |zones, counts| layout(zones, counts).level([(shard, nodes([0, 1, 2]))].into(), Seen(&[]));
        let step = |from, to| Step::Replica { shard, from: NodeId::new(from), to: NodeId::new(to) };

        assert_eq!(leveled("", &[2, 2, 2, 0, 0]), [step(0, 3), step(1, 4)]);
        assert_eq!(leveled("a b c c c", &[2, 2, 2, 0, 0]), [step(2, 3)]);
        assert_eq!(leveled("a a b c", &[1, 1, 1, 5]), [step(0, 3)]);
    }

    #[test]
    fn full_nodes_are_passed_over() {
        let mut layout = layout("a b c a", &[0, 11, 11, 0]);

        assert_eq!(layout.add_shard(3), Some(nodes([0, 1, 2])));
        assert_eq!(layout.best_beside(&nodes([0]), 100), Some(NodeId::new(3)));
        layout.spare_bytes.insert(NodeId::new(3), 100);
        assert_eq!(layout.best_beside(&nodes([0]), 100), None);
        assert_eq!(layout.add_shard(3), None);
    }
}
