//! The HTTP and SQS workers of each group. They have no session, so the leader remembers who sent the receives that it answered.
//!
//! Nothing here is replicated, or affects a delivery. A new leader learns of each worker with its next receive or renewal.
//!
//! # Invariants
//! 1. At most [`NAMES_MAX`] names are kept, as many again for receives that got leases, and [`HOLDERS_MAX`] holders. Further workers
//!    are seen only while they wait.
//! 2. Recording a receive takes amortized logarithmic time.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use mortarmq_admin_api::{GroupStats, WorkerName, WorkerView};
use mortarmq_calls::Worker;
use mortarmq_shard::command::SettleItem;
use mortarmq_shard::dead_letter::worker_group;
use mortarmq_shard::names::source_name;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{DeliverEffect, Group, State};
use mortarmq_types::{GroupId, MemberId, MonotonicTime, Partition};
use xxhash_rust::xxh3::Xxh3Default;

use crate::api::config::Now;
use crate::base::Base;
use crate::consume::Consumers;

/// The workers that polled recently, or may still hold leases.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    /// By group and the hash of the name.
    names: BTreeMap<(GroupId, u64), Activity>,
    holder_count: usize,
    next_to_prune: (GroupId, u64),
}

/// The receives under one name.
#[derive(Debug, Default)]
struct Activity {
    name: WorkerName,
    polled_at: MonotonicTime,
    /// The port of each receive that got leases. Only the state knows whether they are still live.
    holders: BTreeMap<(MemberId, Partition), u16>,
    /// The holders to add before those without leases are removed.
    adds_until_prune: usize,
}

/// The workers under one name at this moment.
struct Tally<'a> {
    name: &'a WorkerName,
    /// One for each worker. Members are numbered instead.
    ports: BTreeSet<u16>,
    waiting: u64,
    leases: u64,
    idle_ms: u64,
}

impl Workers {
    /// Records the end of a receive in each of its groups, and the leases that it got.
    pub(crate) fn record(
        &mut self,
        state: &State,
        groups: impl Iterator<Item = GroupId>,
        worker: &Worker,
        granted: &[DeliverEffect],
        now: MonotonicTime,
    ) {
        let name = hash(&worker.name);
        let leased_from = granted.first().map(|deliver| deliver.group);
        if let Some(id) = leased_from {
            self.record_in(state, (id, name), worker, granted.iter().map(|it| (it.member, it.partition)), now);
        }
        for id in groups.filter(|id| Some(*id) != leased_from) {
            self.record_in(state, (id, name), worker, std::iter::empty(), now);
        }
    }

    fn record_in(
        &mut self,
        state: &State,
        key: (GroupId, u64),
        worker: &Worker,
        holders: impl ExactSizeIterator<Item = (MemberId, Partition)>,
        now: MonotonicTime,
    ) {
        // The idle workers of many tasks must leave room for the names of those that run a job.
        let names_max = if holders.len() == 0 { NAMES_MAX } else { 2 * NAMES_MAX };
        if self.names.len() >= names_max && !self.names.contains_key(&key) {
            return;
        }

        let activity =
            self.names.entry(key).or_insert_with(|| Activity { name: worker.name.clone(), ..Activity::default() });
        activity.polled_at = now;
        self.holder_count -= activity.holders.len();

        activity.adds_until_prune = activity.adds_until_prune.saturating_sub(holders.len().max(1));
        if activity.adds_until_prune == 0 {
            activity.holders.retain(|holder, _| is_live(state, key.0, *holder));
            activity.adds_until_prune = activity.holders.len();
        }

        let free = HOLDERS_MAX - self.holder_count - activity.holders.len();
        activity.holders.extend(holders.take(free).map(|holder| (holder, worker.port)));
        self.holder_count += activity.holders.len();
    }

    /// Forgets some of the workers that have gone. Called with every tick.
    pub(crate) fn prune(&mut self, state: &State, now: MonotonicTime) {
        let mut gone = Vec::new();
        let mut names = self.names.range_mut(self.next_to_prune..);
        for (key, activity) in names.by_ref().take(NAMES_PER_TICK) {
            while activity.holders.first_key_value().is_some_and(|(holder, _)| !is_live(state, key.0, *holder)) {
                activity.holders.pop_first();
                self.holder_count -= 1;
            }
            if activity.holders.is_empty() && now.since_ms(activity.polled_at) >= RECENT_MS {
                gone.push(*key);
            }
        }

        self.next_to_prune = names.next().map(|(key, _)| *key).unwrap_or_default();
        for key in gone {
            self.names.remove(&key);
        }
    }
}

