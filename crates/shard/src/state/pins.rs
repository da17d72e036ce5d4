//! Pinned dead letters: those whose payload a redriven message still needs.

use super::groups::Groups;
use super::{PartitionState, State, Topic, topic_of};
use crate::names::{dead_letter_name, name_key};
use mortarmq_delivery::ChunkedMap;
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation, mutant};
use std::collections::BTreeMap;

/// The pinned dead letters of one partition of one dead-letter topic, by sequence.
pub(crate) type Pins = ChunkedMap<Seq, GroupId>;

impl PartitionState {
    /// The lowest dead letter that a redriven message is read from. Its segment and all later ones must be kept.
    ///
    /// # Source
    /// P4.
    #[must_use]
    pub fn lowest_pin(&self) -> Option<Seq> {
        self.pins.first().map(|(seq, _)| *seq)
    }

    /// Whether a redriven message is read from this dead letter.
    #[must_use]
    pub fn is_pinned(&self, seq: Seq) -> bool {
        self.pins.contains_key(&seq)
    }
}

impl State {
    /// Unpins the dead letters of the redriven messages that a group has settled in a partition since the last call.
    /// Call it only if there are any, because it copies a partition that the image of a move shares.
    pub(super) fn unpin_freed(&mut self, id: GroupId, number: Partition) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let (freed, topic) = (group.partitions.make(number.index()).take_freed(), group.topic);
        mutant!(PinKept, return);
        self.unpin(topic, number, &freed);
    }

    /// Unpins dead letters of a topic.
    pub(crate) fn unpin(&mut self, source: TopicIncarnation, number: Partition, freed: &[Seq]) {
        if freed.is_empty() {
            return;
        }
        let dead_letters =
            self.dead_letters_of(source).expect("invariant 8: redriven messages have a dead-letter topic");
        let topic = topic_of(&mut self.topics, dead_letters).expect("invariant 1: a name refers to a topic");
        let partition =
            topic.partition_mut(number.index()).expect("invariant 7: a dead-letter topic has its source's partitions");
        for seq in freed {
            let group = partition.pins.remove(seq);
            assert!(group.is_some(), "invariant 8: dead letter {seq} is unpinned but was not pinned");
            if *seq < partition.kept.first_seq {
                self.unpinned.insert((dead_letters, number));
            }
        }
    }

    pub(super) fn check_pins(&self) {
        let pinned = self.topics.iter().flat_map(|(id, topic)| {
            (0..).zip(&topic.partitions).flat_map(move |(number, partition)| {
                partition.pins.iter().map(move |(seq, group)| ((*id, number, *seq), *group))
            })
        });
        let pinned: BTreeMap<(TopicIncarnation, usize, Seq), GroupId> = pinned.collect();
        let mut needed = BTreeMap::new();
        for (id, group) in self.groups.iter() {
            for (number, partition) in group.partitions.made() {
                for (seq, source) in partition.sources() {
                    let dead_letters =
                        self.dead_letters_of(group.topic).expect("invariant 8: the dead-letter topic exists");
                    let twice = needed.insert((dead_letters, number, source), *id);
                    assert_eq!(twice, None, "invariant 8: {source} is the source of {seq} and of another message");
                }
            }
        }
        assert_eq!(pinned, needed, "invariant 8: the pinned dead letters are the sources of redriven messages");
    }
}

/// Derives the pins from the groups, by dead-letter topic and partition. Fails with the group and sequence of an invalid source.
pub(crate) fn pins_of<T: std::borrow::Borrow<Topic>>(
    topics: &BTreeMap<TopicIncarnation, T>,
    names: &BTreeMap<String, TopicIncarnation>,
    groups: &Groups,
) -> Result<BTreeMap<(TopicIncarnation, usize), Pins>, (GroupId, Seq)> {
    let mut pins: BTreeMap<(TopicIncarnation, usize), Pins> = BTreeMap::new();
    for (id, group) in groups.iter() {
        for (number, partition) in group.partitions.made() {
            for (_, source) in partition.sources() {
                let name = name_key(&dead_letter_name(&topics[&group.topic].borrow().name));
                let dead_letters = names.get(&name).ok_or((*id, source))?;
                let last = topics[dead_letters].borrow().partitions.get(number).map(|partition| partition.last_seq);
                let is_there = last.is_some_and(|last| source <= last);
                if !is_there || pins.entry((*dead_letters, number)).or_default().insert(source, *id).is_some() {
                    return Err((*id, source));
                }
            }
        }
    }
    Ok(pins)
}
