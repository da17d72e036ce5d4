//! `ResumeMember`: moves an existing member's session to the connection that presents its secret.

use mortarmq_types::mutant;

use crate::command::ResumeMember;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;

pub(super) fn apply(state: &mut State, resume: &ResumeMember) -> Outcome {
    if !state.topics.contains_key(&resume.topic) {
        return Outcome::Refused(Refusal::UnknownTopic);
    }
    let Some(group) = state.group_of_member(resume.topic, &resume.group, resume.member, resume.secret_hash) else {
        return Outcome::Refused(Refusal::UnknownMember);
    };
    let joined = Outcome::Joined { group, member: resume.member };

    let Some(presented) = resume.subscribed_at else {
        state.note_subscribed(group, resume.member);
        return joined;
    };
    mutant!(StaleResumeWins, return joined);

    let latest = state.groups[&group].members[&resume.member].subscribed_at;
    if presented < latest { Outcome::Refused(Refusal::UnknownMember) } else { joined }
}
