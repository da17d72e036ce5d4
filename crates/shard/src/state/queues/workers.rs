//! The groups that do a topic's work. Their messages count toward its length limits, and their dead letters are forwarded.
//!
//! Once `default` has had a consumer, it is the only **working group**. Until then, they are the groups that have had one. While a topic
//! has none, a single group stands in for them: `default`, or else the oldest.
//!
//! A group that gets its first consumer may start with messages that the others have passed, and a seek may bring back some that
//! it has finished itself. They are its **history**. It can receive them, but they never become its dead letters by expiry or
//! overflow, and as a rule no limit applies to it until it has passed them. Otherwise, one look at a topic's past would stop its producers,
//! or forward every finished job as expired.

use std::sync::Arc;

use mortarmq_delivery::{DropReason, Dropped, GroupPartition};
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::state::groups::Groups;
use crate::state::{Group, PartitionState, State, Topic, topic_of};

impl Topic {
    /// The topic's working groups under an apply version.
    pub(crate) fn working_groups<'a>(
        &'a self,
        groups: &'a Groups,
        apply_version: u32,
    ) -> impl Iterator<Item = &'a Group> {
        let sole = self.sole_worker(groups, apply_version).map(|id| &groups[id]);
        let ids = (self.has_read_group && sole.is_none()).then(|| self.groups.values()).into_iter().flatten();
        ids.map(|id| &groups[id]).filter(|group| !group.is_unread).chain(sole)
    }

    /// Whether its messages count although it has no working group. They then wait for a group `default`.
    #[must_use]
    pub fn awaits_queue(&self, apply_version: u32) -> bool {
        !self.has_read_group && self.stand_in(apply_version).is_none()
    }

    /// Whether its length limits apply to one of its working groups. If they refuse messages, the only such group cannot lift them
    /// with a seek.
    pub(crate) fn limits(&self, group: &Group, groups: &Groups, apply_version: u32) -> bool {
        let is_own = |(own, stored): (&GroupPartition, &PartitionState)| own.position() >= stored.kept.finished_below;
        group.has_passed_history()
            || (!self.evicts_overflow()
                && self.working_groups(groups, apply_version).count() == 1
                && group.partitions_of(self).all(is_own))
    }

    /// The group that excludes all others from the work, if there is one.
    fn sole_worker(&self, groups: &Groups, apply_version: u32) -> Option<&GroupId> {
        let works_alone = |id: &&GroupId| Rule::ReadQueueWorksAlone.is_in_force(apply_version) && !groups[id].is_unread;
        self.stand_in(apply_version).or_else(|| self.groups.get(QUEUE_GROUP).filter(works_alone))
    }

    fn stand_in(&self, apply_version: u32) -> Option<&GroupId> {
        if self.has_read_group {
            return None;
        }
        if let Some(default) = self.groups.get(QUEUE_GROUP) {
            return Some(default);
        }
        if Rule::OldestGroupStandsIn.is_in_force(apply_version) { self.groups.values().min() } else { None }
    }
}

impl Group {
    /// Whether its position has passed its history.
    pub(crate) fn has_passed_history(&self) -> bool {
        self.history_ends.iter().all(|(partition, end)| self.partitions[partition.index()].position() >= *end)
    }

    /// Makes the messages below a sequence history.
    pub(crate) fn extend_history(&mut self, partition: Partition, end: Seq) {
        let known = self.history_ends.entry(partition).or_insert(end);
        *known = end.max(*known);
    }

    fn is_history(&self, partition: Partition, seq: Seq) -> bool {
        self.history_ends.get(&partition).is_some_and(|end| seq < *end)
    }
}

impl State {
    /// Whether a group is one of its topic's working groups.
    #[must_use]
    pub fn is_worker(&self, group: &Group) -> bool {
        let topic = &self.topics[&group.topic];
        match topic.sole_worker(&self.groups, self.defaults().apply_version) {
            Some(id) => topic.groups.get(&group.name) == Some(id),
            None => topic.has_read_group && !group.is_unread,
        }
    }

    /// Whether its topic's length limits apply to a group.
    #[must_use]
    pub fn is_length_limited(&self, group: &Group) -> bool {
        let topic = &self.topics[&group.topic];
        topic.limits_ready()
            && self.is_worker(group)
            && topic.limits(group, &self.groups, self.defaults().apply_version)
    }

    /// Whether a group's dead letters go to its topic's dead-letter exchange, and include its expired and evicted messages.
    #[must_use]
    pub fn forwards(&self, group: &Group) -> bool {
        self.topics[&group.topic].keeps_expired() && self.is_worker(group)
    }

    /// Whether a group's messages become dead letters when they expire, so that retention must not drop them first.
    pub(crate) fn forwards_expired(&self, group: &Group) -> bool {
        self.topics[&group.topic].has_ttl && self.forwards(group)
    }