impl Activity {
    fn tally(&self, group: &Group, now: MonotonicTime) -> Tally<'_> {
        let mut tally = Tally { idle_ms: now.since_ms(self.polled_at), ..Tally::new(&self.name) };
        for ((holder, partition), port) in &self.holders {
            let leases = group.partitions[partition.index()].held_by(*holder).count();
            if leases > 0 {
                tally.leases += leases as u64;
                tally.ports.insert(*port);
            }
        }
        tally
    }
}

impl<'a> Tally<'a> {
    const fn new(name: &'a WorkerName) -> Self {
        Self { name, ports: BTreeSet::new(), waiting: 0, leases: 0, idle_ms: 0 }
    }

    fn count(&self) -> u64 {
        self.ports.len().max(1) as u64
    }
}

impl Consumers {
    /// Learns who holds some leases, which an earlier leader may have granted.
    pub(crate) fn note_renewal(&mut self, base: &Base, id: GroupId, worker: &Worker, items: &[SettleItem]) {
        let (Some(dispatch), Some(group)) = (&mut self.dispatch, base.state().groups.get(&id)) else { return };
        let partitions = base.state().topics[&group.topic].partitions.len();

        let mut holders = BTreeSet::new();
        for item in items.iter().filter(|item| item.partition.index() < partitions) {
            let own = &group.partitions[item.partition.index()];
            let deliveries = (0..u64::from(item.count))
                .map(|offset| (item.first_seq.plus(offset), item.first_delivery.get() + offset));
            for (seq, delivery) in deliveries {
                let lease = own
                    .lease_of(seq)
                    .and_then(|entry| entry.lease())
                    .filter(|lease| lease.delivery_id.get() == delivery);
                holders.extend(lease.map(|lease| (own.granted(&lease).member, item.partition)));
            }
        }

        let key = (id, hash(&worker.name));
        dispatch.workers.record_in(base.state(), key, worker, holders.into_iter(), base.clock.last_turn());
    }

    pub(crate) fn prune_workers(&mut self, base: &Base, now: Now) {
        if let Some(dispatch) = &mut self.dispatch {
            dispatch.workers.prune(base.state(), now.monotonic);
        }
    }

    /// Fills in a group's number of consumers, and its state.
    pub(crate) fn fill_consumers(&self, base: &Base, id: GroupId, stats: &mut GroupStats) {
        let group = &base.state().groups[&id];
        let workers: u64 = self.tally_workers(base, id).iter().map(Tally::count).sum();
        // A lease from an earlier leader shows that there is a worker, though not which.
        let has_worker = (stats.in_flight > 0 && group.members.is_empty()) || self.has_task_worker(base, group);
        let consumers = (group.consumers.len() as u64 + workers).max(u64::from(has_worker));

        stats.consumers = consumers;
        stats.state = String::from(if consumers == 0 { "empty" } else { "active" });
    }

    /// Whether a task worker serves a group, even if it has no free slot to ask for a job.
    pub(crate) fn has_task_worker(&self, base: &Base, group: &Group) -> bool {
        let state = base.state();
        let name = &state.topics[&group.topic].name;
        let task = match source_name(name).and_then(|source| state.topic_by_name(source)) {
            Some((id, source)) if source.declarations.has_on_dead() => id,
            Some(_) | None => group.topic,
        };

        group.name == worker_group(name, QUEUE_GROUP)
            && self.heartbeats().is_some_and(|heartbeats| heartbeats.has_worker(task, base.clock.last_turn()))
    }

    /// The name of a lease's holder, unless it uses the wire protocol or has not polled this leader yet.
    pub(crate) fn worker_of(&self, id: GroupId, partition: Partition, holder: MemberId) -> Option<WorkerName> {
        if let Some(session) = self.session_of(id, holder) {
            return session.client.as_deref().cloned();
        }

        let mut workers = self.dispatch.as_ref()?.workers.names.range((id, 0)..=(id, u64::MAX));
        let (_, activity) = workers.find(|(_, activity)| activity.holders.contains_key(&(holder, partition)))?;
        Some(activity.name.clone())
    }

