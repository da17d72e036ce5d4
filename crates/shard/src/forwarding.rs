//! The positions of the forwarder, which routes dead letters to their topic's dead-letter exchange.
//!
//! Apply cannot read a record, so a dead letter is first stored in its dead-letter topic. The leader reads it there and proposes
//! [`Forward`](crate::command::Forward). A partition has a position only while dead letters wait, so idle topics cost nothing.
//!
//! # Invariants
//! 1. Each position is a retained message of a dead-letter topic.

use imbl::OrdMap;
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

use crate::names::source_name;
use crate::state::{State, Topic};

/// A partition of a dead-letter topic.
pub type ForwardKey = (TopicIncarnation, Partition);

/// The next dead letter to forward in each partition. The map is persistent, so a snapshot shares it.
pub type Forwarding = OrdMap<ForwardKey, Seq>;

impl State {
    /// Whether dead letters of this topic wait for the forwarder, or are about to.
    #[must_use]
    pub fn is_forwarding(&self, source: TopicIncarnation) -> bool {
        let Some(topic) = self.topics.get(&source) else { return false };
        if self.dead_letters_of(source).is_some_and(|id| self.forwarding_of(id).next().is_some()) {
            return true;
        }

        // Evictions, and the ends of a departed member's leases, can take several batches.
        let has_more = |id: &GroupId| {
            let group = &self.groups[id];
            self.forwards(group)
                && (!self.overflow(group).is_zero() || self.ending.iter().any(|(other, ..)| other == id))
        };
        topic.keeps_expired() && topic.groups.values().any(has_more)
    }

    /// The topic whose dead letters this one holds.
    #[must_use]
    pub fn source_of(&self, dead_letters: TopicIncarnation) -> Option<&Topic> {
        Some(self.topic_by_name(source_name(&self.topics.get(&dead_letters)?.name)?)?.1)
    }

    /// Forgets the positions in a deleted topic.
    pub(crate) fn end_forwarding(&mut self, dead_letters: TopicIncarnation) {
        for (key, _) in self.forwarding_of(dead_letters).collect::<Vec<_>>() {
            self.forwarding.remove(&key);
        }
    }

    /// Whether a position would satisfy invariant 1.
    pub(crate) fn can_forward_from(&self, (topic, partition): ForwardKey, seq: Seq) -> bool {
        let topic = self.topics.get(&topic).filter(|topic| topic.holds_dead_letters());
        let found = topic.and_then(|topic| topic.partitions.get(partition.index()));

        found.is_some_and(|found| (found.kept.first_seq..=found.last_seq).contains(&seq))
    }

    /// Asserts invariant 1.
    pub(crate) fn check_forwarding(&self) {
        for (key, seq) in &self.forwarding {
            assert!(self.can_forward_from(*key, *seq), "invariant 1, P4: the forwarder cannot read {seq} of {key:?}");
        }
    }

    /// The positions in a dead-letter topic.
    pub(crate) fn forwarding_of(&self, topic: TopicIncarnation) -> impl Iterator<Item = (ForwardKey, Seq)> {
        self.forwarding.range((topic, Partition::ZERO)..=(topic, Partition::MAX)).map(|(key, seq)| (*key, *seq))
    }
}

/// The longest time for which a user's deletion of a topic waits for the forwarder or a link.
pub const DELETE_WAIT_MS: u64 = 5000;
