//! `RaiseApplyVersion`: applies the commands after this one under a newer version of the rules. The version never decreases.

use super::trim;
use crate::effect::Effect;
use crate::outcome::Outcome;
use crate::state::{State, topic_of};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use std::sync::Arc;

pub(super) fn apply(state: &mut State, version: u32, effects: &mut Vec<Effect>) -> Outcome {
    // Until the cluster defaults are written, there is no version to raise. The leader retries.
    let Some(defaults) = &mut state.defaults else { return Outcome::Done };
    let before = defaults.apply_version;
    defaults.apply_version = before.max(version);
    if before < 2 && version >= 2 {
        retain_until_due(state);
        free_emptied_partitions(state, effects);
    }
    if before < 3 && version >= 3 {
        unmark_due_times(state);
    }
    if before < 4 && version >= 4 {
        for id in state.topics.keys().copied().collect::<Vec<_>>() {
            begin_version_4(state, id, effects);
        }
    }
    Outcome::Done
}

/// Under version 3, queue settings governed only the group `default`, retries counted toward `max_passed_over`, and no topic knew
/// whether it had keys.
pub(super) fn begin_version_4(state: &mut State, id: TopicIncarnation, effects: &mut Vec<Effect>) {
    state.add_stored_workers(id);
    let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
    if topic.partitions.iter().any(|stored| stored.last_seq > Seq::ZERO) {
        topic.note_first_key(&mut state.paths);
    }

    for path in state.topics[&id].paths.values() {
        state.paths.get_mut(path).expect("invariant 1: a topic's groups exist").settings.1.exempts_retries = true;
        effects.push(Effect::PathMoved(*path));
    }
}

/// Under version 1, a partition kept its newest segment even if all of its messages were trimmed. No later trim would free it.
fn free_emptied_partitions(state: &State, effects: &mut Vec<Effect>) {
    for (id, topic) in &state.topics {
        for (number, partition) in topic.partitions.iter().enumerate() {
            if partition.last_seq > Seq::ZERO && partition.kept.first_seq > partition.last_seq {
                trim::let_go(state, *id, Partition::from_index(number), effects);
            }
        }
    }
}

/// Under version 2, the marks held future due times, even of purged messages. The schedule has those that still matter.
fn unmark_due_times(state: &mut State) {
    for topic in state.topics.values_mut() {
        let now = topic.clock.read(state.time, state.gaps_ms, state.missed_ms).cluster;
        for number in 0..topic.partitions.len() {
            if topic.partitions[number].kept.stored_at > now {
                Arc::make_mut(topic).partition_mut(number).expect("counted above").kept.cap(now);
            }
        }
    }
}

/// Under version 1, the retention of a delayed message started when it was stored. Moves that start to its partition's latest
/// due time, which takes no step per message.
fn retain_until_due(state: &mut State) {
    let ids: Vec<_> = state.topics.iter().filter(|(_, topic)| topic.delayed > 0).map(|(id, _)| *id).collect();
    for id in ids {
        let topic = topic_of(&mut state.topics, id).expect("listed above");
        for number in 0..topic.partitions.len() {
            let schedule = &topic.partitions[number].schedule;
            if let Some((lowest, due)) = schedule.lowest().zip(schedule.latest_due()) {
                topic.partition_mut(number).expect("counted above").kept.postpone(lowest, due);
            }
        }
    }
}
