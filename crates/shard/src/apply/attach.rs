//! `Attach`: links a child to a parent. The link starts after the parent's last message.

use super::create_group;
use crate::command::NewLink;
use crate::outcome::{LinkError, Outcome, Refusal};
use crate::settings::Setting;
use crate::state::links::{CHILDREN_MAX, LINK_DELAY_MAX_MS, Link, LinkPartition, RETENTION_MARGIN_MS};
use crate::state::quota::Quota;
use crate::state::{State, Topic};
use mortarmq_types::TopicIncarnation;

pub(super) fn apply(state: &mut State, child: TopicIncarnation, link: NewLink) -> Result<Outcome, Refusal> {
    let found = state.topics.get(&child).ok_or(Refusal::UnknownTopic)?;
    if child == link.parent {
        return Err(LinkError::SameTopic.into());
    }
    let parent = check_parent(state, link)?;
    check_child(found)?;
    check_schemas(state, link, found.schema_version)?;
    if (link.delay_ms > 0 || parent.schema_version != 0) && state.catalog.exchanges.is_bound(child) {
        return Err(LinkError::Bound.into());
    }
    create_group::check_room(state, 1, parent.partitions.len())?;
    insert(state, child, link);
    Ok(Outcome::Changed)
}

/// Checks that the parent can take another child on these terms, and returns it.
pub(super) fn check_parent(state: &State, link: NewLink) -> Result<&Topic, Refusal> {
    let parent: &Topic = state.topics.get(&link.parent).ok_or(Refusal::UnknownTopic)?;
    let fault = if link.delay_ms > LINK_DELAY_MAX_MS {
        LinkError::DelayTooLong { delay_ms: link.delay_ms }
    } else if parent.holds_dead_letters() {
        LinkError::DeadLetterTopic
    } else if parent.parent.is_some() {
        LinkError::ParentIsChild
    } else if parent.children.len() >= CHILDREN_MAX {
        LinkError::TooManyChildren
    } else {
        return check_retention(parent.settings.get(Setting::RetentionMs), link.delay_ms).map(|()| parent);
    };
    Err(fault.into())
}

/// Checks that a parent's retention outlasts a link's delay.
pub(super) fn check_retention(retention_ms: u64, delay_ms: u64) -> Result<(), Refusal> {
    let is_too_short = delay_ms > 0 && (1..delay_ms + RETENTION_MARGIN_MS).contains(&retention_ms);
    if is_too_short { Err(LinkError::RetentionTooShort { retention_ms, delay_ms }.into()) } else { Ok(()) }
}

fn check_child(child: &Topic) -> Result<(), LinkError> {
    match child {
        _ if child.holds_dead_letters() => Err(LinkError::DeadLetterTopic),
        _ if child.parent.is_some() => Err(LinkError::HasParent),
        _ if !child.children.is_empty() => Err(LinkError::ChildIsParent),
        _ => Ok(()),
    }
}

/// Checks that a child with this many schema versions has its parent's, or can adopt them.
pub(super) fn check_schemas(state: &State, link: NewLink, versions: u32) -> Result<(), Refusal> {
    let parent = state.listing(link.parent);
    match versions {
        0 => state.check_quota(Quota::SchemaBytes, parent.schema_bytes()),
        _ if versions == parent.schema_version() && versions == link.equal_schemas => Ok(()),
        _ => Err(LinkError::SchemasDiffer.into()),
    }
}

/// Creates a link that has passed the checks.
pub(super) fn insert(state: &mut State, child: TopicIncarnation, NewLink { parent, delay_ms, .. }: NewLink) {
    if state.topics[&child].schema_version == 0 {
        let schemas = state.listing(parent).schemas.clone();
        state.relist(child, |listing| listing.schemas = schemas);
    }
    let starts = state.topics[&parent].partitions.iter().map(|partition| partition.last_seq.next());
    let partitions = starts.map(LinkPartition::new).collect();
    state.last_group_id = state.last_group_id.next();
    state.insert_link(state.last_group_id, Link { parent, child, delay_ms, copied: 0, partitions, cursor: 0 });
}
