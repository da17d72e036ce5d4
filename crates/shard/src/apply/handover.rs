//! Moves the partitions of exclusive groups between members, and `EndRevocation`.
//!
//! A partition moves in two steps. It is revoked, and its owner may settle what it holds until it confirms or `session_ms` has
//! passed. Its remaining leases are then released, and once none is left it is assigned. A timer continues whatever exceeds a budget.

use super::ends;
use crate::command::{EndRevocation, STEPS_MAX};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::settings::Setting;
use crate::state::State;
use crate::state::assignment::Assignment;
use mortarmq_types::{Cause, GroupId, MemberId, Mutant, Partition};

pub(super) fn end_revocation(state: &mut State, end: EndRevocation, effects: &mut Vec<Effect>) -> Outcome {
    if !state.groups.contains_key(&end.group) {
        return Outcome::Refused(Refusal::UnknownGroup);
    }

    let now = state.group_now(end.group).lease;
    let group = state.group_mut(end.group).expect("checked above");
    let owner = group.assignment.as_mut().and_then(|assignment| {
        let (partition, _) = assignment.find(end.member, end.ownership_epoch)?;
        assignment.owners[partition].as_mut()
    });
    let Some(ends_at) = owner.and_then(|owner| owner.ends_at.as_mut()) else {
        return Outcome::Refused(Refusal::StaleNotice);
    };
    *ends_at = now.min(*ends_at);
    rebalance(state, end.group, &mut { STEPS_MAX }, effects);
    Outcome::Done
}

/// Accounts for a member that has joined or ended. The partitions of an ended member need no revocation.
pub(super) fn membership_changed(state: &mut State, id: GroupId, member: MemberId, effects: &mut Vec<Effect>) {
    let group = state.group_mut(id).expect("looked up by the caller");
    let Some(assignment) = &mut group.assignment else { return };
    assignment.membership_epoch = assignment.membership_epoch.wrapping_add(1);
    assignment.cursors.remove(&member);
    let owned: Vec<_> = assignment.ownerships().filter(|(_, owner)| owner.member == member).collect();
    owned.into_iter().for_each(|(partition, _)| assignment.set_owner(partition, None));
    rebalance(state, id, &mut { STEPS_MAX }, effects);
}

/// Continues the groups whose timer is due. Each costs a step per partition.
pub(super) fn end_due(state: &mut State, budget: &mut u32, effects: &mut Vec<Effect>) {
    while *budget > 0 {
        let Some((topic, id)) = state.handovers.due(state.time) else { return };
        rebalance(state, id, budget, effects);
        let partitions = u32::try_from(state.topics[&topic].partitions.len()).expect("at most 1024 partitions");
        *budget = budget.saturating_sub(partitions);
    }
}

fn rebalance(state: &mut State, id: GroupId, budget: &mut u32, effects: &mut Vec<Effect>) {
    let now = state.group_now(id).lease;
    let group = &state.groups[&id];
    let members: Vec<MemberId> = group.members.keys().copied().collect();
    let ends_at = now.after_ms(group.settings.get(Setting::SessionMs));
    let revoked = assignment_of(state, id).revoke_excess(&members, ends_at);
    effects.extend(revoked.into_iter().map(|notice| Effect::Notice(id, notice)));

    let is_hasty = Mutant::AssignedBeforeRevoked.is_on();
    let revoked: Vec<_> = assignment_of(state, id).ownerships().filter(|(_, owner)| owner.ends_at.is_some()).collect();
    for (number, owner) in revoked {
        if is_hasty || (owner.ends_at <= Some(now) && release(state, id, number, owner.member, budget, effects)) {
            assignment_of(state, id).set_owner(number, None);
        }
    }

    let group = &state.groups[&id];
    let owners = group.assignment.iter().flat_map(|assignment| assignment.owners.iter().enumerate());
    let free =
        owners.filter(|(number, owner)| owner.is_none() && (group.partitions[*number].in_flight() == 0 || is_hasty));
    let free: Vec<usize> = free.map(|(number, _)| number).collect();
    let assigned = assignment_of(state, id).assign(&members, &free);
    effects.extend(assigned.into_iter().map(|notice| Effect::Notice(id, notice)));
    state.retime_handover(id);
}

/// Releases a member's leases in a partition, as far as the budget allows. Returns whether none is left.
fn release(
    state: &mut State,
    id: GroupId,
    number: usize,
    member: MemberId,
    budget: &mut u32,
    effects: &mut Vec<Effect>,
) -> bool {
    let now = state.group_now(id);
    let rules = state.rules(&state.groups[&id], number);
    let Some(partition) = state.group_mut(id).and_then(|group| group.partitions.get_mut(number)) else { return true };
    let mut ended = Vec::new();
    let is_done = partition.end_member(member, Cause::Released, budget, &rules, now, &mut ended);
    state.retime(id, Partition::from_index(number));
    ends::book(state, id, Partition::from_index(number), &ended, "", effects);
    is_done
}

fn assignment_of(state: &mut State, id: GroupId) -> &mut Assignment {
    state.group_mut(id).and_then(|group| group.assignment.as_mut()).expect("invariant 13: the group is exclusive")
}
