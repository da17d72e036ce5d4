//! `PurgePath`: drops all unsettled messages of a path. Messages published afterwards are delivered as usual.

use super::moves;
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::state::{State, topic_of};
use mortarmq_delivery::MoveCount;
use mortarmq_types::{Partition, PathId};

pub(super) fn apply(state: &mut State, id: PathId, effects: &mut Vec<Effect>) -> Outcome {
    let Some(path) = state.paths.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    let partitions: Vec<Partition> =
        (0..state.topics[&path.topic].partitions.len()).map(Partition::from_index).collect();
    if path.group == QUEUE_GROUP && state.topics[&path.topic].keys.is_strict {
        topic_of(&mut state.topics, path.topic).expect("looked up above").keys.cleared_at = state.commit_index;
    }
    moves::begin(state, id, &partitions, effects, |partition, found, _, steps| {
        let facts = found.facts();
        let dropped = partition.purge(found.last_seq, &facts, &mut steps.left, &mut steps.moved, &mut steps.ended);
        MoveCount { dropped, ..MoveCount::default() }
    })
}
