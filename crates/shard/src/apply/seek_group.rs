//! `SeekGroup`: moves a group's position. Seeking forwards drops the skipped messages; seeking backwards enqueues messages again.

use super::reposition;
use crate::command::SeekTarget;
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QueueSettingError;
use crate::rule::Rule;
use crate::state::State;
use mortarmq_types::{GroupId, Partition, Seq};
use std::collections::BTreeMap;

pub(super) fn apply(state: &mut State, id: GroupId, target: &SeekTarget, effects: &mut Vec<Effect>) -> Outcome {
    let Some(group) = state.groups.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    if state.has_byte_limit(group) && !matches!(target, SeekTarget::Latest) {
        return Outcome::Refused(QueueSettingError::PositionUnderByteLimit.into());
    }

    let count = state.topics[&group.topic].partitions.len();
    let all = |seq: Seq| (0..count).map(|number| (Partition::from_index(number), seq)).collect();
    // If a partition is listed twice, the last sequence wins.
    let places: BTreeMap<Partition, Seq> = match target {
        // A group moves back no further than the first retained message.
        SeekTarget::Earliest => all(Seq::FIRST),
        // The end of the partition at the time of this command.
        SeekTarget::Latest => all(Seq::MAX),
        SeekTarget::At(places) => places.iter().copied().collect(),
    };
    if let Some(unknown) = places.keys().find(|number| number.index() >= count) {
        let partitions = u16::try_from(count).expect("at most 1024 partitions");
        return Outcome::Refused(Refusal::UnknownPartition { requested: *unknown, partitions });
    }
    let partitions: Vec<Partition> = places.keys().copied().collect();
    if partitions.iter().any(|number| group.partitions[number.index()].is_repositioning()) {
        return Outcome::Refused(Refusal::RepositionInProgress);
    }

    if state.has(Rule::ReplayIsHistory) {
        note_replay(state, id, &places);
    }
    reposition::begin(state, id, &partitions, effects, |partition, found, number, steps| {
        let (to, facts) = (places[&number], found.facts());
        let seek = partition.seek(to, found.last_seq, &facts, &mut steps.left, &mut steps.affected, &mut steps.ended);
        seek.expect("no purge or seek is in progress, see above")
    })
}

/// Makes the settled messages that a seek brings back the group's history.
fn note_replay(state: &mut State, id: GroupId, places: &BTreeMap<Partition, Seq>) {
    let group = state.groups.get_mut(&id).expect("looked up by the caller");
    for (partition, to) in places {
        let stored = &state.topics[&group.topic].partitions[partition.index()];
        let settled_below = stored.settled_below(&group.partitions[partition.index()]);
        if *to < settled_below {
            group.extend_history(*partition, settled_below);
        }
    }
}