    /// Whether a message that has expired or was evicted in a group becomes a dead letter.
    pub(crate) fn becomes_dead_letter(&self, group: &Group, partition: Partition, dropped: &Dropped) -> bool {
        let apply_version = self.defaults().apply_version;
        if !self.forwards(group) {
            return false;
        }
        if !self.has(Rule::DroppedMessagesForwardOnce) || dropped.source.is_some() {
            return true;
        }
        if group.is_history(partition, dropped.seq) {
            return false;
        }

        // A message expires in all groups at once. Only the last of them reports it, so that it is forwarded once.
        let topic = &self.topics[&group.topic];
        let index = topic.partitions[partition.index()].facts();
        let will_report = |other: &Group| {
            !other.is_history(partition, dropped.seq)
                && other.partitions[partition.index()].is_expiring(dropped.seq, &index, self.now(topic))
        };
        dropped.reason != DropReason::Ttl || !topic.working_groups(&self.groups, apply_version).any(will_report)
    }

    /// Prepares a group for the work, as it gets its first consumer.
    pub(crate) fn add_worker(&mut self, id: GroupId) {
        let incarnation = self.groups[&id].topic;
        let topic = &self.topics[&incarnation];
        // Groups that keep working report what they still owe below their positions. A stand-in does not.
        let ends =
            if topic.has_read_group { self.lowest(topic, |_, own| own.position()) } else { self.finished_below(topic) };

        self.begin_work(id, ends);
        topic_of(&mut self.topics, incarnation).expect("looked up above").has_read_group = true;
    }

    /// Prepares the deletion of a group. If it is the only working group, returns what it has finished.
    pub(crate) fn last_work(&self, id: GroupId) -> Option<Vec<Seq>> {
        let group = &self.groups[&id];
        let topic = &self.topics[&group.topic];
        let apply_version = self.defaults().apply_version;

        let is_last = self.has(Rule::FinishedWorkIsHistory)
            && self.is_worker(group)
            && topic.working_groups(&self.groups, apply_version).count() == 1;
        is_last.then(|| self.finished_below(topic))
    }

    /// Hands the work to other groups, now or later, after the last working group was deleted.
    pub(crate) fn end_work(&mut self, incarnation: TopicIncarnation, ends: Vec<Seq>) {
        let apply_version = self.defaults().apply_version;
        let topic = topic_of(&mut self.topics, incarnation).expect("looked up by the caller");
        topic.has_read_group = topic.groups.values().any(|id| !self.groups[id].is_unread);
        for (number, end) in ends.iter().enumerate().filter(|(_, end)| **end > Seq::FIRST) {
            topic.partition_mut(number).expect("there is one end for each partition").kept.finished_below = *end;
        }

        let heirs = topic.working_groups(&self.groups, apply_version).map(|group| topic.groups[&group.name]);
        for id in heirs.collect::<Vec<_>>() {
            self.begin_work(id, ends.clone());
        }
    }

    /// For each partition, a sequence below which no working group owes anything.
    pub(crate) fn finished_below(&self, topic: &Topic) -> Vec<Seq> {
        self.lowest(topic, PartitionState::settled_below)
    }

    /// For each partition, the lowest of a sequence among the working groups, or what a deleted one has finished.
    fn lowest(&self, topic: &Topic, seq_of: fn(&PartitionState, &GroupPartition) -> Seq) -> Vec<Seq> {
        let end = |(number, stored): (usize, &Arc<PartitionState>)| {
            let groups = topic.working_groups(&self.groups, self.defaults().apply_version);
            let lowest = groups.map(|group| seq_of(stored, &group.partitions[number])).min();
            lowest.unwrap_or_default().max(stored.kept.finished_below)
        };
        topic.partitions.iter().enumerate().map(end).collect()
    }

    /// Makes the groups that have had a consumer working groups, as apply version 4 begins. What a group lags behind `default`
    /// is history, so that the upgrade neither evicts a backlog nor forwards anything twice.
    pub(crate) fn add_stored_workers(&mut self, incarnation: TopicIncarnation) {
        let topic = &self.topics[&incarnation];
        let read: Vec<GroupId> = topic.groups.values().copied().filter(|id| !self.groups[id].is_unread).collect();
        let queue = topic.groups.get(QUEUE_GROUP).map(|id| &self.groups[id]);
        let mut ends = Vec::new();
        if let Some(queue) = queue {
            let end = |(own, stored): (&GroupPartition, &PartitionState)| {
                if queue.is_unread { stored.settled_below(own) } else { own.position() }
            };
            ends.extend(queue.partitions_of(topic).map(end));
        }

        for id in read {
            if self.groups[&id].name != QUEUE_GROUP {
                self.begin_work(id, ends.clone());
            }
            topic_of(&mut self.topics, incarnation).expect("looked up above").has_read_group = true;
        }
    }

    /// Records a group's history, which ends at these sequences by partition. Under a byte limit, it begins to record sizes.
    pub(crate) fn begin_work(&mut self, id: GroupId, ends: Vec<Seq>) {
        let group = self.groups.get_mut(&id).expect("looked up by the caller");
        let topic = &self.topics[&group.topic];
        for (number, end) in ends.into_iter().enumerate() {
            if group.partitions[number].position() < end {
                group.extend_history(Partition::from_index(number), end);
            }
        }

        if topic.limits_bytes() && group.name != QUEUE_GROUP {
            for number in 0..topic.partitions.len() {
                let sizes = self.groups[&topic.groups[QUEUE_GROUP]].partitions[number].sizes();
                self.groups.get_mut(&id).expect("looked up above").partitions.make(number).copy_sizes(sizes);
            }
        }
    }
}
