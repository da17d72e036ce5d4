//! The commands that change owners, schemas, profiles and users, and their encoding. All need apply version 2.

use super::codec::{CommandError, Fields, get_settings, put_settings, put_text};
use super::links::{NewLink, get_new_link, put_new_link};
use crate::profile::Profile;
use crate::settings::SettingsPatch;
use bytes::{BufMut, BytesMut};
use mortarmq_types::{TopicIncarnation, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Creates a topic with its owner, its first schema and its queue, the group `default`. The name must be free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateQueue {
    /// The topic's name.
    pub name: String,
    pub settings: SettingsPatch,
    /// The settings of the queue.
    pub queue: SettingsPatch,
    /// Whether to leave the queue to its first consumer, which makes `queue` unused. Needs apply version 3.
    pub omits_queue: bool,
    /// The name of the creator, if credentials are required.
    pub owner: Option<String>,
    /// Version 1 of the topic's schema.
    pub schema: Option<String>,
    /// The link that makes the topic a child. Unless `settings` says otherwise, a child has as many partitions as its parent.
    pub link: Option<NewLink>,
    pub profile: Option<Box<Profile>>,
}

/// Changes a topic's settings, its queue, its schema and its profile: all of them or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeQueue {
    pub topic: TopicIncarnation,
    /// The topic settings to change.
    pub settings: SettingsPatch,
    /// The settings of the queue to change. If there are any, a missing queue is created.
    pub queue: SettingsPatch,
    /// The next version of the schema.
    pub schema: Option<NextSchema>,
    /// The topic's next profile.
    pub profile: Option<Box<Profile>>,
}

/// A new version of a topic's schema.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NextSchema {
    /// The version that it was checked against, which must still be the current one; 0 for none.
    pub base_version: u32,
    /// The JSON Schema document.
    pub document: String,
}

/// Creates, changes or deletes a user.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ChangeUser {
    /// The user's name.
    pub name: String,
    pub change: UserChange,
}

/// A change to a user. The log never holds a password, only its hash.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum UserChange {
    /// Creates the user. The name must be free.
    Create {
        /// The hash of the password.
        hash: String,
        /// The grants, as JSON.
        grants: String,
    },
    /// Replaces the hash of the password.
    Password(String),
    /// Replaces the grants.
    Grants(String),
    /// Deletes the user.
    Delete,
}

pub(super) fn put_create_queue(out: &mut BytesMut, create: &CreateQueue) {
    put_text(out, &create.name);
    put_settings(out, &create.settings);
    put_settings(out, &create.queue);
    put_text(out, create.owner.as_deref().unwrap_or_default());
    put_document(out, create.schema.as_deref().unwrap_or_default());
    out.put_u8(u8::from(create.link.is_some()) | (u8::from(create.omits_queue) << 1));
    create.link.iter().for_each(|link| put_new_link(out, link));
    put_profile(out, create.profile.as_deref());
}

pub(super) fn get_create_queue(fields: &mut Fields) -> Result<CreateQueue, CommandError> {
    let name = fields.text()?;
    let settings = get_settings(fields)?;
    let queue = get_settings(fields)?;
    let owner = Some(fields.text()?).filter(|owner| !owner.is_empty());
    let schema = get_document(fields)?;

    let flags = fields.u8()?;
    if flags > 0b11 {
        return Err(CommandError::Field { field: "flags", found: u64::from(flags) });
    }
    let link = if flags & 0b01 == 0 { None } else { Some(get_new_link(fields)?) };
    let omits_queue = flags & 0b10 != 0;

    Ok(CreateQueue { name, settings, queue, omits_queue, owner, schema, link, profile: get_profile(fields)? })
}

pub(super) fn put_change_queue(out: &mut BytesMut, change: &ChangeQueue) {
    out.put_u64(change.topic.get());
    put_settings(out, &change.settings);
    put_settings(out, &change.queue);
    let schema = change.schema.as_ref().filter(|schema| !schema.document.is_empty());
    put_document(out, schema.map_or("", |schema| &schema.document));
    schema.into_iter().for_each(|schema| out.put_u32(schema.base_version));
    put_profile(out, change.profile.as_deref());
}

pub(super) fn get_change_queue(fields: &mut Fields) -> Result<ChangeQueue, CommandError> {
    Ok(ChangeQueue {
        topic: fields.topic()?,
        settings: get_settings(fields)?,
        queue: get_settings(fields)?,
        schema: match get_document(fields)? {
            Some(document) => Some(NextSchema { base_version: fields.u32()?, document }),
            None => None,
        },
        profile: get_profile(fields)?,
    })
}

pub(super) fn put_change_user(out: &mut BytesMut, ChangeUser { name, change }: &ChangeUser) {
    put_text(out, name);
    let (kind, texts): (u8, &[&String]) = match change {
        UserChange::Create { hash, grants } => (0, &[hash, grants]),
        UserChange::Password(hash) => (1, &[hash]),
        UserChange::Grants(grants) => (2, &[grants]),
        UserChange::Delete => (3, &[]),
    };
    out.put_u8(kind);
    texts.iter().for_each(|text| put_text(out, text));
}

pub(super) fn get_change_user(fields: &mut Fields) -> Result<ChangeUser, CommandError> {
    let name = fields.text()?;
    let change = match fields.u8()? {
        0 => UserChange::Create { hash: fields.text()?, grants: fields.text()? },
        1 => UserChange::Password(fields.text()?),
        2 => UserChange::Grants(fields.text()?),
        3 => UserChange::Delete,
        found => return Err(CommandError::Field { field: "change", found: u64::from(found) }),
    };
    Ok(ChangeUser { name, change })
}

/// Omits `changed_at`, which apply sets.
fn put_profile(out: &mut BytesMut, profile: Option<&Profile>) {
    out.put_u8(u8::from(profile.is_some()));
    let Some(profile) = profile else { return };
    out.put_u64(profile.version);
    for pairs in [&profile.attributes, &profile.tags] {
        out.put_u16(u16::try_from(pairs.len()).expect("the proposer checked the profile's size"));
        pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|text| put_text(out, text));
    }
    put_text(out, profile.dead_letter_topic.as_deref().unwrap_or_default());
    out.put_u8(u8::from(profile.has_strict_keys));
}

fn get_profile(fields: &mut Fields) -> Result<Option<Box<Profile>>, CommandError> {
    if !fields.flag("profile")? {
        return Ok(None);
    }
    let pairs = |fields: &mut Fields| -> Result<BTreeMap<String, String>, CommandError> {
        (0..fields.u16()?).map(|_| Ok((fields.text()?, fields.text()?))).collect()
    };
    Ok(Some(Box::new(Profile {
        version: fields.u64()?,
        changed_at: WallTime::ZERO,
        attributes: pairs(fields)?,
        tags: pairs(fields)?,
        dead_letter_topic: Some(fields.text()?).filter(|name| !name.is_empty()),
        has_strict_keys: fields.flag("has_strict_keys")?,
    })))
}

/// Writes a schema with a u32 length. An empty one stands for none.
fn put_document(out: &mut BytesMut, document: &str) {
    out.put_u32(u32::try_from(document.len()).expect("a schema is bounded by the request that it came in"));
    out.put_slice(document.as_bytes());
}

fn get_document(fields: &mut Fields) -> Result<Option<String>, CommandError> {
    let document = String::from_utf8(fields.long_bytes()?.to_vec())
        .map_err(|error| CommandError::Field { field: "schema", found: error.utf8_error().valid_up_to() as u64 })?;
    Ok(Some(document).filter(|document| !document.is_empty()))
}
