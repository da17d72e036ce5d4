//! No group exceeds its `rate_limit` or `max_leases`. The leases are counted here, outside the nodes, so the count outlasts their
//! crashes. The checker covers pauses.

use std::collections::BTreeMap;

use mortarmq_shard::{Path, Setting};
use mortarmq_types::{ClusterTime, CommitIndex, DeliveryId, PathId};

use crate::world::World;

/// The newest committed state that has been checked, and the groups that have been limited.
#[derive(Default)]
pub(in crate::world) struct LimitWatch {
    commit_index: CommitIndex,
    time: ClusterTime,
    last_delivery: DeliveryId,
    groups: BTreeMap<PathId, Group>,
}

#[derive(Default)]
struct Group {
    limits: [u64; 3],
    /// For each delivery under these limits, the earliest time at which it can have been leased.
    deliveries: Vec<ClusterTime>,
    /// When its pause and limits ended; `u64::MAX` while they last.
    limited_until_us: u64,
}

impl LimitWatch {
    /// Whether a group has been paused or limited at any time since `since_us`.
    pub(in crate::world) fn was_limited(&self, id: PathId, since_us: u64) -> bool {
        self.groups.get(&id).is_some_and(|group| group.limited_until_us >= since_us)
    }
}

impl World {
    /// After a node's turn, checks the leases that it is the first to have applied.
    pub(in crate::world) fn expect_limits_kept(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let state = process.node.shard().state();
        let watch = &mut self.limit_watch;
        if state.commit_index <= watch.commit_index {
            return;
        }

        let mut fault = None;
        for (id, path) in state.paths.iter() {
            if path.is_limited() {
                let group = watch.groups.entry(*id).or_default();
                group.limited_until_us = u64::MAX;
                fault = fault.or(group.check(path, watch.last_delivery, watch.time, state.time));
            } else if let Some(group) = watch.groups.get_mut(id) {
                *group = Group { limited_until_us: group.limited_until_us.min(self.now_us), ..Group::default() };
            }
        }

        watch.commit_index = state.commit_index;
        watch.time = state.time;
        watch.last_delivery = state.last_delivery;
        if let Some(fault) = fault {
            self.fail(fault);
        }
    }
}

impl Group {
    /// Counts the leases after `known`, which were granted from `since` to `now`. Describes a limit that they exceed.
    fn check(&mut self, path: &Path, known: DeliveryId, since: ClusterTime, now: ClusterTime) -> Option<String> {
        let limits =
            [Setting::RateLimit, Setting::RateIntervalMs, Setting::MaxLeases].map(|setting| path.settings.get(setting));
        if std::mem::replace(&mut self.limits, limits) != limits {
            self.deliveries.clear();
            return None;
        }

        let [rate_limit, interval_ms, max_leases] = limits;
        let new = leases(path).filter(|id| *id > known).count();
        self.deliveries.extend(std::iter::repeat_n(since, new));
        self.deliveries.retain(|time| now.since_ms(*time) < interval_ms);

        let delivered = self.deliveries.len() as u64;
        if rate_limit != 0 && delivered > rate_limit {
            return Some(format!(
                "a group has {delivered} deliveries in {interval_ms} ms, but rate_limit is {rate_limit}"
            ));
        }

        let leased = leases(path).count() as u64;
        (new > 0 && max_leases != 0 && leased > max_leases)
            .then(|| format!("a group has {leased} leases, but max_leases is {max_leases}"))
    }
}

/// The live leases of a group, from the states of its messages.
pub(super) fn leases(path: &Path) -> impl Iterator<Item = DeliveryId> {
    let entries = path.partitions.made().flat_map(|(_, partition)| partition.unsettled());
    entries.filter_map(|(_, entry)| Some(entry.lease()?.delivery_id))
}
