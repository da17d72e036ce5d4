//! Spreads the leaderships of the shards over the nodes, one transfer at a time.

use std::collections::BTreeMap;

use mortarmq_shard::Placement;
use mortarmq_types::{MonotonicTime, NodeId, ShardId};

/// What the node that leads shard 0 remembers of the leaders.
#[derive(Debug, Default)]
pub(super) struct LeaderBalancer {
    /// The leader of each shard, and when it was first seen.
    seen: BTreeMap<ShardId, (Option<NodeId>, MonotonicTime)>,
    /// When each node last failed to take over, because it is down or behind.
    failed_at: BTreeMap<NodeId, MonotonicTime>,
    not_before: MonotonicTime,
}

impl LeaderBalancer {
    pub(super) fn observe(&mut self, now: MonotonicTime, shard: ShardId, leader: Option<NodeId>) {
        if self.seen.get(&shard).is_none_or(|(known, _)| *known != leader) {
            self.seen.insert(shard, (leader, now));
        }
    }

    pub(super) fn note_failure(&mut self, now: MonotonicTime, node: NodeId) {
        self.failed_at.insert(node, now);
    }

    /// The next shard and its transferee, if a transfer is due. Its leader leads at least two more shards than the transferee.
    pub(super) fn next_transfer(&mut self, now: MonotonicTime, table: &Placement) -> Option<(ShardId, NodeId)> {
        if now < self.not_before {
            return None;
        }
        self.not_before = now.after_ms(INTERVAL_MS);
        self.seen.retain(|shard, _| !table.removed().contains_key(shard));
        self.failed_at.retain(|_, at| now.since_ms(*at) < COOLDOWN_MS);

        let load = |node| self.seen.values().filter(|(leader, _)| *leader == Some(node)).count();
        let candidates = table.shards().iter().filter(|(_, row)| row.is_open).filter_map(|(shard, row)| {
            let (leader, _) = self.seen.get(shard).filter(|(_, since)| now.since_ms(*since) >= COOLDOWN_MS)?;
            let to = row.staying().filter(|node| !self.failed_at.contains_key(node)).min_by_key(|node| load(*node))?;
            Some((load((*leader)?).saturating_sub(load(to)), *shard, to))
        });

        let (_, shard, to) = candidates.filter(|(excess, ..)| *excess >= 2).max()?;
        Some((shard, to))
    }
}

const INTERVAL_MS: u64 = 10_000;

/// How long a new leader is left alone, and a node that could not take over is passed over.
const COOLDOWN_MS: u64 = 60_000;
