//! `EndMember`: ends a session because the member left or timed out.

use super::{due, handover, temporary};
use crate::command::members::Departure;
use crate::command::{EndMember, STEPS_MAX};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use mortarmq_types::{Cause, GroupId, MemberId, mutant};

pub(super) fn apply(state: &mut State, command: EndMember, effects: &mut Vec<Effect>) -> Outcome {
    let departure = if command.lost { Departure::Lost } else { Departure::Release };
    end(state, command.group, command.member, departure, effects)
}

pub(super) fn end(
    state: &mut State,
    id: GroupId,
    member: MemberId,
    departure: Departure,
    effects: &mut Vec<Effect>,
) -> Outcome {
    let Some(group) = state.group_mut(id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    let Some(ended) = group.members.remove(&member) else { return Outcome::Refused(Refusal::UnknownMember) };

    let topic = group.topic;
    group.consumers.remove(&(ended.joined_at, member));
    group.reserved = group.reserved.filter(|reserved| reserved.member != member);
    if group.is_single_active() {
        effects.push(Effect::GroupProgressed(id));
    }
    state.retime_idle(id);

    let mut cause = match departure {
        Departure::Release => Cause::Released,
        Departure::Nack => Cause::Nacked,
        Departure::Lost => Cause::ConsumerLost,
    };
    mutant!(LeaveCountsAttempt, cause = Cause::ConsumerLost);

    // Later batches end the leases that exceed this command's step budget.
    state.ending.push_back((id, member, cause));
    effects.push(Effect::MemberEnded { group: id, member });
    let mut budget = STEPS_MAX;
    due::finish_ending(state, &mut budget, effects);
    handover::membership_changed(state, id, member, effects);

    if ended.terms.role.is_consumer() {
        state.note_consumer_ended(topic);
    } else if state.topics[&topic].lifetime.lock.is_some_and(|lock| lock.member == member) {
        state.end_lifetime(topic);
    }
    temporary::delete_if_ended(state, topic, effects);
    Outcome::Done
}
