//! Tells a hung job from a busy worker, by how long one lease stays the oldest of its group.
//!
//! The age of a lease would not do: a worker that prefetches holds each message long before it starts on it. But it works on the
//! oldest one, so that changes with every job. A group whose jobs are long shows this by acking one.
//!
//! # Invariants
//! 1. A tick visits about [`STEPS_PER_TICK`] groups and entries.

use std::collections::BTreeMap;

use mortarmq_shard::{Group, State};
use mortarmq_types::{DeliveryId, GroupId, MemberId, MonotonicTime, Partition, Seq, TopicIncarnation};

/// The oldest lease of each group, by sampling.
#[derive(Debug, Default)]
pub(crate) struct OldestLeases {
    groups: BTreeMap<GroupId, Watch>,
    next_round_at: MonotonicTime,
    /// The next topic of this round; `None` once the round is complete.
    next_topic: Option<TopicIncarnation>,
}

/// A live lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HeldLease {
    /// Ids ascend within a group.
    delivery_id: DeliveryId,
    pub(crate) partition: Partition,
    pub(crate) seq: Seq,
    pub(crate) member: MemberId,
}

#[derive(Debug, Default)]
struct Watch {
    oldest: Option<HeldLease>,
    oldest_since: MonotonicTime,
    /// The group's messages that had ended without an ack at the last sample.
    unacked: u64,
    /// The longest that a lease was the oldest before it was acked, and until when that counts.
    longest_ms: u64,
    longest_until: MonotonicTime,
}

impl OldestLeases {
    /// Called on every tick.
    pub(crate) fn sample(&mut self, state: &State, now: MonotonicTime) {
        if now >= self.next_round_at && self.next_topic.is_none() {
            (self.next_round_at, self.next_topic) = (now.after_ms(ROUND_MS), Some(TopicIncarnation::ZERO));
            self.groups.retain(|id, _| state.groups.contains_key(id));
        }
        let Some(from) = self.next_topic else { return };

        let mut topics = state.topics.range(from..);
        let mut steps = 0;
        while steps < STEPS_PER_TICK
            && let Some((_, topic)) = topics.next()
        {
            steps += GROUP_STEPS + topic.groups.values().map(|id| self.sample_group(state, *id, now)).sum::<u64>();
        }
        self.next_topic = topics.next().map(|(id, _)| *id);
    }

    /// A group's oldest lease if it seems to hang, and for how many seconds it has been the oldest.
    pub(crate) fn hanging(&self, id: GroupId, group: &Group, now: MonotonicTime) -> Option<(HeldLease, u64)> {
        let watch = self.groups.get(&id)?;
        let held_ms = now.since_ms(watch.oldest_since);
        let oldest = watch.oldest.filter(|_| held_ms >= self.hanging_ms(id, now))?;

        let lease = group.partitions[oldest.partition.index()].lease_of(oldest.seq)?.lease()?;
        (lease.delivery_id == oldest.delivery_id).then_some((oldest, held_ms / 1000))
    }

    /// The time from which a lease of a group seems to hang.
    pub(crate) fn hanging_ms(&self, id: GroupId, now: MonotonicTime) -> u64 {
        HANGING_MS.max(2 * self.groups.get(&id).map_or(0, |watch| watch.usual_ms(now)))
    }

    /// Returns the steps that it took.
    fn sample_group(&mut self, state: &State, id: GroupId, now: MonotonicTime) -> u64 {
        let group = &state.groups[&id];
        let busy = || group.partitions.made().filter(|(_, partition)| partition.in_flight() > 0);
        let leases = busy().flat_map(|(number, partition)| {
            partition.leases().map(move |(seq, lease)| HeldLease {
                delivery_id: lease.delivery_id,
                partition: Partition::from_index(number),
                seq,
                member: partition.granted(&lease).member,
            })
        });

        let oldest = leases.min();
        if oldest.is_some() || self.groups.get(&id).is_some_and(|watch| watch.oldest.is_some()) {
            let counters = state.counters(group);
            self.groups.entry(id).or_default().record(group, oldest, counters.dlq + counters.dropped, now);
        }
        GROUP_STEPS + busy().map(|(_, partition)| partition.passed_over() - partition.scheduled()).sum::<u64>()
    }
}

impl Watch {
    fn record(&mut self, group: &Group, oldest: Option<HeldLease>, unacked: u64, now: MonotonicTime) {
        if oldest != self.oldest {
            let is_settled = |ended: HeldLease| !group.partitions[ended.partition.index()].owes(ended.seq, None);
            let held_ms = now.since_ms(self.oldest_since);
            if self.oldest.is_some_and(is_settled) && unacked == self.unacked && held_ms >= self.usual_ms(now) {
                (self.longest_ms, self.longest_until) = (held_ms, now.after_ms(REMEMBERED_MS));
            }
            (self.oldest, self.oldest_since) = (oldest, now);
        }
        self.unacked = unacked;
    }

    fn usual_ms(&self, now: MonotonicTime) -> u64 {
        if now < self.longest_until { self.longest_ms } else { 0 }
    }
}

const ROUND_MS: u64 = 2000;
/// Longer than a lease lasts by default, so that a worker which has crashed raises no finding.
const HANGING_MS: u64 = 40_000;
/// Covers the jobs of a weekly schedule.
const REMEMBERED_MS: u64 = 8 * 86_400_000;
/// A step is the visit of one entry. Together they take under a millisecond.
const STEPS_PER_TICK: u64 = 65_536;
const GROUP_STEPS: u64 = 32;
