//! Spreads the leaderships of the shards over the nodes, one transfer at a time.

use std::collections::BTreeMap;

use mortarmq_shard::Placement;
use mortarmq_types::{MonotonicTime, NodeId, ShardId};

/// Chooses the leadership transfers. Only the node that leads shard 0 makes them.
#[derive(Debug, Default)]
pub(super) struct LeaderBalancer {
    seen: BTreeMap<ShardId, SeenLeader>,
    /// When each node last failed to take over, because it is down or behind.
    failed_at: BTreeMap<NodeId, MonotonicTime>,
    not_before: MonotonicTime,
    /// The earliest time for the transfer of a shard that has topics.
    next_disturbance: MonotonicTime,
}

/// The last known leader of a shard.
#[derive(Debug)]
struct SeenLeader {
    node: Option<NodeId>,
    /// The time at which `node` last changed.
    since: MonotonicTime,
}

impl LeaderBalancer {
    pub(super) fn observe(&mut self, now: MonotonicTime, shard: ShardId, leader: Option<NodeId>) {
        if self.seen.get(&shard).is_none_or(|seen| seen.node != leader) {
            self.seen.insert(shard, SeenLeader { node: leader, since: now });
        }
    }

    pub(super) fn note_failure(&mut self, now: MonotonicTime, node: NodeId) {
        self.failed_at.insert(node, now);
    }

    /// The next shard and its transferee, if a transfer is due. The shard's leader leads at least two more shards than the transferee.
    pub(super) fn next_transfer(&mut self, now: MonotonicTime, table: &Placement) -> Option<(ShardId, NodeId)> {
        if now < self.not_before {
            return None;
        }
        self.not_before = now.after_ms(EMPTY_INTERVAL_MS);
        let may_disturb = now >= self.next_disturbance;
        self.seen.retain(|shard, _| !table.is_removed(*shard));
        self.failed_at.retain(|_, at| now.since_ms(*at) < COOLDOWN_MS);

        let candidates = table.shards().iter().filter(|(_, row)| row.is_open).filter_map(|(shard, row)| {
            // The first replica that starts founds a new shard, which is often on the same node. No client notices its transfer.
            let is_due = |seen: &&SeenLeader| match now.since_ms(seen.since) {
                led_ms if table.topic_count(*shard) == 0 => led_ms >= EMPTY_INTERVAL_MS,
                led_ms => led_ms >= COOLDOWN_MS && may_disturb,
            };
            let leader = self.seen.get(shard).filter(is_due)?.node?;
            let eligible = row.staying().filter(|node| !self.failed_at.contains_key(node));
            let to = eligible.min_by_key(|node| self.led_shards(*node))?;
            Some((self.led_shards(leader).saturating_sub(self.led_shards(to)), *shard, to))
        });

        let (_, shard, to) = candidates.filter(|(excess, ..)| *excess >= 2).max()?;
        self.next_disturbance = now.after_ms(INTERVAL_MS);
        Some((shard, to))
    }

    fn led_shards(&self, node: NodeId) -> usize {
        self.seen.values().filter(|seen| seen.node == Some(node)).count()
    }
}

const INTERVAL_MS: u64 = 10_000;

/// The interval for shards without topics, in which a transfer ends.
const EMPTY_INTERVAL_MS: u64 = 500;

/// How long a new leader is left alone, and a node that could not take over is passed over.
const COOLDOWN_MS: u64 = 60_000;
