//! Keeps derived state (timers and entry counts) consistent with the rest of the state.

use super::clock::ClockOffsets;
use super::{State, Topic, topic_of};
use crate::catalog::Listing;
use mortarmq_delivery::GroupPartition;
use mortarmq_types::{ClusterTime, GroupId, Partition, TopicIncarnation, TopicTime};
use std::sync::Arc;

impl State {
    /// Updates a group's timer in one partition and unpins the dead letters that it no longer needs. Must be called after
    /// every change to the group's state in that partition.
    pub(crate) fn retime(&mut self, group: GroupId, partition: Partition) {
        let (place, number) = ((group, partition), partition.index());
        let Some(group) = self.groups.get_mut(&group) else { return };
        let Some(partition) = group.partitions.get(number) else { return };

        let topic = group.topic;
        let clock = self.topics[&topic].clock;
        self.timers.set(topic, place, next_timer(partition, clock, self.gaps_ms, self.missed_ms));
        self.entries.run_ages.set(topic, place, clock.timer(partition.oldest_run()));

        let (entries, has_freed) = (partition.kept_entries(), partition.has_freed());
        let before = group.partitions.count(number, entries);
        self.entries.count_groups(topic, before, entries);
        if has_freed {
            self.unpin_freed(place.0, place.1);
        }
    }

    /// Removes a group's entries from the counts, before the group is deleted.
    pub(crate) fn uncount(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else { return };
        self.entries.count_groups(group.topic, group.partitions.counted(), 0);
        for (number, _) in group.partitions.made() {
            self.entries.run_ages.set(group.topic, (id, Partition::from_index(number)), None);
        }
    }

    /// Sets the delay timer of a partition.
    pub(crate) fn retime_delays(&mut self, topic: TopicIncarnation, partition: Partition) {
        let timer =
            |found: &Arc<Topic>| found.clock.delay_timer(found.partitions.get(partition.index())?.schedule.next_due());
        self.delays.set(topic, partition, self.topics.get(&topic).and_then(timer));
    }

    /// Updates a group's idle state and expiry timer. The `default` group of a dead-letter topic never expires.
    pub(crate) fn retime_idle(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let topic = &self.topics[&group.topic];
        let now = topic.clock.read(self.time, self.gaps_ms, self.missed_ms).cluster;

        group.idle_since = if group.members.is_empty() { group.idle_since.or(Some(now)) } else { None };
        self.idle.set(group.topic, id, group.expiry_timer(topic));
    }

    /// Updates the timer of an exclusive group. Must be called after every change to its members or owners.
    pub(crate) fn retime_handover(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get(&id).filter(|group| group.assignment.is_some()) {
            self.handovers.set(group.topic, id, group.handover_timer(&self.topics[&group.topic], self.gaps_ms));
        }
    }

    /// Records activity in a group, which restarts its `expire_idle_ms`.
    pub(crate) fn restart_idle(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.idle_since = None;
        }
        self.retime_idle(id);
    }

    /// Recomputes every timer. Needed after restoring a snapshot, and after downtime, which shifts every lease deadline but is
    /// rare (a restart, a failover, a stall).
    pub(crate) fn retime_all(&mut self) {
        for id in self.topics.keys().copied().collect::<Vec<_>>() {
            self.retime_topic(id);
        }
    }

    /// Recomputes the timers of a topic and its groups.
    pub(crate) fn retime_topic(&mut self, id: TopicIncarnation) {
        for group in self.topics[&id].groups.values().copied().collect::<Vec<_>>() {
            for number in self.groups[&group].partitions.made().map(|(number, _)| number).collect::<Vec<_>>() {
                self.retime(group, Partition::from_index(number));
            }
            self.retime_idle(group);
            self.retime_handover(group);
            self.refresh_activity(group);
        }

        for number in 0..self.topics[&id].partitions.len() {
            self.retime_delays(id, Partition::from_index(number));
        }
        self.retime_deletion(id);
    }

    /// Changes the listing of an existing topic, and the topic's copies of its fields.
    pub(crate) fn relist(&mut self, id: TopicIncarnation, change: impl FnOnce(&mut Listing)) {
        let mut listing = self.listing(id).clone();
        let topic = topic_of(&mut self.topics, id).expect("looked up by the caller");
        change(&mut listing);
        topic.schema_version = listing.schema_version();
        topic.allowed_sources = listing.profile.allowed_sources();
        topic.dead_letter_topic.clone_from(&listing.profile.dead_letter_topic);
        topic.keys.is_strict = listing.profile.has_strict_keys;
        self.entries.age_keys(id, topic);
        Arc::make_mut(&mut self.catalog).list(topic.name.clone(), listing);
    }

    /// Recomputes the topics' entry counts after restoring a snapshot.
    pub(crate) fn recount_topics(&mut self) {
        for (id, topic) in &mut self.topics {
            let topic = Arc::make_mut(topic);
            topic.facts = topic.partitions.iter().map(|partition| partition.facts.len() as u64).sum();
            topic.delayed = topic.partitions.iter().map(|partition| partition.schedule.len() as u64).sum();
            self.entries.keys += topic.keys.len();
            self.entries.age_keys(*id, topic);
            self.entries.age_producers(*id, topic);
            for (number, partition) in topic.partitions.iter().enumerate() {
                self.entries.count_facts((*id, Partition::from_index(number)), 0, partition.facts.len());
            }
        }
    }
}

/// When a group next has work in a partition, given the shard's downtime and missed time.
pub(super) fn next_timer(
    partition: &GroupPartition,
    clock: ClockOffsets,
    gaps_ms: u64,
    missed_ms: u64,
) -> Option<ClusterTime> {
    let other = partition.next_due(clock.gaps_ms(gaps_ms));
    let Some(deferred) = partition.next_deferred() else { return clock.timer(other) };

    let due = TopicTime::new(deferred.due.get().saturating_sub(clock.missed_ms(missed_ms)));
    Some(clock.cluster_time(other.map_or(due, |other| other.min(due))))
}
