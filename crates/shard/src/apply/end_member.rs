//! `EndMember`: ends a session because the member left or timed out.

use super::{due, handover};
use crate::command::{EndMember, STEPS_MAX};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use mortarmq_types::{Cause, mutant};

pub(super) fn apply(state: &mut State, end: EndMember, effects: &mut Vec<Effect>) -> Outcome {
    let Some(path) = state.path_mut(end.path) else {
        return Outcome::Refused(Refusal::UnknownGroup);
    };
    if path.members.remove(&end.member).is_none() {
        return Outcome::Refused(Refusal::UnknownMember);
    }
    path.reserved = path.reserved.filter(|reserved| reserved.member != end.member);
    state.retime_idle(end.path);

    let mut cause = if end.lost { Cause::ConsumerLost } else { Cause::Released };
    mutant!(LeaveCountsAttempt, cause = Cause::ConsumerLost);

    // Later batches end the leases that exceed this command's step budget.
    state.ending.push_back((end.path, end.member, cause));
    effects.push(Effect::MemberEnded { path: end.path, member: end.member });
    let mut budget = STEPS_MAX;
    due::finish_ending(state, &mut budget, effects);
    handover::membership_changed(state, end.path, end.member, effects);
    Outcome::Done
}
