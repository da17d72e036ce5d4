//! `SetPaused` and `PauseFor`: stop or restart the leasing of a group's messages. Existing leases are unaffected.

use mortarmq_types::{GroupId, TopicIncarnation};

use super::create_group;
use crate::command::{CreateGroup, PauseFor, SetPaused, StartPolicy};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::settings::SettingsPatch;
use crate::state::State;

pub(super) fn apply(state: &mut State, command: SetPaused, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let SetPaused { topic, group: group_name, is_paused } = command;
    let (id, existed) = if is_paused {
        group_to_pause(state, topic, group_name)?
    } else {
        (create_group::find(state, topic, &group_name)?.ok_or(Refusal::UnknownGroup)?, true)
    };

    let group = state.group_mut(id).expect("found or created above");
    let had_duration = group.paused_until.take().is_some();
    if group.is_paused != is_paused || had_duration {
        group.is_paused = is_paused;
        state.restart_idle(id);
        effects.push(Effect::GroupProgressed(id));
    }
    Ok(Outcome::GroupDeclared { group: id, existed })
}

/// Never shortens a pause, because several jobs may each have been told how long to wait.
pub(super) fn pause_for(state: &mut State, command: PauseFor, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let (id, existed) = group_to_pause(state, command.topic, command.group)?;
    let end = state.group_now(id).cluster.after_ms(command.duration_ms);

    let group = state.group_mut(id).expect("found or created above");
    group.paused_until = group.paused_until.max(Some(end));
    state.retime_idle(id);
    // The leader then sets the timer that ends the pause.
    effects.push(Effect::GroupProgressed(id));
    Ok(Outcome::GroupDeclared { group: id, existed })
}

/// Returns the group, and whether it existed.
fn group_to_pause(state: &mut State, topic: TopicIncarnation, group: String) -> Result<(GroupId, bool), Refusal> {
    match create_group::find(state, topic, &group)? {
        Some(id) => Ok((id, true)),
        // Otherwise its first consumer would create it, and receive messages before anyone could pause it.
        None if group == QUEUE_GROUP => {
            let create = CreateGroup { topic, group, settings: SettingsPatch::default(), start: StartPolicy::Earliest };
            Ok((create_group::add(state, create)?, false))
        }
        None => Err(Refusal::UnknownGroup),
    }
}
