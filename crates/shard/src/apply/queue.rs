//! `CreateQueue` and `ChangeQueue`: a topic with its owner, its schemas, its profile, its parent and its queue, the group `default`.
//!
//! Each command checks everything before it changes anything, so a rejected one leaves nothing behind.

use super::{attach, change_group, change_topic, create_group, create_topic};
use crate::catalog::Listing;
use crate::command::{ChangeGroup, ChangeQueue, ChangeTopic, CreateGroup, CreateQueue, NextSchema, StartPolicy};
use crate::effect::Effect;
use crate::outcome::{LinkError, Outcome, Refusal};
use crate::profile::Profile;
use crate::queue::{QUEUE_GROUP, complete_v2};
use crate::settings::{Preset, Setting, SettingsPatch};
use crate::state::State;
use crate::state::quota::Quota;
use mortarmq_types::TopicIncarnation;
use std::sync::Arc;

pub(super) fn create(state: &mut State, create: CreateQueue) -> Result<Outcome, Refusal> {
    create_topic::check_unreserved(&create.name)?;
    add(state, create)
}

/// As [`create`], but also under a reserved name.
pub(super) fn add(state: &mut State, create: CreateQueue) -> Result<Outcome, Refusal> {
    let CreateQueue { name, mut settings, mut queue, omits_queue, owner, schema, link, profile } = create;
    if create_topic::find(state, &name)?.is_some() {
        return Err(Refusal::TopicExists);
    }
    let mut link_partitions = None;
    if let Some(link) = link {
        let parent = attach::check_parent(state, link)?;
        let partitions = parent.partitions.len();
        attach::check_schemas(state, link, u32::from(schema.is_some()))?;
        if settings.get(Setting::Partitions).is_none() && settings.get(Setting::MaxPriority).unwrap_or(0) == 0 {
            settings.add(Setting::Partitions, partitions as u64);
            settings.add(Setting::MaxPriority, parent.settings.get(Setting::MaxPriority));
        }
        link_partitions = Some(partitions);
    }
    copy_to_queue(state, &settings, &mut queue);

    let given = settings;
    let settings = state.defaults().new_topic(Preset::Simple, &given);
    settings.check_partitions(&given)?;
    settings.check_group_type(&queue)?;

    // A byte limit needs the queue to see every message.
    let omits_queue = omits_queue && given.get(Setting::MaxReadyBytes).is_none();
    let queues = usize::from(!omits_queue);
    let groups = queues + usize::from(link.is_some());
    create_group::check_room(state, groups, queues * settings.partitions() + link_partitions.unwrap_or(0))?;
    if let Some(document) = &schema {
        Listing::default().check_schema_room(document)?;
        state.check_quota(Quota::SchemaBytes, document.len())?;
    }
    if let Some(profile) = &profile {
        check_profile(state, &Profile::default(), profile)?;
    }
    let topic = create_topic::add(state, name, settings)?;
    state.relist(topic, |listing| {
        listing.owner = owner;
        listing.schemas.extend(schema.map(Arc::from));
    });
    if let Some(profile) = profile {
        set_profile(state, topic, Profile { changed_at: state.wall, ..*profile });
    }
    if !omits_queue {
        add_queue(state, topic, queue).expect("the topic is new, and the group limits were checked");
    }
    link.into_iter().for_each(|link| attach::insert(state, topic, link));
    let partitions = u16::try_from(state.topics[&topic].partitions.len()).expect("at most 1024 partitions");
    Ok(Outcome::TopicDeclared { topic, partitions, existed: false })
}

/// Adds the settings of a new topic that its queue would not inherit.
fn copy_to_queue(state: &State, topic: &SettingsPatch, queue: &mut SettingsPatch) {
    let inherits = state.defaults().has_presets();
    for (setting, value) in topic.of_groups() {
        if !inherits || setting == Setting::ExpireIdleMs {
            queue.add(setting, value);
        }
    }

    if !inherits {
        queue.add(Setting::MaxAttempts, 0);
    }
}

pub(super) fn change(state: &mut State, change: ChangeQueue, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let ChangeQueue { topic, settings, queue, schema, profile } = change;
    let has_settings = !(settings.values.is_empty() && queue.values.is_empty());
    let of_topic = ChangeTopic { topic, settings };
    let partitions = change_topic::check(state, &of_topic)?;
    if let Some(schema) = &schema {
        check_schema(state, topic, schema)?;
    }
    if let Some(profile) = &profile {
        check_profile(state, &state.listing(topic).profile, profile)?;
    }
    // The queue comes first, because it is the only step left that can still be rejected.
    match state.topics[&topic].groups.get(QUEUE_GROUP).copied() {
        _ if queue.values.is_empty() => {}
        Some(group) => {
            if let Outcome::Refused(refusal) =
                change_group::apply(state, &ChangeGroup { group, settings: queue }, effects)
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
    change_topic::change(state, &of_topic, partitions, effects);
    if let Some(schema) = schema {
        let document: Arc<str> = schema.document.into();
        for id in with_children(state, topic) {
            state.relist(id, |listing| listing.schemas.push(Arc::clone(&document)));
        }
    }
    if let Some(next) = profile {
        let Profile { attributes, dead_letter_topic, changed_at, .. } = &*state.listing(topic).profile;
        let is_changed = has_settings || (attributes, dead_letter_topic) != (&next.attributes, &next.dead_letter_topic);
        set_profile(state, topic, Profile { changed_at: if is_changed { state.wall } else { *changed_at }, ..*next });
    }
    Ok(Outcome::Changed)
}

fn check_profile(state: &State, current: &Profile, next: &Profile) -> Result<(), Refusal> {
    if next.version != current.version {
        return Err(Refusal::ProfileVersion);
    }
    state.check_profile_room(current, next)
}

/// Stores the next version of a topic's profile.
fn set_profile(state: &mut State, id: TopicIncarnation, profile: Profile) {
    state.relist(id, |listing| listing.profile = Arc::new(Profile { version: profile.version + 1, ..profile }));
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
    if topics.iter().any(|id| state.catalog.exchanges.is_bound(*id)) {
        return Err(LinkError::Bound.into());
    }
    topics.iter().try_for_each(|id| state.listing(*id).check_schema_room(&schema.document))?;
    state.check_quota(Quota::SchemaBytes, topics.len() * schema.document.len())
}

/// A topic and its children, which share its schemas.
fn with_children(state: &State, id: TopicIncarnation) -> Vec<TopicIncarnation> {
    state.links_from(&state.topics[&id]).map(|link| link.child).chain([id]).collect()
}

pub(super) fn add_queue(state: &mut State, topic: TopicIncarnation, given: SettingsPatch) -> Result<(), Refusal> {
    let settings =
        if state.defaults().has_presets() { given } else { complete_v2(&state.topics[&topic].settings, given) };
    let group = CreateGroup { topic, group: QUEUE_GROUP.to_owned(), settings, start: StartPolicy::Earliest };
    create_group::add(state, group).map(|_| ())
}
