//! `JoinGroup`: creates a member, and its group if needed.

use super::{create_group, handover};
use crate::command::{CreateGroup, JoinGroup};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::settings::{Setting, SettingsPatch};
use crate::state::assignment::EXCLUSIVE_MEMBERS_MAX;
use crate::state::{MEMBERS_MAX, Member, State};
use mortarmq_types::{MemberId, PathId, mutant};
use std::collections::btree_map::Entry;

pub(super) fn apply(state: &mut State, join: JoinGroup, effects: &mut Vec<Effect>) -> Outcome {
    let member = join.member;
    join_group(state, join, effects).map_or_else(Outcome::Refused, |path| Outcome::Joined { path, member })
}

/// Validates everything before it creates the group, so that a rejected join changes nothing (P2).
fn join_group(state: &mut State, join: JoinGroup, effects: &mut Vec<Effect>) -> Result<PathId, Refusal> {
    let JoinGroup { topic, group, settings, start, member, secret_hash } = join;
    let id = match create_group::find(state, topic, &group)? {
        Some(id) => check_join(state, id, member, &settings).map(|()| id)?,
        None if member == MemberId::ZERO => return Err(Refusal::UnknownMember),
        None => create_group::add(state, CreateGroup { topic, group, settings, start })?,
    };
    let path = state.path_mut(id).expect("the group was found or created above");
    if let Entry::Vacant(place) = path.members.entry(member) {
        place.insert(Member { secret_hash, ..Member::default() });
        handover::membership_changed(state, id, member, effects);
    }
    state.note_subscribed(id, member);
    state.note_consumer(id);
    state.retime_idle(id);
    Ok(id)
}

/// Checks that a member may join an existing group.
fn check_join(state: &State, id: PathId, member: MemberId, settings: &SettingsPatch) -> Result<(), Refusal> {
    let path = &state.paths[&id];
    let mut limit = if path.assignment.is_some() { EXCLUSIVE_MEMBERS_MAX } else { MEMBERS_MAX };
    mutant!(SecondMemberRefused, limit = 1);
    if path.members.len() >= limit {
        return Err(Refusal::MemberLimit { limit });
    }
    // A new member must not inherit leases, either from its ended session or from a take with the same id.
    let inherits = state.is_ending(id, member) || !(path.members.contains_key(&member) || path.holds_nothing(member));
    if inherits || member == MemberId::ZERO {
        return Err(Refusal::UnknownMember);
    }
    // A member that names no type expects a shared group.
    let mut settings = settings.clone();
    settings.add(Setting::Type, 0);
    let differences = settings.differences(|setting| path.settings.show(setting));
    if differences.is_empty() { Ok(()) } else { Err(Refusal::GroupMismatch { differences }) }
}