    /// The holders that HTTP and SQS workers have got from this leader. Their leases may have ended.
    pub(crate) fn lease_holders(&self) -> impl Iterator<Item = (&WorkerName, GroupId, Partition, MemberId)> {
        self.dispatch.iter().flat_map(|dispatch| &dispatch.workers.names).flat_map(|((id, _), activity)| {
            activity.holders.keys().map(|(holder, partition)| (&activity.name, *id, *partition, *holder))
        })
    }

    /// The workers of a group that hold the most leases.
    pub(crate) fn worker_views(&self, base: &Base, id: GroupId) -> Vec<WorkerView> {
        let mut tallies = self.tally_workers(base, id);
        tallies.extend(self.tally_members(base, id));
        tallies.sort_by_key(|tally| (std::cmp::Reverse(tally.leases), &tally.name.address, &tally.name.client));

        let view = |tally: &Tally<'_>| WorkerView {
            name: tally.name.clone(),
            count: tally.count(),
            waiting: tally.waiting,
            leases: tally.leases,
            last_poll_s: tally.idle_ms / 1000,
        };
        tallies.iter().take(LISTED_MAX).map(view).collect()
    }

    /// The consumers that have both a session and a name. One with free credit counts as waiting.
    fn tally_members(&self, base: &Base, id: GroupId) -> impl Iterator<Item = Tally<'_>> {
        let group = &base.state().groups[&id];

        let mut tallies = BTreeMap::new();
        for (number, (_, member)) in (0..).zip(&group.consumers) {
            let Some(session) = self.session_of(id, *member) else { continue };
            let Some(name) = session.client.as_deref() else { continue };
            let held = &group.members[member];

            let tally = tallies.entry(hash(name)).or_insert_with(|| Tally::new(name));
            tally.ports.insert(number);
            tally.leases += u64::from(held.held_messages);
            tally.waiting += u64::from(session.has_credit(held));
        }
        tallies.into_values()
    }

    fn tally_workers(&self, base: &Base, id: GroupId) -> Vec<Tally<'_>> {
        let Some(dispatch) = &self.dispatch else { return Vec::new() };
        let group = &base.state().groups[&id];

        let mut tallies = BTreeMap::new();
        for ((_, key), activity) in dispatch.workers.names.range((id, 0)..=(id, u64::MAX)) {
            let tally = activity.tally(group, base.clock.last_turn());
            if tally.leases > 0 || tally.idle_ms < RECENT_MS {
                tallies.insert(*key, tally);
            }
        }

        for worker in dispatch.takes.queued_in(id).filter_map(|receive| receive.worker.as_deref()) {
            let tally = tallies.entry(hash(&worker.name)).or_insert_with(|| Tally::new(&worker.name));
            tally.ports.insert(worker.port);
            tally.waiting += 1;
            tally.idle_ms = 0;
        }
        tallies.into_values().collect()
    }
}

fn is_live(state: &State, id: GroupId, (holder, partition): (MemberId, Partition)) -> bool {
    state.groups.get(&id).is_some_and(|group| group.partitions[partition.index()].holds(holder))
}

fn hash(name: &WorkerName) -> u64 {
    let mut hasher = Xxh3Default::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// Longer than the usual pause between two polls.
const RECENT_MS: u64 = 30_000;
// A name takes under 1 KiB, and a holder about 32 bytes.
const NAMES_MAX: usize = 65_536;
const HOLDERS_MAX: usize = 131_072;
const NAMES_PER_TICK: usize = 64;
/// Keeps a response small.
const LISTED_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::{GroupId, MonotonicTime, NAMES_MAX, NAMES_PER_TICK, RECENT_MS, State, Worker, Workers};

    #[test]
    fn names_are_bounded_and_expire() {
        let state = State::default();
        let mut workers = Workers::default();
        let mut worker = Worker::default();
        for number in 0..NAMES_MAX + 10 {
            worker.name.client = number.to_string();
            workers.record(&state, std::iter::once(GroupId::default()), &worker, &[], MonotonicTime::new(0));
        }

        for (now_ms, kept) in [(RECENT_MS - 1, NAMES_MAX), (RECENT_MS, 0)] {
            for _ in 0..NAMES_MAX / NAMES_PER_TICK {
                workers.prune(&state, MonotonicTime::new(now_ms));
            }
            assert_eq!(workers.names.len(), kept);
        }
    }
}
