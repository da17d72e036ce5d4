//! `SetPaused` and `PauseFor`: stop or restart the leasing of a group's messages, or of those of one key. Existing leases are unaffected.

use mortarmq_types::{DeliveryId, GroupId, Partition, Seq, TopicIncarnation};

use super::create_group;
use crate::command::{CreateGroup, PauseFor, SetPaused, SettleItem, StartPolicy};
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
    if !is_paused {
        resume_keys(state, id, effects);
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

/// Pauses the keys of an item's live deliveries. So a repeat of the item, or one that comes after its lease, pauses nothing.
#[cold]
pub(super) fn pause_keys(
    state: &mut State,
    id: GroupId,
    item: &SettleItem,
    duration_ms: u64,
    effects: &mut Vec<Effect>,
) {
    let group = &state.groups[&id];
    let (topic, rules, now) = (&state.topics[&group.topic], group.settings.rules(), state.group_now(id));
    let Some(own) = group.partitions.get(item.partition.index()).filter(|_| rules.fair.is_some()) else { return };

    let key_at = |place: u64| {
        let delivery = DeliveryId::new(item.first_delivery.get().wrapping_add(place));
        own.leased_key(Seq::new(item.first_seq.get().wrapping_add(place)), delivery)
    };
    let keys: Vec<_> = (0..item.count.into()).filter_map(key_at).collect();
    if keys.is_empty() {
        return;
    }

    // With priorities, a key has messages in every partition.
    let number = item.partition.index();
    for number in if topic.has_priorities() { 0..topic.partitions.len() } else { number..number + 1 } {
        let partition = state.group_mut(id).expect("checked by the caller").partitions.make(number);
        keys.iter().for_each(|key| partition.pause_key(*key, duration_ms, &rules, now));
        state.retime(id, Partition::from_index(number));
    }
    effects.push(Effect::GroupProgressed(id));
}

fn resume_keys(state: &mut State, id: GroupId, effects: &mut Vec<Effect>) {
    let now = state.group_now(id);
    let paused = state.groups[&id].partitions.made().filter(|(_, partition)| partition.has_paused_keys());
    for number in paused.map(|(number, _)| number).collect::<Vec<_>>() {
        state.group_mut(id).expect("found by the caller").partitions.make(number).resume_keys(now);
        state.retime(id, Partition::from_index(number));
        effects.push(Effect::GroupProgressed(id));
    }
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
