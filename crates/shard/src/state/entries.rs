//! Accounting of the state that counts toward `state_entries_max` (failure rule 9), which excludes the topics and groups
//! themselves, and of which entries are oldest. All of it is derived from the rest of the state.

use super::Topic;
use super::timers::{ByTopic, GroupPartitionId, Timers};
use mortarmq_types::{Partition, TopicIncarnation};
use std::collections::{BTreeMap, BTreeSet};

/// Counts and ages of state entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    /// Cached index entries of all partitions.
    pub facts: u64,
    /// Idempotency keys of all topics.
    pub keys: u64,
    /// Offered but unsettled messages, and settle runs, of all groups, and the due marks of all links.
    pub groups: u64,
    /// Each topic's share of `groups`. Topics with none are absent.
    pub(crate) of_groups: BTreeMap<TopicIncarnation, u64>,
    /// Partitions with cached index entries, by topic.
    pub(crate) with_facts: BTreeMap<TopicIncarnation, BTreeSet<Partition>>,
    /// When the oldest idempotency key of each topic was first used.
    pub(crate) key_ages: Timers<TopicIncarnation>,
    /// The last use of each topic's longest-idle producer.
    pub(crate) producer_ages: Timers<TopicIncarnation>,
    /// The start time of the oldest settle run, per group and partition.
    pub(crate) run_ages: ByTopic<GroupPartitionId>,
}

impl Entries {
    /// Records a change in a partition's number of index entries.
    pub(crate) fn count_facts(&mut self, place: (TopicIncarnation, Partition), before: usize, after: usize) {
        self.facts = self.facts - before as u64 + after as u64;
        if before != 0 && after == 0 {
            let Some(partitions) = self.with_facts.get_mut(&place.0) else { return };
            partitions.remove(&place.1);
            if partitions.is_empty() {
                self.with_facts.remove(&place.0);
            }
        } else if before == 0 && after != 0 {
            self.with_facts.entry(place.0).or_default().insert(place.1);
        }
    }

    /// Records a change in the number of entries held by a topic's groups and links.
    pub(crate) fn count_groups(&mut self, topic: TopicIncarnation, before: u64, after: u64) {
        if before == after {
            return;
        }
        self.groups = self.groups - before + after;
        let Some(of_topic) = self.of_groups.get_mut(&topic) else {
            self.of_groups.insert(topic, after);
            return;
        };
        *of_topic = *of_topic - before + after;
        if *of_topic == 0 {
            self.of_groups.remove(&topic);
        }
    }

    /// Records a change in a topic's idempotency keys.
    pub(crate) fn age_keys(&mut self, id: TopicIncarnation, topic: &Topic) {
        self.key_ages.set(id, topic.clock.timer(topic.keys.oldest()));
    }

    /// Records a change in a topic's producer streams.
    pub(crate) fn age_producers(&mut self, id: TopicIncarnation, topic: &Topic) {
        self.producer_ages.set(id, topic.clock.timer(topic.producers.oldest_filed()));
    }

    /// The first partition with cached index entries.
    pub(crate) fn first_with_facts(&self) -> Option<(TopicIncarnation, Partition)> {
        let (topic, partitions) = self.with_facts.first_key_value()?;
        partitions.first().map(|partition| (*topic, *partition))
    }
}
