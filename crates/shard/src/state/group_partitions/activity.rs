//! An index of the partitions in which a group has work, so that a delivery visits no idle partition.
//!
//! Mutable access marks a partition as changed, in its topic or in its group, and the group's next `Deliver` classifies it
//! again. A publish thus touches no group. The index is not part of the state: snapshots and comparisons exclude it, and no
//! outcome depends on it.
//!
//! # Invariants
//! 1. Each set, together with the changed partitions, contains every partition that meets its condition.

use mortarmq_delivery::{GroupPartition, GroupRules, Now, Order};
use mortarmq_types::{GroupId, LeaseTime, MemberId, TopicTime};

use super::{GroupPartitions, PartitionSet};
use crate::state::{Group, PartitionState, State, Topic, topic_of};

/// The index of one group.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    /// The order and the partition count for which the index was built.
    built_for: Option<(Order, usize)>,
    pub(super) changed: PartitionSet,
    pending: PartitionSet,
    /// The pending partitions, and those that adopt the group's order when a `Deliver` first visits them.
    to_visit: PartitionSet,
    leased: PartitionSet,
    isolating: PartitionSet,
}

/// The partitions of a topic that have changed since the last `Deliver` of any of its groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedPartitions(pub(crate) PartitionSet);

impl Group {
    /// The partitions that may have messages to lease, now or once they are due.
    #[must_use]
    pub fn pending_partitions(&self, topic: &Topic) -> PartitionSet {
        self.partitions.activity.pending | self.changed_partitions(topic)
    }

    /// The partitions that a member's `Deliver` may change.
    pub(crate) fn partitions_to_visit(&self, topic: &Topic, member: MemberId) -> PartitionSet {
        let all = self.partitions.activity.to_visit | self.changed_partitions(topic);
        match &self.assignment {
            Some(assignment) => all.numbers().filter(|number| assignment.receiver(*number) == Some(member)).collect(),
            None => all,
        }
    }

    /// Asserts invariant 1.
    pub(crate) fn check_activity(&self, topic: &Topic) {
        let rules = self.settings.rules();
        let activity = &self.partitions.activity;
        let pending = self.pending_partitions(topic);
        let to_visit = activity.to_visit | self.changed_partitions(topic);
        let leased = activity.leased | activity.changed;
        let isolating = activity.isolating | activity.changed;

        for (number, (partition, stored)) in self.partitions_of(topic).enumerate() {
            assert!(pending.contains(number) || !is_pending(partition, stored, &rules), "{number} is pending");
            assert!(to_visit.contains(number) || !has_work(partition, stored, &rules), "{number} has work");
            assert!(leased.contains(number) || partition.in_flight() == 0, "{number} has leases");
            assert!(isolating.contains(number) || !is_isolating(partition), "{number} has isolated messages");
        }
    }

    fn changed_partitions(&self, topic: &Topic) -> PartitionSet {
        let activity = &self.partitions.activity;
        if activity.built_for == Some((self.settings.rules().order, topic.partitions.len())) {
            activity.changed | topic.changed.0
        } else {
            (0..topic.partitions.len()).collect()
        }
    }
}

impl GroupPartitions {
    /// The partitions that may have a live lease, in ascending order.
    pub fn leased(&self) -> impl Iterator<Item = (usize, &GroupPartition)> {
        self.changed_or_in(self.activity.leased)
    }

    /// The partitions in which an isolated message may be ready or leased, in ascending order.
    pub fn isolating(&self) -> impl Iterator<Item = (usize, &GroupPartition)> {
        self.changed_or_in(self.activity.isolating)
    }

    fn changed_or_in(&self, set: PartitionSet) -> impl Iterator<Item = (usize, &GroupPartition)> {
        (set | self.activity.changed).numbers().map(|number| (number, &self[number]))
    }
}

impl State {
    /// Classifies the changed partitions of a group, if it exists.
    pub(crate) fn refresh_activity(&mut self, id: GroupId) {
        let Some(incarnation) = self.groups.get(&id).map(|group| group.topic) else { return };

        if !self.topics[&incarnation].changed.0.is_empty() {
            let topic = topic_of(&mut self.topics, incarnation).expect("looked up above");
            let changed = std::mem::take(&mut topic.changed.0);
            for sibling in topic.groups.values() {
                let activity = &mut self.groups.get_mut(sibling).expect("a topic's groups exist").partitions.activity;
                activity.changed = activity.changed | changed;
            }
        }

        let topic = &self.topics[&incarnation];
        let group = self.groups.get_mut(&id).expect("looked up above");
        let rules = group.settings.rules();
        for number in group.changed_partitions(topic).numbers() {
            let partition = &group.partitions[number];
            let to_visit = has_work(partition, &topic.partitions[number], &rules);
            let pending = to_visit && is_pending(partition, &topic.partitions[number], &rules);
            let leased = partition.in_flight() > 0;
            let isolating = is_isolating(partition);

            let activity = &mut group.partitions.activity;
            activity.pending.set(number, pending);
            activity.to_visit.set(number, to_visit);
            activity.leased.set(number, leased);
            activity.isolating.set(number, isolating);
        }

        group.partitions.activity.changed = PartitionSet::default();
        group.partitions.activity.built_for = Some((rules.order, topic.partitions.len()));
    }
}

/// Always equal, because the index is not part of the state.
impl PartialEq for ChangedPartitions {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ChangedPartitions {}

/// Whether a partition has work other than a change of order.
fn is_pending(partition: &GroupPartition, stored: &PartitionState, rules: &GroupRules) -> bool {
    [Order::Key, Order::None].into_iter().all(|order| has_work(partition, stored, &GroupRules { order, ..*rules }))
}

fn has_work(partition: &GroupPartition, stored: &PartitionState, rules: &GroupRules) -> bool {
    // Time passes without marking a partition, so messages that become due later count already.
    let end_of_time = Now { cluster: TopicTime::MAX, lease: LeaseTime::MAX, delay: TopicTime::MAX };
    partition.is_repositioning() || partition.may_lease(stored.last_seq, rules, &stored.facts(), end_of_time)
}

fn is_isolating(partition: &GroupPartition) -> bool {
    partition.ready_alone() > 0 || partition.alone_with().next().is_some()
}
