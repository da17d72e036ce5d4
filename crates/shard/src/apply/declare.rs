//! `Declare`: stores the declarations of a task's topic, and changes its settings, its schedule and its group `on_dead` with them.

use mortarmq_delivery::GroupPartition;
use mortarmq_types::TopicIncarnation;

use super::{change_group, change_topic, create_group, dead_letter, delete_group, recurring};
use crate::command::{ChangeGroup, ChangeTopic, Declare, RecurringCommand};
use crate::dead_letter::ON_DEAD_GROUP;
use crate::declaration::{Declarations, TASK_SCHEDULE};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::settings::{Preset, Setting, SettingsPatch, UNSET};
use crate::state::group_partitions::GroupPartitions;
use crate::state::{State, topic_of};

pub(super) fn apply(state: &mut State, command: Declare, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let Declare { topic: id, replaces, declarations, settings, schedule } = command;
    let topic = state.topics.get(&id).ok_or(Refusal::UnknownTopic)?;
    if topic.holds_dead_letters() {
        return Err(Refusal::DeadLetterTopic);
    }
    if topic.declarations.ids() != replaces {
        return Err(Refusal::DeclarationsChanged);
    }
    check_bytes(state, &topic.declarations, &declarations)?;

    let change = ChangeTopic { topic: id, settings };
    let partitions = change_topic::check(state, &change)?;
    let on_dead = state.on_dead_group(id);
    let adds_on_dead = declarations.has_on_dead() && on_dead.is_none();
    // The last worker with a handler may only be restarting, so calls that still wait for it are never dropped.
    let is_drained = on_dead.is_some_and(|group| state.counters(&state.groups[&group]).depth == 0);
    let removes_on_dead = is_drained && topic.declarations.has_on_dead() && !declarations.has_on_dead();
    if adds_on_dead {
        create_group::check_room(state, 1, partitions)?;
        create_group::check_quota(state, topic)?;
    }

    // The schedule comes first, because it is the only step left that can be rejected.
    if let Some(action) = schedule {
        recurring::apply(state, RecurringCommand { topic: id, name: TASK_SCHEDULE.to_owned(), action }, effects)?;
    }
    if !change.settings.values.is_empty() {
        change_topic::change(state, &change, partitions, effects);
        remove_overrides(state, &change, effects);
    }
    if adds_on_dead {
        add_on_dead(state, id);
    } else if removes_on_dead && let Some(group) = on_dead {
        delete_group::apply(state, group, effects);
    }

    topic_of(&mut state.topics, id).expect("looked up above").declarations = declarations;
    Ok(Outcome::Changed)
}

/// Every checkpoint contains all declarations. Only their schedules can make them large.
fn check_bytes(state: &State, old: &Declarations, new: &Declarations) -> Result<(), Refusal> {
    let added = new.schedule_bytes().saturating_sub(old.schedule_bytes());
    let stored = || state.topics.values().map(|topic| topic.declarations.schedule_bytes()).sum::<usize>();
    if added > 0 && stored() + added > SCHEDULE_BYTES_MAX {
        return Err(Refusal::CatalogQuota { what: "bytes of declared schedules", limit: SCHEDULE_BYTES_MAX });
    }
    Ok(())
}

/// Makes the group `default` follow its topic in the settings that a change sets.
fn remove_overrides(state: &mut State, change: &ChangeTopic, effects: &mut Vec<Effect>) {
    let Some(&group) = state.topics[&change.topic].groups.get(QUEUE_GROUP) else { return };

    let set = change.settings.values.iter().filter(|(_, value)| *value != UNSET);
    let settings = SettingsPatch::of(set.map(|(setting, _)| (*setting, UNSET)).collect());
    change_group::apply(state, &ChangeGroup { group, settings }, effects);
}

/// The group starts behind the existing dead letters: a deploy must not act on jobs that died long ago.
fn add_on_dead(state: &mut State, source: TopicIncarnation) {
    let id = dead_letter::topic_for(state, source);
    let topic = &state.topics[&id];

    let mut patch = SettingsPatch::of(vec![(Setting::ExpireIdleMs, 0)]);
    for setting in [Setting::RetryBackoffBaseMs, Setting::RetryBackoffMaxMs, Setting::Order] {
        patch.add(setting, Preset::Jobs.value_of(setting));
    }
    let settings = state.defaults().new_group(&topic.settings, ON_DEAD_GROUP, &patch);

    let latest = topic.partitions.iter().map(|it| GroupPartition::kept(it.last_seq.next(), it.kept.first_seq));
    let partitions = GroupPartitions::new(latest);
    create_group::insert(state, id, ON_DEAD_GROUP.to_owned(), settings, partitions);
}

/// Enough for two versions of all the schedules that a shard can have.
const SCHEDULE_BYTES_MAX: usize = 2 * crate::recurring::TOTAL_BYTES_MAX;
