//! `CreateQueue` and `ChangeQueue`: a topic together with its owner, its schemas and its queue, the group `default`.
//!
//! Each command checks everything before it changes anything, so a rejected one leaves nothing behind.

use super::{change_group, change_topic, create_group, create_topic};
use crate::catalog::Listing;
use crate::command::{ChangeGroup, ChangeQueue, ChangeTopic, CreateGroup, CreateQueue, NextSchema, StartPolicy};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::{QUEUE_GROUP, queue_settings};
use crate::settings::{Setting, SettingsPatch, TopicSettings};
use crate::state::{State, topic_of};
use mortarmq_types::TopicIncarnation;
use std::sync::Arc;

pub(super) fn create(state: &mut State, create: CreateQueue) -> Result<Outcome, Refusal> {
    let CreateQueue { name, settings, mut queue, owner, schema } = create;
    if create_topic::find(state, &name)?.is_some() {
        return Err(Refusal::TopicExists);
    }
    // A work queue retries forever and keeps no order, unless the request says otherwise.
    queue.add(Setting::MaxAttempts, settings.get(Setting::MaxAttempts).unwrap_or(0));
    for (setting, value) in settings.of_groups() {
        queue.add(setting, value);
    }
    let settings = TopicSettings::new(&state.defaults().settings, &settings);
    create_group::check_room(state, settings.partitions())?;
    if let Some(document) = &schema {
        state.catalog.check_schema_room(&Listing::default(), document)?;
    }
    let topic = create_topic::add(state, name, settings)?;
    relist(state, topic, |listing| {
        listing.owner = owner;
        listing.schemas.extend(schema.map(Arc::from));
    });
    add_queue(state, topic, queue).expect("the topic is new, and the group limits were checked");
    let partitions = u16::try_from(state.topics[&topic].partitions.len()).expect("at most 1024 partitions");
    Ok(Outcome::TopicDeclared { topic, partitions, existed: false })
}

pub(super) fn change(state: &mut State, change: ChangeQueue, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let ChangeQueue { topic, settings, queue, schema } = change;
    let of_topic = ChangeTopic { topic, settings };
    let partitions = change_topic::check(state, &of_topic)?;
    if let Some(schema) = &schema {
        check_schema(state, topic, schema)?;
    }
    // The queue comes first, because it is the only step left that can still be rejected.
    match state.topics[&topic].paths.get(QUEUE_GROUP).copied() {
        _ if queue.values.is_empty() => {}
        Some(path) => {
            if let Outcome::Refused(refusal) =
                change_group::apply(state, &ChangeGroup { path, settings: queue }, effects)
            {
                return Err(refusal);
            }
        }
        None => {
            let added = partitions - state.topics[&topic].partitions.len();
            create_group::check_room(state, partitions + added * change_topic::groups(state, topic))?;
            add_queue(state, topic, queue)?;
        }
    }
    change_topic::change(state, &of_topic, partitions);
    if let Some(schema) = schema {
        relist(state, topic, |listing| listing.schemas.push(schema.document.into()));
    }
    Ok(Outcome::Changed)
}

fn check_schema(state: &State, id: TopicIncarnation, schema: &NextSchema) -> Result<(), Refusal> {
    let topic = &state.topics[&id];
    if topic.holds_dead_letters() {
        return Err(Refusal::DeadLetterTopic);
    }
    if schema.base_version != topic.schema_version {
        return Err(Refusal::SchemaVersion { found: schema.base_version, current: topic.schema_version });
    }
    let listing = state.catalog.topic(&topic.name).expect("catalog invariant 1: every topic is listed");
    state.catalog.check_schema_room(listing, &schema.document)
}

fn add_queue(state: &mut State, topic: TopicIncarnation, given: SettingsPatch) -> Result<(), Refusal> {
    let settings = queue_settings(&state.topics[&topic].settings, given);
    let group = CreateGroup { topic, group: QUEUE_GROUP.to_owned(), settings, start: StartPolicy::Earliest };
    create_group::add(state, group).map(|_| ())
}

/// Changes the listing of an existing topic.
fn relist(state: &mut State, id: TopicIncarnation, change: impl FnOnce(&mut Listing)) {
    let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
    let mut listing =
        Listing::clone(state.catalog.topic(&topic.name).expect("catalog invariant 1: every topic is listed"));
    change(&mut listing);
    topic.schema_version = listing.schema_version();
    Arc::make_mut(&mut state.catalog).list(topic.name.clone(), listing);
}
