//! A new group receives nothing that a deleted group of its name had settled, or that was purged from its topic (P6).
//!
//! A consumer creates its group again with its next poll. So the group `default` of a work queue cannot be deleted once it has had a
//! consumer, which also keeps the outcomes of its jobs. Any other group, and one that expires, leaves its name. The next group of that
//! name starts after the messages that it had settled or that were dropped with it. A purge leaves [`EVERY_NAME`].

use mortarmq_delivery::GroupPartition;
use mortarmq_types::{GroupId, KeyHash, Seq, TopicIncarnation};

use crate::queue::QUEUE_GROUP;
use crate::record::key_hash;
use crate::retention::Kept;
use crate::rule::Rule;
use crate::settings::Preset;
use crate::state::{Group, PartitionState, State, Topic, topic_of};

/// A deleted group, in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeletedGroup {
    /// The hash of its name.
    pub(crate) name: KeyHash,
    /// The partition's next sequence at the deletion.
    pub(crate) end: Seq,
}

impl Kept {
    /// The earliest message for a new group of this name.
    pub(crate) fn earliest_for(&self, group: &str) -> Seq {
        let names = [key_hash(group.as_bytes()), EVERY_NAME];
        let ends = self.deleted_groups.iter().filter(|deleted| names.contains(&deleted.name));
        ends.map(|deleted| deleted.end).fold(self.first_seq, Seq::max)
    }

    /// The first message that waits for a group, in a topic that has none.
    pub(crate) fn first_unfinished(&self) -> Seq {
        self.earliest_for(QUEUE_GROUP).max(self.finished_below)
    }
}

impl PartitionState {
    /// The state with which a missing group `default` would be created.
    #[must_use]
    pub fn future_queue(&self) -> GroupPartition {
        GroupPartition::new(self.kept.earliest_for(QUEUE_GROUP))
    }
}

impl Topic {
    /// The number of messages that a missing group `default` would start with.
    #[must_use]
    pub fn unclaimed(&self) -> u64 {
        self.partitions.iter().map(|it| it.last_seq.next().above(it.kept.earliest_for(QUEUE_GROUP))).sum()
    }
}

impl State {
    /// Whether a group is the `default` of a work queue, and has had a consumer.
    pub(crate) fn is_queue_in_use(&self, group: &Group) -> bool {
        group.name == QUEUE_GROUP && !group.is_unread && self.is_of_work_queue(group)
    }

    /// Records where a group ends, before it is deleted. One that has settled nothing leaves nothing to repeat.
    pub(crate) fn note_deletion(&mut self, id: GroupId) {
        let group = &self.groups[&id];
        let counters = self.counters(group);
        let is_remembered = self.has(Rule::EveryDeletedGroupRepeatsNothing) || self.is_of_work_queue(group);
        if is_remembered && counters.delivered + counters.dropped + counters.dlq > 0 {
            self.end_name(group.topic, key_hash(group.name.as_bytes()));
        }
    }

    /// Makes every later group of a topic start after its present messages.
    pub(crate) fn note_purge(&mut self, id: TopicIncarnation) {
        self.end_name(id, EVERY_NAME);
    }

    fn end_name(&mut self, id: TopicIncarnation, name: KeyHash) {
        let topic = topic_of(&mut self.topics, id).expect("looked up by the caller");
        for number in 0..topic.partitions.len() {
            let end = topic.partitions[number].last_seq.next();
            if end == topic.partitions[number].kept.first_seq {
                continue;
            }

            let deleted = &mut topic.partition_mut(number).expect("counted above").kept.deleted_groups;
            deleted.retain(|earlier| earlier.name != name && name != EVERY_NAME);
            if deleted.len() == DELETED_GROUPS_MAX {
                // A purge has removed all earlier names, so it can only be first.
                deleted.remove(usize::from(deleted[0].name == EVERY_NAME));
            }
            deleted.push(DeletedGroup { name, end });
        }
    }

    /// Whether a group's topic has the preset `jobs`, or is a queue of AMQP or SQS. Only those two protocols store a profile.
    fn is_of_work_queue(&self, group: &Group) -> bool {
        self.has(Rule::DeletedGroupRepeatsNothing)
            && (matches!(self.topics[&group.topic].settings.preset(), Preset::Jobs | Preset::Amqp)
                || self.listing(group.topic).profile.version != 0)
    }
}

/// Stands for all groups. It is the hash of the empty name, which no group has.
const EVERY_NAME: KeyHash = KeyHash::NONE;
/// The most names that a partition remembers (4 KiB).
pub(crate) const DELETED_GROUPS_MAX: usize = 256;
