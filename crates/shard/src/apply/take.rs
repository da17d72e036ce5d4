//! `Deliver` with [`Grant::Take`](crate::Grant::Take): leases messages to a holder, which has no session.
//!
//! A holder's leases end only by a settle, their deadline or an admin operation. While it holds any, a take with its id returns
//! them again and grants no new ones, so a caller can retry a call whose response was lost (P5).

use super::deliver::{self, Budget};
use super::{ends, pull_again, settle};
use crate::command::{Deliver, LeaseStyle, STEPS_MAX, Take};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::settings::Setting;
use crate::state::{Group, Member, State};
use mortarmq_types::{Cause, GroupId, MemberId, Partition, Position};

pub(super) fn apply(state: &mut State, deliver: &Deliver, take: Take, effects: &mut Vec<Effect>) -> Outcome {
    let (id, holder) = (deliver.group, deliver.member);
    state.refresh_activity(id);
    if let Err(refusal) = check(state, id, holder, take) {
        return Outcome::Refused(refusal);
    }
    state.note_consumer(id);
    state.restart_idle(id);
    state.touch(state.groups[&id].topic);
    let outcome = match first_granted(&state.groups[&id], holder) {
        None => lease_new(state, deliver, take, effects),
        Some(granted_at) if take.style == LeaseStyle::Repeatable => {
            restart(state, id, holder, take, effects);
            pull_again::apply(state, deliver, granted_at, effects)
        }
        Some(granted_at) => return pull_again::apply(state, deliver, granted_at, effects),
    };
    if take.lease_ms == Some(0) {
        expire(state, id, holder, effects);
    }
    outcome
}

fn lease_new(state: &mut State, deliver: &Deliver, take: Take, effects: &mut Vec<Effect>) -> Outcome {
    super::capacity::make(state, 1);
    let mut budget = Budget::of(deliver, &Member::default());
    // A new holder holds nothing, so it can receive an isolated message without waiting for a member to drain.
    if has_isolated(state, deliver.group, take) {
        budget.isolate();
    }
    deliver::lease_next(state, deliver, budget, effects)
}

/// Restarts the leases of a repeated take.
fn restart(state: &mut State, id: GroupId, holder: MemberId, take: Take, effects: &mut Vec<Effect>) {
    let group = &state.groups[&id];
    let deadline =
        state.group_now(id).lease.after_ms(take.lease_ms.map_or(group.settings.get(Setting::LeaseMs), u64::from));
    for number in partitions_held(group, holder) {
        let partition = state.group_mut(id).expect("extending removes no group").partitions.make(number.index());
        let extended = partition.restart_leases(holder, deadline);
        state.retime(id, number);
        settle::record_extended(state, id, number, extended, effects);
    }
}

fn partitions_held(group: &Group, holder: MemberId) -> Vec<Partition> {
    let held = group.partitions.leased().filter(|(_, partition)| partition.holds(holder));
    held.map(|(number, _)| Partition::from_index(number)).collect()
}

fn check(state: &State, id: GroupId, holder: MemberId, take: Take) -> Result<(), Refusal> {
    let group = state.groups.get(&id).ok_or(Refusal::UnknownGroup)?;
    state.check_take(id)?;
    let partitions = state.topics[&group.topic].partitions.len();
    if let Some(requested) = take.partition.filter(|partition| partition.index() >= partitions) {
        let partitions = u16::try_from(partitions).expect("at most 1024 partitions");
        return Err(Refusal::UnknownPartition { requested, partitions });
    }
    let has_changed =
        || group.partitions.leased().any(|(_, partition)| !partition.may_repeat(holder, state.group_now(id)));
    let is_member = group.members.contains_key(&holder) || state.is_ending(id, holder);
    if holder == MemberId::ZERO || is_member || (take.style == LeaseStyle::Repeatable && has_changed()) {
        return Err(Refusal::HolderInUse);
    }
    Ok(())
}

/// The command that granted a holder's leases, if it has any. They all come from one command.
fn first_granted(group: &Group, holder: MemberId) -> Option<Position> {
    group.partitions.leased().find_map(|(_, partition)| {
        let (_, entry) = partition.held_by(holder).next()?;
        Some(partition.granted(&entry.lease()?).granted_at)
    })
}

/// Whether an isolated message is ready in a partition that the take may lease from.
fn has_isolated(state: &State, id: GroupId, take: Take) -> bool {
    let group = &state.groups[&id];
    let Some(partition) = take.partition else {
        return super::isolation::partitions_in_turn(state, group).next().is_some();
    };
    group.partitions.get(partition.index()).is_some_and(|own| own.has_alone(&group.settings.rules(), state.has_room()))
}

/// Expires the leases that were just granted for 0 ms. Their messages are available again at once.
fn expire(state: &mut State, id: GroupId, holder: MemberId, effects: &mut Vec<Effect>) {
    let now = state.group_now(id);
    let mut steps = STEPS_MAX;
    for number in partitions_held(&state.groups[&id], holder) {
        let rules = state.rules(&state.groups[&id], number.index()).without_backoff();
        let partition = state.group_mut(id).expect("expiring removes no group").partitions.make(number.index());
        let mut ended = Vec::new();
        let is_done = partition.end_member(holder, Cause::LeaseExpired, &mut steps, &rules, now, &mut ended);
        assert!(is_done, "holder {holder} has more leases than one command grants");
        state.retime(id, number);
        ends::book(state, id, number, &ended, "", effects);
    }
}
