//! `CreateQueue` and `ChangeQueue`: a topic together with its owner, its schemas, its parent and its queue, the group `default`.
//!
//! Each command checks everything before it changes anything, so a rejected one leaves nothing behind.

use super::{attach, change_group, change_topic, create_group, create_topic};
use crate::catalog::Listing;
use crate::command::{ChangeGroup, ChangeQueue, ChangeTopic, CreateGroup, CreateQueue, NextSchema, StartPolicy};
use crate::effect::Effect;
use crate::outcome::{LinkError, Outcome, Refusal};
use crate::queue::{QUEUE_GROUP, queue_settings};
use crate::settings::{Setting, SettingsPatch, TopicSettings};
use crate::state::{State, topic_of};
use mortarmq_types::TopicIncarnation;
use std::sync::Arc;

pub(super) fn create(state: &mut State, create: CreateQueue) -> Result<Outcome, Refusal> {
    let CreateQueue { name, mut settings, mut queue, owner, schema, link } = create;
    if create_topic::find(state, &name)?.is_some() {
        return Err(Refusal::TopicExists);
    }
    let mut link_partitions = None;
    if let Some(link) = link {
        let partitions = attach::check_parent(state, link)?.partitions.len();
        attach::check_schemas(state, link, u32::from(schema.is_some()))?;
        if settings.get(Setting::Partitions).is_none() {
            settings.add(Setting::Partitions, partitions as u64);
        }
        link_partitions = Some(partitions);
    }
    // A work queue retries forever and keeps no order, unless the request says otherwise.
    queue.add(Setting::MaxAttempts, settings.get(Setting::MaxAttempts).unwrap_or(0));
    for (setting, value) in settings.of_groups() {
        queue.add(setting, value);
    }
    let settings = TopicSettings::new(&state.defaults().settings, &settings);
    let groups = 1 + usize::from(link.is_some());
    create_group::check_room(state, groups, settings.partitions() + link_partitions.unwrap_or(0))?;
    if let Some(document) = &schema {
        state.catalog.check_schema_room(&Listing::default(), document)?;
    }
    let topic = create_topic::add(state, name, settings)?;
    relist(state, topic, |listing| {
        listing.owner = owner;
        listing.schemas.extend(schema.map(Arc::from));
    });
    add_queue(state, topic, queue).expect("the topic is new, and the group limits were checked");
    link.into_iter().for_each(|link| attach::insert(state, topic, link));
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
            create_group::check_room(state, 1, partitions + added * change_topic::groups(state, topic))?;
            add_queue(state, topic, queue)?;
        }
    }
    change_topic::change(state, &of_topic, partitions);
    if let Some(schema) = schema {
        let document: Arc<str> = schema.document.into();
        for id in with_children(state, topic) {
            relist(state, id, |listing| listing.schemas.push(Arc::clone(&document)));
        }
    }
    Ok(Outcome::Changed)
}

fn check_schema(state: &State, id: TopicIncarnation, schema: &NextSchema) -> Result<(), Refusal> {
    let topic = &state.topics[&id];
    if topic.holds_dead_letters() {
        return Err(Refusal::DeadLetterTopic);
    }
    if topic.parent.is_some() {
        return Err(LinkError::SchemaOfChild.into());
    }
    if schema.base_version != topic.schema_version {
        return Err(Refusal::SchemaVersion { found: schema.base_version, current: topic.schema_version });
    }
    let topics = with_children(state, id);
    topics.iter().try_for_each(|id| state.catalog.check_schema_room(state.listing(*id), &schema.document))?;
    state.catalog.check_total_schema_room(topics.len() * schema.document.len())
}

/// A topic and its children, which share its schemas.
fn with_children(state: &State, id: TopicIncarnation) -> Vec<TopicIncarnation> {
    state.links_from(&state.topics[&id]).map(|link| link.child).chain([id]).collect()
}

fn add_queue(state: &mut State, topic: TopicIncarnation, given: SettingsPatch) -> Result<(), Refusal> {
    let settings = queue_settings(&state.topics[&topic].settings, given);
    let group = CreateGroup { topic, group: QUEUE_GROUP.to_owned(), settings, start: StartPolicy::Earliest };
    create_group::add(state, group).map(|_| ())
}

/// Changes the listing of an existing topic.
pub(super) fn relist(state: &mut State, id: TopicIncarnation, change: impl FnOnce(&mut Listing)) {
    let mut listing = state.listing(id).clone();
    let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
    change(&mut listing);
    topic.schema_version = listing.schema_version();
    Arc::make_mut(&mut state.catalog).list(topic.name.clone(), listing);
}
