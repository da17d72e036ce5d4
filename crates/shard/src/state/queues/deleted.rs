//! Deleting a group of a work queue repeats nothing, from apply version 5 on (P6).
//!
//! A consumer creates its group again with its next poll. So the group `default` cannot be deleted once it has had a consumer,
//! which also keeps the outcomes of its jobs. Any other group, and one that expires, leaves its name. The next group of that name starts
//! after the messages that it had settled or that were dropped with it.

use mortarmq_delivery::GroupPartition;
use mortarmq_types::{GroupId, KeyHash, Seq};

use crate::queue::QUEUE_GROUP;
use crate::record::key_hash;
use crate::retention::Kept;
use crate::rule::Rule;
use crate::settings::Preset;
use crate::state::{Group, PartitionState, State, topic_of};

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
        let name = key_hash(group.as_bytes());
        self.deleted_groups.iter().find(|deleted| deleted.name == name).map_or(self.first_seq, |deleted| deleted.end)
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

impl State {
    /// Whether a group is the `default` of a work queue, and has had a consumer.
    pub(crate) fn is_queue_in_use(&self, group: &Group) -> bool {
        group.name == QUEUE_GROUP && !group.is_unread && self.is_of_work_queue(group)
    }

    /// Records where a group ends, before it is deleted. One that has settled nothing leaves nothing to repeat.
    pub(crate) fn note_deletion(&mut self, id: GroupId) {
        let group = &self.groups[&id];
        let counters = self.counters(group);
        if !self.is_of_work_queue(group) || counters.delivered + counters.dropped + counters.dlq == 0 {
            return;
        }

        let name = key_hash(group.name.as_bytes());
        let topic = topic_of(&mut self.topics, group.topic).expect("invariant 1: a group's topic exists");
        for number in 0..topic.partitions.len() {
            let end = topic.partitions[number].last_seq.next();
            if end == topic.partitions[number].kept.first_seq {
                continue;
            }

            let deleted = &mut topic.partition_mut(number).expect("counted above").kept.deleted_groups;
            deleted.retain(|earlier| earlier.name != name);
            if deleted.len() == DELETED_GROUPS_MAX {
                deleted.remove(0);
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

/// The most names that a partition remembers (4 KiB).
pub(crate) const DELETED_GROUPS_MAX: usize = 256;
