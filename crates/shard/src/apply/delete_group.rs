//! `DeleteGroup`: deletes a group and drops its unsettled messages. The name can be reused for a new group.
//!
//! Its counters are deleted too, like those of a deleted topic. The ledger, which belongs to the topic, records all dropped
//! messages that were never offered, and as many of the offered ones as the step budget allows.

use super::reposition::{self, Steps};
use super::{delayed, trim};
use crate::dead_letter::DEAD_LETTER_GROUP;
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QueueSettingError;
use crate::state::{State, topic_of};
use mortarmq_types::{GroupId, Partition, Seq};

pub(super) fn apply(state: &mut State, id: GroupId, effects: &mut Vec<Effect>) -> Outcome {
    let Some(group) = state.groups.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    if group.name == DEAD_LETTER_GROUP && state.topics[&group.topic].holds_dead_letters() {
        return Outcome::Refused(Refusal::DeadLetterGroup);
    }
    if let Err(refusal) = state.topics[&group.topic].check_lock(None) {
        return Outcome::Refused(refusal);
    }
    if state.is_queue_in_use(group) {
        return Outcome::Refused(QueueSettingError::QueueInUse.into());
    }
    if state.has_byte_limit(group) {
        return Outcome::Refused(QueueSettingError::PositionUnderByteLimit.into());
    }
    if state.is_needed_queue(group) {
        return Outcome::Refused(QueueSettingError::NeededQueue.into());
    }

    let left = reposition::left_of(state.topics[&group.topic].partitions.len());
    Outcome::Repositioned { replayed: 0, dropped: end(state, id, left, effects), is_partial: false }
}

/// Deletes an existing group and returns its number of unsettled messages. Offered messages are recorded in the ledger
/// as far as the remaining steps allow.
pub(super) fn end(state: &mut State, id: GroupId, left: u32, effects: &mut Vec<Effect>) -> u64 {
    let last_work = state.last_work(id);
    super::parents::end_group(state, id);
    state.note_deletion(id);
    state.uncount(id);
    let group = state.groups.get_mut(&id).expect("looked up by the caller");
    let mut partitions = std::mem::take(&mut group.partitions);
    let (incarnation, group_name) = (group.topic, group.name.clone());
    let count = state.topics[&incarnation].partitions.len();
    if group.counts(&state.topics[&incarnation]) {
        state.groups_total -= 1;
        state.group_partitions_total -= count;
    }
    let mut steps = Steps { left, ..Steps::default() };
    let (mut dropped, mut held) = (0, Vec::new());
    for number in 0..count {
        let partition = partitions.take(number);
        let sources: Vec<Seq> = partition.sources().map(|(_, source)| source).collect();
        state.unpin(incarnation, Partition::from_index(number), &sources);
        let found = &state.topics[&incarnation].partitions[number];
        held.extend(partition.lowest_offered().filter(|seq| *seq < found.kept.first_seq).map(|_| number));
        dropped +=
            partition.delete(found.last_seq, &found.facts(), &mut steps.left, &mut steps.affected, &mut steps.ended);
        let number = Partition::from_index(number);
        state.timers.set(incarnation, (id, number), None);
        steps.book(state, id, number, effects);
    }
    let had_consumers = state.groups.remove(&id).is_some_and(|group| !group.consumers.is_empty());
    state.idle.set(incarnation, id, None);
    state.handovers.set(incarnation, id, None);
    let topic = topic_of(&mut state.topics, incarnation).expect("invariant 1: a group's topic exists");
    topic.groups.remove(&group_name);
    if let Some(ends) = last_work {
        state.end_work(incarnation, ends);
        effects.push(Effect::TopicProgressed(incarnation));
    }
    if had_consumers {
        state.note_consumer_ended(incarnation);
    }
    for number in 0..count {
        delayed::forget_without(state, incarnation, number);
    }
    // Some ended leases may not be reported, because the steps may have run out.
    for number in held {
        trim::let_go(state, incarnation, Partition::from_index(number), effects);
    }
    effects.push(Effect::GroupDeleted(id));
    dropped
}
