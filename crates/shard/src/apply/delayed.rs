//! Delayed messages that become due: notifies their topic once, and unschedules them when every group has passed them.

use super::evict;
use crate::command::STEPS_MAX;
use crate::effect::Effect;
use crate::rule::Rule;
use crate::schedule::all_until;
use crate::state::{State, topic_of};
use mortarmq_delivery::LeaseOutcome;
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

/// Notifies the groups of topics whose delayed messages are due. A topic without groups removes them from its schedule
/// instead, so later groups see ordinary messages. Work beyond the budget continues in the next batch.
pub(super) fn tell_due(state: &mut State, budget: &mut u32, effects: &mut Vec<Effect>) {
    while *budget > 0 {
        let Some((id, number)) = state.delays.due(state.delay_time(state.time)) else { return };
        let now = state.now(&state.topics[&id]).delay;
        *budget -= 1;
        let has_groups = !state.topics[&id].groups.is_empty();
        if !has_groups {
            state.keep_due_times(id, number.index(), all_until(now), *budget);
        }

        let topic = topic_of(&mut state.topics, id).expect("invariant 6: timers are removed with their topic");
        let mut gone = 0;
        let partition = topic.partition_mut(number.index()).expect("invariant 6: timers refer to existing partitions");
        if has_groups {
            effects.push(Effect::TopicProgressed(id));
        } else {
            let forgotten = partition.schedule.forget_to(all_until(now), *budget);
            *budget -= forgotten;
            state.delayed -= u64::from(forgotten);
            gone = u64::from(forgotten);
        }
        if has_groups || !partition.schedule.has_due(now) {
            partition.schedule.tell(now);
        }
        topic.delayed -= gone;
        state.retime_delays(id, number);
    }
}

/// Removes the delayed messages that every group of the topic has seen fall due, at most [`STEPS_MAX`].
pub(super) fn forget_passed(state: &mut State, id: TopicIncarnation, number: usize) {
    let groups = state.topics[&id].groups.values();
    let Some(lowest) = groups.map(|group| state.groups[group].partitions[number].due_position()).min() else { return };
    if state.topics[&id].partitions[number].schedule.next_after(Default::default()).is_none_or(|next| next.at > lowest)
    {
        return;
    }

    state.keep_due_times(id, number, lowest, STEPS_MAX);
    let topic = topic_of(&mut state.topics, id).expect("looked up above");
    let partition = topic.partition_mut(number).expect("looked up above");
    let gone = u64::from(partition.schedule.forget_to(lowest, STEPS_MAX));
    topic.delayed -= gone;
    state.delayed -= gone;
    state.retime_delays(id, Partition::from_index(number));
}

/// Lets the groups that do not work take in the due messages, as their next receive would. Otherwise an abandoned group would keep
/// every delayed message in the schedule, until the producers are refused.
pub(super) fn catch_up(state: &mut State, id: TopicIncarnation, number: usize, effects: &mut Vec<Effect>) {
    let topic = &state.topics[&id];
    if topic.partitions[number].schedule.len() < CATCH_UP_FROM || !state.has(Rule::ReadQueueWorksAlone) {
        return;
    }

    let now = state.now(topic);
    let is_behind = |group: &&GroupId| {
        let group = &state.groups[group];
        let next = || {
            group.partitions[number].next_due_below(
                Seq::MAX,
                &state.rules(group, number),
                &topic.partitions[number].facts(),
                now,
            )
        };
        !state.is_worker(group) && next().is_some()
    };
    // One group at a time bounds the work of a command.
    let Some(&behind) = topic.groups.values().find(is_behind) else { return };

    state.refresh_activity(behind);
    let rules = state.rules(&state.groups[&behind], number);
    let facts = state.topics[&id].partitions[number].facts();
    let own = state.groups.get_mut(&behind).expect("found above").partitions.make(number);
    let mut outcome = LeaseOutcome::default();
    own.offer_due_below(Seq::MAX, STEPS_MAX, &rules, &facts, now, &mut outcome);

    let partition = Partition::from_index(number);
    forget_passed(state, id, number);
    state.retime(behind, partition);
    evict::report(state, behind, partition, &outcome.dropped, effects);
    effects.push(Effect::GroupProgressed(behind));
}

/// Removes the delayed messages that only a deleted group still needed. If it was the last group, due messages are
/// announced again, so that the next batches remove them.
pub(super) fn forget_without(state: &mut State, id: TopicIncarnation, number: usize) {
    let found = &state.topics[&id];
    if !found.groups.is_empty() {
        return forget_passed(state, id, number);
    }
    if found.partitions[number].schedule.is_empty() {
        return;
    }

    let apply_version = state.defaults().apply_version;
    let topic = topic_of(&mut state.topics, id).expect("looked up above");
    let partition = topic.partition_mut(number).expect("looked up above");
    partition.schedule.tell_again();
    if Rule::RetentionFollowsSchedule.is_in_force(apply_version) {
        partition.kept.abandoned_below = partition.last_seq.next();
    }
    state.retime_delays(id, Partition::from_index(number));
}

/// A shorter schedule is not worth a search for groups that are behind.
const CATCH_UP_FROM: usize = 512;

#[cfg(test)]
mod tests;
