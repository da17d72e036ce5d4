//! Applies a batch's timestamp: advances the clock and processes the deadlines that are due.

use super::reposition::Steps;
use super::{delayed, delete_group, ends, handover};
use crate::command::{BatchTime, STEPS_MAX};
use crate::effect::Effect;
use crate::rule::Rule;
use crate::state::State;
use mortarmq_delivery::GroupPartition;
use mortarmq_types::{GroupId, MemberId, Partition, mutant};

/// After a shorter outage, a wall clock that runs ahead is taken to be wrong.
const OUTAGE_MS: u64 = 10_000;

/// Advances the shard's clock to the timestamp, and returns the timestamp as it took effect.
///
/// The clock never moves back, and downtime is capped at the elapsed time, so a timestamp can extend leases but never
/// shorten them (P5). After a long outage, delays also count the time that only the wall clock has measured.
pub(super) fn advance(state: &mut State, stamp: BatchTime) -> BatchTime {
    let time = stamp.time.max(state.time);
    let gap_ms = stamp.gap_ms.min(time.since_ms(state.time));
    let missed_before_ms = state.missed_ms;
    if stamp.gap_ms > OUTAGE_MS && state.has(Rule::DelaysCountOutages) {
        let missed_ms = stamp.wall.get().saturating_sub(state.wall.get()).saturating_sub(time.since_ms(state.time));
        if missed_ms >= State::MISSED_MIN_MS {
            state.missed_ms = state.missed_ms.saturating_add(missed_ms);
        }
    }
    state.time = time;
    state.gaps_ms += gap_ms;
    state.wall = stamp.wall;
    if state.missed_ms > missed_before_ms {
        state.keep_due_after_outage();
    }
    if gap_ms > 0 || state.missed_ms > missed_before_ms {
        state.retime_all();
    }
    BatchTime { time, gap_ms, wall: stamp.wall }
}

/// Handles due timers and continues purges and seeks, for at most [`STEPS_MAX`] steps. The rest continues in the next
/// batch.
pub(super) fn end_due(state: &mut State, effects: &mut Vec<Effect>) {
    let mut budget = STEPS_MAX;
    finish_ending(state, &mut budget, effects);
    while budget > 0 {
        let Some((_, (id, number))) = state.timers.due(state.time) else { break };
        budget -= 1;
        let now = state.group_now(id);
        let rules = state.rules(&state.groups[&id], number.index());
        let group = state.groups.get_mut(&id).expect("invariant 5: timers are removed with their group");
        let found = &state.topics[&group.topic].partitions[number.index()];
        let mut ended = Vec::new();
        let mut steps = Steps { left: budget, ..Steps::default() };
        let partition = group.partitions.make(number.index());
        partition.go_on(&found.facts(), &mut steps.left, &mut steps.affected, &mut steps.ended);
        // The settings may have changed again since the last change began.
        partition.follow_rules(&rules, &mut steps.left);
        budget = steps.left;
        partition.end_due(now, &mut budget, &rules, &mut ended);
        state.retime(id, number);
        steps.book(state, id, number, effects);
        ends::book(state, id, number, &ended, "", effects);
        // Retries may have become ready without any delivery ending.
        effects.push(Effect::GroupProgressed(id));
    }
    handover::end_due(state, &mut budget, effects);
    delayed::tell_due(state, &mut budget, effects);
    expire_idle(state, budget, effects);
}

/// Deletes a group that has had no consumer for `expire_idle_ms`. At most one is deleted per batch, because that uses
/// the remaining steps. A consumer that joins in the same batch creates a new group.
fn expire_idle(state: &mut State, budget: u32, effects: &mut Vec<Effect>) {
    let Some((_, id)) = state.idle.due(state.time).filter(|_| budget > 0) else { return };
    let group = &state.groups[&id];
    assert!(group.members.is_empty(), "invariant 9: group {id} expires while it has consumers");
    if group.partitions.made().any(|(_, partition)| partition.in_flight() > 0) {
        // The holder of a take is still working.
        return state.restart_idle(id);
    }
    if state.outlasts_expiry(group) || state.has_byte_limit(group) || state.is_needed_queue(group) {
        state.group_mut(id).expect("looked up above").is_spared = true;
        return state.restart_idle(id);
    }

    let (topic, group_name) = (group.topic, group.name.clone());
    let dropped = delete_group::end(state, id, budget, effects);
    state.groups_expired += 1;
    effects.push(Effect::GroupExpired { topic, group: group_name, dropped });
}

/// Continues ending the leases of members whose sessions have ended.
pub(super) fn finish_ending(state: &mut State, budget: &mut u32, effects: &mut Vec<Effect>) {
    while *budget > 0 {
        let Some(&(id, member, cause)) = state.ending.front() else { return };
        let Some(group) = state.groups.get(&id) else {
            state.ending.pop_front();
            continue;
        };
        let now = state.group_now(id);
        let partitions: Vec<usize> = group.partitions.made().map(|(number, _)| number).collect();
        let mut all_done = true;
        for number in partitions {
            let rules = state.rules(&state.groups[&id], number);
            let Some(partition) = held_partition(state, id, member, number) else { continue };
            let mut ended = Vec::new();
            all_done &= partition.end_member(member, cause, budget, &rules, now, &mut ended);
            if ended.is_empty() {
                continue;
            }
            let number = Partition::from_index(number);
            state.retime(id, number);
            ends::book(state, id, number, &ended, "", effects);
        }
        mutant!(MemberEndUnfinished, all_done = true);
        if !all_done {
            return;
        }
        state.ending.pop_front();
    }
}

/// Mutable access to the group's state in one partition; `None` if the member holds nothing there.
fn held_partition(state: &mut State, id: GroupId, member: MemberId, number: usize) -> Option<&mut GroupPartition> {
    let holds = state.groups.get(&id)?.partitions.get(number)?.holds(member);
    if holds { state.group_mut(id)?.partitions.get_mut(number) } else { None }
}
