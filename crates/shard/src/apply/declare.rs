//! `Declare`: stores the declarations of a task's topic, and changes its settings, its schedule and its group `on_dead` with them.

use std::sync::Arc;

use mortarmq_delivery::GroupPartition;
use mortarmq_types::TopicIncarnation;

use super::{change_group, change_topic, create_group, dead_letter, delete_group, recurring};
use crate::catalog::Listing;
use crate::command::{ChangeGroup, ChangeTopic, Declare, RecurringCommand};
use crate::dead_letter::ON_DEAD_GROUP;
use crate::declaration::{Declarations, TASK_SCHEDULE};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::recurring::quota::app_of;
use crate::rule::Rule;
use crate::settings::{Preset, Scope, Setting, SettingsPatch, Source, UNSET};
use crate::state::group_partitions::GroupPartitions;
use crate::state::quota::Quota;
use crate::state::{State, Topic, topic_of};

pub(super) fn apply(state: &mut State, command: Declare, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let Declare { topic: id, replaces, declarations, mut settings, schedule } = command;
    let topic = state.topics.get(&id).ok_or(Refusal::UnknownTopic)?;
    if topic.holds_dead_letters() {
        return Err(Refusal::DeadLetterTopic);
    }
    if topic.declarations.ids() != replaces {
        return Err(Refusal::DeclarationsChanged);
    }
    check_bytes(state, topic, &declarations)?;

    let max_priority = take_priorities(state, id, &mut settings)?;
    let change = ChangeTopic { topic: id, settings };
    let partitions = change_topic::check(state, &change)? + usize::from(max_priority);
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
    if max_priority > 0 {
        add_priorities(state, id, max_priority);
    }
    if max_priority > 0 || !change.settings.values.is_empty() {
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
fn check_bytes(state: &State, topic: &Topic, new: &Declarations) -> Result<(), Refusal> {
    let added = new.schedule_bytes().saturating_sub(topic.declarations.schedule_bytes());
    let shares_limit =
        |other: &&Arc<Topic>| !state.has(Rule::SchedulesPerApp) || app_of(&other.name) == app_of(&topic.name);
    let stored =
        || state.topics.values().filter(shares_limit).map(|it| it.declarations.schedule_bytes()).sum::<usize>();
    if added > 0 && stored() + added > SCHEDULE_BYTES_MAX {
        return Err(Refusal::CatalogQuota { what: "bytes of declared schedules", limit: SCHEDULE_BYTES_MAX });
    }
    Ok(())
}

/// Removes from a patch the `max_priority` that the topic gains; 0 for none.
fn take_priorities(state: &State, id: TopicIncarnation, patch: &mut SettingsPatch) -> Result<u8, Refusal> {
    let wanted = patch.get(Setting::MaxPriority).and_then(|wanted| u8::try_from(wanted).ok());
    let is_ordered = patch.get(Setting::Order).is_some_and(|order| order != 0);
    let Some(wanted) = wanted.filter(|_| !is_ordered && state.can_gain_priorities(id)) else { return Ok(0) };

    // The new partitions would lack these pauses.
    let groups = state.topics[&id].groups.values().map(|group| &state.groups[group]);
    if groups.flat_map(|group| group.partitions.get(0)).any(GroupPartition::has_paused_keys) {
        return Err(Refusal::KeysPaused);
    }
    state.check_quota(Quota::Priorities, wanted.into())?;
    state.check_quota(Quota::GroupPartitions, usize::from(wanted) * change_topic::groups(state, id))?;
    patch.values.retain(|(setting, _)| *setting != Setting::MaxPriority);
    Ok(wanted)
}

/// The caller adds a partition for each.
fn add_priorities(state: &mut State, id: TopicIncarnation, max_priority: u8) {
    let listing = Listing { max_priority, ..Listing::clone(state.listing(id)) };
    let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
    topic.settings.values.set(Setting::MaxPriority, max_priority.into(), Source::Topic);
    state.priorities_total += usize::from(max_priority);
    Arc::make_mut(&mut state.catalog).list(topic.name.clone(), listing);
}

/// Makes the group `default` follow its topic in the settings that a change sets.
fn remove_overrides(state: &mut State, change: &ChangeTopic, effects: &mut Vec<Effect>) {
    let Some(&group) = state.topics[&change.topic].groups.get(QUEUE_GROUP) else { return };

    let set =
        change.settings.values.iter().filter(|(setting, value)| *value != UNSET && setting.scope() == Scope::Group);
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

/// For one app, or before [`Rule::SchedulesPerApp`] for all.
const SCHEDULE_BYTES_MAX: usize = 32 << 20;
