//! No group exceeds its `rate_limit`, `max_leases` or limits per key. The leases are counted here, outside the nodes, so the count
//! outlasts their crashes. The checker covers pauses. A group whose demand is 0 has nothing to give a consumer.

use std::collections::BTreeMap;

use mortarmq_delivery::{Entry, FairRules, GroupPartition};
use mortarmq_node::Node;
use mortarmq_shard::{Group, Setting};
use mortarmq_types::{ClusterTime, CommitIndex, DeliveryId, GroupId, KeyHash};

use super::reasons::Waiter;
use crate::world::World;

/// The newest committed state that has been checked, and the groups that have been limited.
#[derive(Default)]
pub(crate) struct LimitWatch {
    commit_index: CommitIndex,
    time: ClusterTime,
    pub(crate) last_delivery: DeliveryId,
    groups: BTreeMap<GroupId, WatchedGroup>,
}

#[derive(Default)]
struct WatchedGroup {
    limits: [u64; 3],
    /// For each delivery under these limits, the earliest time at which it can have been leased.
    deliveries: Vec<ClusterTime>,
    key_rules: Option<FairRules>,
    /// The same for the last lease of each key under these rules, by partition.
    last_leases: BTreeMap<(usize, KeyHash), ClusterTime>,
    /// When its pause and limits ended; `u64::MAX` while they last.
    limited_until_us: u64,
}

impl LimitWatch {
    /// Whether a group has been paused or limited at any time since `since_us`.
    pub(in crate::world) fn was_limited(&self, id: GroupId, since_us: u64) -> bool {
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

        let mut fault = self.tenants.check(state);
        for (id, group) in state.groups.iter() {
            fault = fault.or_else(|| check_demand(&process.node, group));
            if group.is_limited() || group.settings.limits_keys() {
                let watched = watch.groups.entry(*id).or_default();
                watched.limited_until_us = u64::MAX;
                fault = fault.or(watched.check(group, watch.last_delivery, watch.time, state.time));
                fault = fault.or(watched.check_keys(group, watch.last_delivery, watch.time, state.time));
            } else if let Some(watched) = watch.groups.get_mut(id) {
                *watched = WatchedGroup {
                    limited_until_us: watched.limited_until_us.min(self.now_us),
                    ..WatchedGroup::default()
                };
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

impl WatchedGroup {
    /// Counts the leases after `known`, which were granted from `since` to `now`. Describes a limit that they exceed.
    fn check(&mut self, group: &Group, known: DeliveryId, since: ClusterTime, now: ClusterTime) -> Option<String> {
        let limits = [Setting::RateLimit, Setting::RateIntervalMs, Setting::MaxLeases]
            .map(|setting| group.settings.get(setting));
        if std::mem::replace(&mut self.limits, limits) != limits {
            self.deliveries.clear();
            return None;
        }

        let [rate_limit, interval_ms, max_leases] = limits;
        let new = leases(group).filter(|id| *id > known).count();
        self.deliveries.extend(std::iter::repeat_n(since, new));
        self.deliveries.retain(|time| now.since_ms(*time) < interval_ms);

        let delivered = self.deliveries.len() as u64;
        if rate_limit != 0 && delivered > rate_limit {
            return Some(format!(
                "a group has {delivered} deliveries in {interval_ms} ms, but rate_limit is {rate_limit}"
            ));
        }

        let leased = leases(group).count() as u64;
        (new > 0 && max_leases != 0 && leased > max_leases)
            .then(|| format!("a group has {leased} leases, but max_leases is {max_leases}"))
    }

    /// As [`Self::check`], for each key.
    fn check_keys(&mut self, group: &Group, known: DeliveryId, since: ClusterTime, now: ClusterTime) -> Option<String> {
        let rules = group.settings.rules().fair;
        if std::mem::replace(&mut self.key_rules, rules) != rules {
            self.last_leases.clear();
            return None;
        }
        let FairRules { max_leases, interval_ms, .. } = rules?;

        for (number, partition) in group.partitions.made() {
            let is_new =
                |entry: &Entry| entry.key_hash.is_some() && entry.lease().is_some_and(|it| it.delivery_id > known);
            for key in partition.unsettled().filter(|(_, entry)| is_new(entry)).map(|(_, entry)| entry.key_hash) {
                let leased = leases_of_key(partition, key);
                if max_leases != 0 && leased > max_leases.into() {
                    return Some(format!("a key has {leased} leases, but max_leases_per_key is {max_leases}"));
                }
                if self
                    .last_leases
                    .insert((number, key), since)
                    .is_some_and(|last| now.since_ms(last) < interval_ms.into())
                {
                    return Some(format!("a key has two leases within its key_interval_ms of {interval_ms}"));
                }
            }
        }
        None
    }
}

/// Describes a lease or a message that a demand of 0 leaves out.
fn check_demand(node: &Node, group: &Group) -> Option<String> {
    let state = node.shard().state();
    let (topic, rules) = (&state.topics[&group.topic], group.settings.rules());
    if state.demand(group, state.time).total() > 0 {
        return None;
    }
    if leases(group).next().is_some() {
        return Some("a group has a lease, but its demand is 0".to_owned());
    }

    let is_paused = group.is_paused_at(state.now(topic));
    let free = group.partitions_of(topic).filter(|_| !is_paused).find_map(|(deliveries, stored)| {
        let waiter = Waiter { node, group, deliveries, stored, member: None, is_corrupt: false };
        waiter.first_free().filter(|seq| {
            !deliveries.is_repositioning() && (*seq < deliveries.position() || deliveries.may_offer(&rules))
        })
    });
    free.map(|seq| format!("message {seq} of {}/{} can be leased, but the demand is 0", topic.name, group.name))
}

pub(super) fn leases_of_key(partition: &GroupPartition, key: KeyHash) -> u64 {
    partition.unsettled().filter(|(_, entry)| entry.key_hash == key && entry.lease().is_some()).count() as u64
}

/// The live leases of a group, from the states of its messages.
pub(super) fn leases(group: &Group) -> impl Iterator<Item = DeliveryId> {
    let entries = group.partitions.made().flat_map(|(_, partition)| partition.unsettled());
    entries.filter_map(|(_, entry)| Some(entry.lease()?.delivery_id))
}
