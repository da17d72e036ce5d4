//! `PurgeGroup`: drops all unsettled messages of a group. Messages published afterwards are delivered as usual.
//!
//! `PurgeTopic` does the same for the groups that are created later.

use super::{delayed, reposition};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::state::{State, topic_of};
use mortarmq_delivery::RepositionCount;
use mortarmq_types::{GroupId, Partition, TopicIncarnation};

pub(super) fn apply(state: &mut State, id: GroupId, effects: &mut Vec<Effect>) -> Outcome {
    let Some(group) = state.groups.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    let partitions: Vec<Partition> =
        (0..state.topics[&group.topic].partitions.len()).map(Partition::from_index).collect();
    if group.name == QUEUE_GROUP && state.topics[&group.topic].keys.is_strict {
        topic_of(&mut state.topics, group.topic).expect("looked up above").keys.cleared_at = state.commit_index;
    }
    reposition::begin(state, id, &partitions, effects, |partition, found, _, steps| {
        let facts = found.facts();
        let dropped = partition.purge(found.last_seq, &facts, &mut steps.left, &mut steps.affected, &mut steps.ended);
        RepositionCount { dropped, ..RepositionCount::default() }
    })
}

/// Reports messages as dropped only if the topic has no group, whose own purge would report them.
pub(super) fn apply_to_later(state: &mut State, id: TopicIncarnation, effects: &mut Vec<Effect>) -> Outcome {
    let Some(topic) = state.topics.get(&id) else { return Outcome::Refused(Refusal::UnknownTopic) };
    let (dropped, partitions) =
        if topic.groups.is_empty() { (topic.unclaimed(), topic.partitions.len()) } else { (0, 0) };

    state.note_purge(id);
    (0..partitions).for_each(|number| delayed::forget_without(state, id, number));
    effects.push(Effect::TopicProgressed(id));
    Outcome::Repositioned { replayed: 0, dropped, is_partial: false }
}
