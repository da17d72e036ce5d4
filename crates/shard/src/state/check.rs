//! Assertions of the shard's invariants.

use super::entries::Entries;
use super::links::Link;
use super::{Group, State, dead_letters_fault};
use crate::names::name_key;
use crate::settings::{Setting, SettingsPatch};
use mortarmq_types::{GroupId, Partition, Seq};

impl State {
    /// Asserts every numbered invariant of the shard and its components.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        assert_eq!(self.names.len(), self.topics.len(), "invariant 1");
        assert_eq!(self.catalog.topics().len(), self.topics.len(), "catalog invariant 1");
        self.catalog.check();
        self.check_forwarding();
        self.move_tasks.check(|source| self.topics.contains_key(&source));
        self.recurring.check(|topic| self.topic_by_name(topic).is_some());
        for (incarnation, topic) in &self.topics {
            let listed = self.catalog.topic(&topic.name).map(|listing| (listing.id, listing.schema_version()));
            assert_eq!(listed, Some((*incarnation, topic.schema_version)), "catalog invariant 1");
            assert_eq!(self.names.get(&name_key(&topic.name)), Some(incarnation), "invariant 1");
            assert!(topic.groups.iter().all(|(_, group)| self.groups[group].topic == *incarnation), "invariant 1");
            topic.producers.check();
            topic.parents.check(|parent| topic.may_have(parent));
            assert!(self.has_valid_sizes(topic), "the sizes of the messages in {incarnation}");
            for (number, partition) in topic.partitions.iter().enumerate() {
                partition.facts.check(partition.last_seq);
                partition.schedule.check(partition.last_seq);
                partition.kept.check(partition.last_seq, partition.bytes);
                let lowest = partition.schedule.first_among(Seq::ZERO..partition.kept.first_seq);
                assert_eq!(lowest, None, "retention, invariant 2: a delayed message is not retained");
                let place = (*incarnation, Partition::from_index(number));
                let due = self.delays.time(place.0, place.1);
                assert_eq!(due, topic.clock.delay_timer(partition.schedule.next_due()), "invariant 6: {place:?}");
            }
            assert_eq!(dead_letters_fault(topic, &self.topics, &self.names, &self.groups), None, "invariant 7");
        }
        self.check_pins();
        self.check_lifetimes();
        self.check_links();
        self.check_exchanges();
        self.check_traffic();
        self.ties.check(|topic| self.topics.contains_key(&topic));
        self.check_moves();
        assert_eq!(self.placement_fault(), None, "placement, invariant 2");
        assert!(self.topics.keys().all(|incarnation| *incarnation <= self.last_topic), "invariant 2");
        assert!(self.groups.keys().all(|group| self.may_have_assigned(*group)), "invariant 2");
        for (id, group) in self.groups.iter() {
            self.check_group(*id, group);
            assert_eq!(self.changed_settings(group, &SettingsPatch::default()), group.settings, "invariant 14");
        }
        self.timers.check();
        self.delays.check();
        self.idle.check();
        self.handovers.check();
        self.entries.run_ages.check();
        self.check_entries();
        self.check_catalog();
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        let delayed: usize = partitions.map(|partition| partition.schedule.len()).sum();
        assert_eq!(self.delayed, delayed as u64, "invariant 6: delayed messages");
    }

    /// Asserts that topics and groups are counted toward their limits, and that no state refers to a deleted topic.
    fn check_catalog(&self) {
        let counted = || self.groups.values().filter(|group| group.counts(&self.topics[&group.topic]));
        let read = || counted().map(|group| group.topic).chain(self.links.live.values().map(|link| link.parent));
        assert_eq!(self.groups_total, read().count(), "invariant 10: groups");
        let partitions: usize = read().map(|topic| self.topics[&topic].partitions.len()).sum();
        assert_eq!(self.group_partitions_total, partitions, "invariant 10: group partitions");
        let made = self.topics.values().filter(|topic| !topic.holds_dead_letters());
        let priorities: usize = made.clone().map(|topic| usize::from(topic.settings.max_priority())).sum();
        assert_eq!(self.priorities_total, priorities, "invariant 10: priorities");
        let partitions: usize = made.map(|topic| topic.partitions.len()).sum();
        assert_eq!(self.partitions_total, partitions, "invariant 10: partitions");
        let Entries { of_groups, with_facts, run_ages, .. } = &self.entries;
        let timed =
            self.timers.topics().chain(self.delays.topics()).chain(self.idle.topics()).chain(self.handovers.topics());
        let kept = run_ages.topics().chain(of_groups.keys().copied()).chain(with_facts.keys().copied());
        for id in timed.chain(kept) {
            assert!(self.topics.contains_key(&id), "invariant 12: {id} is deleted");
        }
    }

    fn check_group(&self, id: GroupId, group: &Group) {
        let topic = &self.topics[&group.topic];
        assert_eq!(topic.groups.get(&group.name), Some(&id), "invariant 1");
        group.partitions.check(topic.partitions.len());
        group.check_activity(topic);
        for (partition, state) in group.partitions_of(topic) {
            partition.check(state.last_seq);
            partition.check_delayed(state.schedule.places());
            let (kept, bound) = (state.kept.first_seq, partition.kept_from());
            assert!(bound >= kept, "retention, invariant 2: the partition starts at {kept}, but a group at {bound}");
            let (now, granted_at) = (self.position(), partition.latest_grant());
            assert!(granted_at <= now, "invariant 2, P10: a lease of {granted_at:?} at {now:?}");
        }
        assert_eq!(group.consumers, group.find_consumers().collect(), "the consumers of {id}");
        assert_eq!(group.alone_fault(), None, "invariant 11: {id}");
        let places = (group.settings.get(Setting::Type) == 1).then_some(topic.partitions.len());
        assert_eq!(group.assignment.as_ref().map(|it| it.owners.len()), places, "invariant 13: {id}");
        assert_eq!(group.assignment.as_ref().and_then(|it| it.fault(group)), None, "P5: the owners of {id}");
        assert_eq!(
            self.handovers.time(group.topic, id),
            group.handover_timer(topic, self.gaps_ms),
            "invariant 13: {id}"
        );
        assert_eq!(group.idle_since.is_some(), group.members.is_empty(), "invariant 9: {id}");
        assert_eq!(self.idle.time(group.topic, id), group.expiry_timer(topic), "invariant 9: {id} expires");
        let held: u64 = group.partitions.made().map(|(_, partition)| partition.in_flight()).sum();
        let pushed: u64 = group.members.values().map(|member| u64::from(member.held_messages)).sum();
        assert!(pushed <= held, "invariant 3: consumers hold {pushed} pushed messages, but {held} are leased");
        let counters = self.counters(group);
        assert_eq!(counters.difference(), 0, "P9: {counters:?}");
        for (number, partition) in group.partitions.made() {
            let place = (id, Partition::from_index(number));
            let due = self.timers.time(group.topic, place);
            assert_eq!(
                due,
                super::derive::next_timer(partition, topic.clock, self.gaps_ms, self.missed_ms),
                "invariant 5: {place:?}"
            );
        }
    }

    /// Asserts that the entry counters match the state.
    fn check_entries(&self) {
        let partitions = || self.topics.values().flat_map(|topic| &topic.partitions);
        let facts: usize = partitions().map(|partition| partition.facts.len()).sum();
        assert_eq!(self.entries.facts, facts as u64, "invariant 10: index entries");
        let keys: u64 = self.topics.values().map(|topic| topic.keys.len()).sum();
        assert_eq!(self.entries.keys, keys + self.routing.key_entries(), "invariant 10: idempotency keys");
        let producers: u64 = self.topics.values().map(|topic| topic.producers.entries()).sum();
        assert_eq!(self.producer_entries, producers + self.routing.producer_entries(), "invariant 10: producers");
        let of_groups = self.groups.values().flat_map(|group| group.partitions.made());
        let groups: u64 = of_groups.map(|(_, partition)| partition.kept_entries()).sum();
        let marks: u64 = self.links.live.values().map(|link| link.marks()).sum();
        assert_eq!(self.entries.groups, groups + marks, "invariant 10: state entries of groups");
        for (id, topic) in &self.topics {
            topic.keys.check();
            let profile = &self.listing(*id).profile;
            let copies = (&topic.dead_letter_topic, topic.keys.is_strict);
            assert_eq!(copies, (&profile.dead_letter_topic, profile.has_strict_keys), "the profile of {id}");
            let facts: usize = topic.partitions.iter().map(|partition| partition.facts.len()).sum();
            assert_eq!(topic.facts, facts as u64, "invariant 10: index entries of {id}");
            let delayed: usize = topic.partitions.iter().map(|partition| partition.schedule.len()).sum();
            assert_eq!(topic.delayed, delayed as u64, "invariant 6: delayed messages of {id}");
            let groups = topic.groups.values().flat_map(|group| self.groups[group].partitions.made());
            let groups: u64 = groups.map(|(_, partition)| partition.kept_entries()).sum();
            let of_groups = self.entries.of_groups.get(id).copied().unwrap_or_default();
            let marks: u64 = self.links_from(topic).map(Link::marks).sum();
            assert_eq!(of_groups, groups + marks, "invariant 10: state entries of the groups of {id}");
            let used = topic.clock.timer(topic.keys.oldest());
            assert_eq!(self.entries.key_ages.time(*id), used, "invariant 10: keys of {id}");
            let filed = topic.clock.timer(topic.producers.oldest_filed());
            assert_eq!(self.entries.producer_ages.time(*id), filed, "invariant 10: producers of {id}");
            for (number, partition) in topic.partitions.iter().enumerate() {
                let with_facts = self.entries.with_facts.get(id);
                let is_there = with_facts.is_some_and(|it| it.contains(&Partition::from_index(number)));
                assert_eq!(
                    is_there,
                    !partition.facts.is_empty(),
                    "invariant 10: index entries of {id}, partition {number}"
                );
            }
        }
    }
}
