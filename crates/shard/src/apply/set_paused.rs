//! `SetPaused`: stops or restarts the leasing of a group's messages. Existing leases are unaffected.

use super::create_group;
use crate::command::{CreateGroup, SetPaused, StartPolicy};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::settings::SettingsPatch;
use crate::state::State;

pub(super) fn apply(state: &mut State, command: SetPaused, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let SetPaused { topic, group: group_name, is_paused } = command;
    let existing = create_group::find(state, topic, &group_name)?;
    let id = match existing {
        Some(id) => id,
        // Otherwise its first consumer would create it, and receive messages before anyone could pause it.
        None if is_paused && group_name == QUEUE_GROUP => {
            let settings = SettingsPatch::default();
            create_group::add(state, CreateGroup { topic, group: group_name, settings, start: StartPolicy::Earliest })?
        }
        None => return Err(Refusal::UnknownGroup),
    };

    let group = state.group_mut(id).expect("found or created above");
    if group.is_paused != is_paused {
        group.is_paused = is_paused;
        state.restart_idle(id);
        effects.push(Effect::GroupProgressed(id));
    }
    Ok(Outcome::GroupDeclared { group: id, existed: existing.is_some() })
}
