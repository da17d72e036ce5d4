//! The commands that change owners, schemas, profiles and users, and their encoding. All need apply version 2.

use super::NewLink;
use super::codec::{CommandError, Fields};
use super::field::{Encoding, Field, Omitted, ZeroIsNone, fields, variants};
use crate::profile::Profile;
use crate::settings::SettingsPatch;
use bytes::{BufMut, BytesMut};
use mortarmq_types::TopicIncarnation;
use serde::{Deserialize, Serialize};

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

impl Field for CreateQueue {
    fn write(&self, out: &mut BytesMut) {
        self.name.write(out);
        self.settings.write(out);
        self.queue.write(out);
        ZeroIsNone::write(&self.owner, out);
        put_document(out, self.schema.as_deref().unwrap_or_default());

        out.put_u8(u8::from(self.link.is_some()) | (u8::from(self.omits_queue) << 1));
        if let Some(link) = &self.link {
            link.write(out);
        }
        self.profile.write(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let name = fields.text()?;
        let settings = fields.read("settings")?;
        let queue = fields.read("queue")?;
        let owner = ZeroIsNone::read(fields, "owner")?;
        let schema = get_document(fields)?;

        let flags = fields.u8()?;
        if flags > 0b11 {
            return Err(CommandError::Field { field: "flags", found: u64::from(flags) });
        }
        let link = if flags & 0b01 == 0 { None } else { Some(fields.read("link")?) };
        let omits_queue = flags & 0b10 != 0;

        Ok(Self { name, settings, queue, omits_queue, owner, schema, link, profile: fields.read("profile")? })
    }
}

fields!(ChangeQueue { topic, settings, queue, schema as DocumentFirst, profile });

// Apply sets `changed_at`.
fields!(Profile { version, changed_at as Omitted, attributes, tags, dead_letter_topic as ZeroIsNone, has_strict_keys });

fields!(ChangeUser { name, change });

variants!(UserChange {
    0 => Create { hash, grants },
    1 => Password(hash),
    2 => Grants(grants),
    3 => Delete,
});

/// Stores a schema's document, which is empty for none, and then the base version if there is a schema.
struct DocumentFirst;

impl Encoding<Option<NextSchema>> for DocumentFirst {
    fn write(schema: &Option<NextSchema>, out: &mut BytesMut) {
        let Some(schema) = schema.as_ref().filter(|schema| !schema.document.is_empty()) else {
            return put_document(out, "");
        };
        put_document(out, &schema.document);
        out.put_u32(schema.base_version);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Option<NextSchema>, CommandError> {
        let Some(document) = get_document(fields)? else { return Ok(None) };
        Ok(Some(NextSchema { base_version: fields.u32()?, document }))
    }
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
