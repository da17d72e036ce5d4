//! `JoinGroup`: creates a member, and its group if needed.

use super::{create_group, handover};
use crate::command::{CreateGroup, JoinGroup};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::rule::Rule;
use crate::settings::{Setting, SettingsPatch};
use crate::state::assignment::EXCLUSIVE_MEMBERS_MAX;
use crate::state::{MEMBERS_MAX, Member, MemberTerms, State};
use mortarmq_types::{CommitIndex, GroupId, MemberId, mutant};
use std::collections::btree_map::Entry;

pub(super) fn apply(state: &mut State, command: JoinGroup, effects: &mut Vec<Effect>) -> Outcome {
    let member = command.member;
    join(state, command, MemberTerms::default(), effects)
        .map_or_else(Outcome::Refused, |group| Outcome::Joined { group, member })
}

/// Validates everything before it creates the group, so that a rejected join changes nothing (P2).
pub(super) fn join(
    state: &mut State,
    command: JoinGroup,
    terms: MemberTerms,
    effects: &mut Vec<Effect>,
) -> Result<GroupId, Refusal> {
    let JoinGroup { topic, group, settings, start, member, secret_hash } = command;
    let id = match create_group::find(state, topic, &group)? {
        Some(id) => {
            state.topics[&topic].check_lock(Some(secret_hash))?;
            state.check_role(id, terms.role)?;
            check_join(state, id, member, &settings)?;
            id
        }
        None if member == MemberId::ZERO => return Err(Refusal::UnknownMember),
        None => create_group::add(state, CreateGroup { topic, group, settings, start })?,
    };

    insert(state, id, member, secret_hash, terms, effects);
    Ok(id)
}

/// Adds a member to an existing group, without validation.
pub(super) fn insert(
    state: &mut State,
    id: GroupId,
    member: MemberId,
    secret_hash: u64,
    terms: MemberTerms,
    effects: &mut Vec<Effect>,
) {
    let joined_at = if state.has(Rule::ConsumersInJoinOrder) { state.commit_index } else { CommitIndex::ZERO };
    let group = state.group_mut(id).expect("looked up by the caller");
    let topic = group.topic;
    if let Entry::Vacant(place) = group.members.entry(member) {
        place.insert(Member { secret_hash, terms, joined_at, ..Member::default() });
        if terms.role.is_consumer() {
            group.consumers.insert((joined_at, member));
        }
        handover::membership_changed(state, id, member, effects);
    }

    state.note_subscribed(id, member);
    state.note_consumer(id);
    state.retime_idle(id);
    state.touch(topic);
}

/// Checks that a member may join an existing group.
fn check_join(state: &State, id: GroupId, member: MemberId, settings: &SettingsPatch) -> Result<(), Refusal> {
    let group = &state.groups[&id];
    let mut limit = if group.assignment.is_some() { EXCLUSIVE_MEMBERS_MAX } else { MEMBERS_MAX };
    mutant!(SecondMemberRefused, limit = 1);
    if group.members.len() >= limit {
        return Err(Refusal::MemberLimit { limit });
    }
    // A new member must not inherit leases, either from its ended session or from a take with the same id.
    let inherits = state.is_ending(id, member) || !(group.members.contains_key(&member) || group.holds_nothing(member));
    if inherits || member == MemberId::ZERO {
        return Err(Refusal::UnknownMember);
    }
    // A member that names no type expects a shared group.
    let mut settings = settings.clone();
    settings.add(Setting::Type, 0);
    let differences = settings.differences(|setting| group.settings.show(setting));
    if differences.is_empty() { Ok(()) } else { Err(Refusal::GroupMismatch { differences }) }
}
