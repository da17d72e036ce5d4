//! `ChangeTopic`: changes a topic's settings or adds partitions.
//!
//! Settings apply from this command on. From apply version 3 on, they also reach the groups that do not set their own.
//! The partition count only grows, and the dead-letter topic grows with it. Every group of both topics consumes the new
//! partitions from their first message. A group with no state for a partition does so implicitly, so a new partition costs one
//! step, however many groups there are (see [`crate::state::group_partitions`]). Exclusive groups assign it in the next batch.

use super::create_topic::empty_partition;
use super::{attach, change_group, evict};
use crate::command::ChangeTopic;
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::{QUEUE_GROUP, QueueSettingError};
use crate::rule::Rule;
use crate::settings::{Setting, SettingsPatch};
use crate::state::links::LinkPartition;
use crate::state::quota::Quota;
use crate::state::{State, Topic, topic_of};
use mortarmq_types::{Seq, TopicIncarnation};
use std::sync::Arc;

pub(super) fn apply(state: &mut State, wanted: &ChangeTopic, effects: &mut Vec<Effect>) -> Outcome {
    match check(state, wanted) {
        Ok(partitions) => change(state, wanted, partitions, effects),
        Err(refusal) => return Outcome::Refused(refusal),
    }
    Outcome::Changed
}

/// Validates a change, and returns the partition count after it.
pub(super) fn check(state: &State, change: &ChangeTopic) -> Result<usize, Refusal> {
    let topic = state.topics.get(&change.topic).ok_or(Refusal::UnknownTopic)?;
    check_settings(topic, &change.settings)?;

    let changed = state.defaults().changed_topic(&topic.settings, &change.settings);
    changed.check_dead_letter_route()?;
    if change.settings.entry(Setting::RetentionMs).is_some() {
        let retention_ms = changed.get(Setting::RetentionMs);
        attach::check_retention(retention_ms, state.links_from(topic).map(|link| link.delay_ms).max().unwrap_or(0))?;
    }
    let have = topic.partitions.len();
    let wanted = change.settings.get(Setting::Partitions).map_or(have, |count| usize::try_from(count).unwrap_or(have));
    check_room(state, groups(state, change.topic), wanted - have)?;
    if wanted > have && state.has(Rule::GrowthKeepsOrder) {
        check_order(state, topic)?;
    }
    Ok(wanted)
}

/// New partitions move most keys, so their later messages would overtake those that wait.
fn check_order(state: &State, topic: &Topic) -> Result<(), Refusal> {
    if !topic.has_keys {
        return Ok(());
    }

    let groups = topic.groups.values().map(|id| &state.groups[id]);
    let read = groups.filter(|group| !group.is_unread || state.awaits_consumer(topic, &group.name));
    let mut ordered = read.filter(|group| group.settings.get(Setting::Order) != 0);
    let awaits_group = topic.groups.is_empty() && state.awaits_consumer(topic, QUEUE_GROUP);
    let (group, waiting) = match ordered.find(|group| state.counters(group).depth > 0) {
        Some(group) => (group.name.as_str(), state.counters(group).depth),
        None if awaits_group && topic.settings.get(Setting::Order) != 0 => (QUEUE_GROUP, topic.unclaimed()),
        None => return Ok(()),
    };
    if waiting == 0 { Ok(()) } else { Err(Refusal::OrderedBacklog { group: group.to_owned(), waiting }) }
}

/// The number of groups that gain a partition when the topic does. Its dead-letter topic grows too, so those groups count.
pub(super) fn groups(state: &State, topic: TopicIncarnation) -> usize {
    [Some(topic), state.dead_letters_of(topic)].into_iter().flatten().map(|id| state.topics[&id].counted_groups()).sum()
}

/// Applies a change that [`check`] has accepted.
pub(super) fn change(state: &mut State, change: &ChangeTopic, partitions: usize, effects: &mut Vec<Effect>) {
    let settings = state.defaults().changed_topic(&state.topics[&change.topic].settings, &change.settings);
    let topic = topic_of(&mut state.topics, change.topic).expect("looked up by the check");
    topic.settings = settings;
    state.partitions_total += partitions - topic.partitions.len();
    grow(state, change.topic, partitions);
    if let Some(dead_letters) = state.dead_letters_of(change.topic) {
        grow(state, dead_letters, partitions);
    }

    state.touch(change.topic);
    evict::follow_settings(state, change, effects);
    change_group::follow_topic(state, change.topic, effects);
}

fn check_settings(topic: &Topic, patch: &SettingsPatch) -> Result<(), Refusal> {
    if let Some((fixed, _)) = patch.values.iter().find(|(setting, _)| setting.is_fixed()) {
        return Err(Refusal::Fixed { key: fixed.key() });
    }
    let have = topic.partitions.len() as u64;
    if topic.holds_dead_letters() {
        if patch.get(Setting::Partitions).is_some_and(|wanted| wanted != have) {
            return Err(Refusal::DeadLetterPartitions);
        }
        if patch.entry(Setting::MaxAttempts).is_some_and(|attempts| attempts != 0) {
            return Err(Refusal::DeadLetterAttempts);
        }
        if let Some((setting, _)) = patch.values.iter().find(|(setting, _)| setting.is_of_queue()) {
            return Err(QueueSettingError::DeadLetterTopic { key: setting.key() }.into());
        }
    }
    if patch.get(Setting::MaxReadyBytes).is_some() && topic.settings.of_queue(Setting::MaxReadyBytes).is_none() {
        return Err(QueueSettingError::LateByteLimit.into());
    }
    topic.settings.check_partitions(patch)?;
    match patch.get(Setting::Partitions) {
        Some(asked) if asked < have => Err(Refusal::FewerPartitions { have, asked }),
        _ => Ok(()),
    }
}

/// Checks the catalog limits once for the whole change: every group gains `added` partitions.
fn check_room(state: &State, groups: usize, added: usize) -> Result<(), Refusal> {
    if added == 0 {
        return Ok(());
    }
    state.check_quota(Quota::Partitions, added)?;
    state.check_quota(Quota::GroupPartitions, added * groups)
}

fn grow(state: &mut State, id: TopicIncarnation, partitions: usize) {
    let defaults = state.defaults().clone();
    let empty = Arc::new(empty_partition(state.defaults().apply_version));
    let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
    let have = topic.partitions.len();
    // The new partitions share one empty state until they are written, as in a new topic.
    topic.partitions.resize(partitions, empty);
    if partitions > have {
        let patch = SettingsPatch::of(vec![(Setting::Partitions, partitions as u64)]);
        topic.settings = defaults.changed_topic(&topic.settings, &patch);
    }
    state.group_partitions_total += (partitions - have) * topic.counted_groups();
    for link in &topic.children {
        state.links.make(*link).partitions.resize(partitions, LinkPartition::new(Seq::FIRST));
    }
    for group in topic.groups.values().filter(|_| partitions > have).copied().collect::<Vec<_>>() {
        if let Some(assignment) = state.group_mut(group).and_then(|group| group.assignment.as_mut()) {
            assignment.owners.resize(partitions, None);
            state.retime_handover(group);
        }
    }
}
