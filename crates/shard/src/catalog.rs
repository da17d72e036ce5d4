//! The catalog: topic names with their owners, schemas and profiles, the exchanges, and the users that the API manages.
//!
//! A node hands it to other threads, which authorize and validate requests without a trip through the event loop. Its maps are
//! persistent, so a change copies only a few nodes. Apply treats schemas, password hashes and grants as opaque text.
//!
//! # Invariants
//! 1. Every topic has exactly one listing, under its name. The topic's `schema_version` is the number of its schemas.
//! 2. `schema_bytes` and `profile_bytes` are the total sizes of all schemas and profiles, and their limits hold.
//! 3. `by_id` has the same listings as `topics`.

use serde::{Deserialize, Serialize};
use std::sync::Arc;

use imbl::OrdMap;
use mortarmq_types::{Seq, TopicIncarnation, WallTime};

use crate::exchange::Exchanges;
use crate::lineage::{Lineage, Rewind};
use crate::names::source_name;
use crate::outcome::Refusal;
use crate::profile::{PROFILES_BYTES_MAX, Profile};

/// Topics, exchanges and users by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The clusters that have held the data.
    pub lineage: Arc<Lineage>,
    /// The exchanges and their bindings.
    pub exchanges: Exchanges,
    pub(crate) topics: OrdMap<String, Arc<Listing>>,
    by_id: OrdMap<TopicIncarnation, Arc<Listing>>,
    pub(crate) users: OrdMap<String, Arc<StoredUser>>,
    pub(crate) schema_bytes: usize,
    pub(crate) profile_bytes: usize,
}

/// The catalog entry of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Listing {
    /// The topic's incarnation.
    pub id: TopicIncarnation,
    /// The name of the credential that created it, or that it was transferred to.
    pub owner: Option<String>,
    /// Its schemas, oldest first. Versions count from 1.
    pub schemas: Vec<Arc<str>>,
    /// Its highest priority; 0 if it has no priorities.
    pub max_priority: u8,
    /// Whether it has the preset `jobs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_task: bool,
    pub profile: Arc<Profile>,
    /// Whether it is an exclusive queue, which it then is for its whole incarnation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_locked: bool,
    /// The restores of its shard alone, oldest first, from apply version 4 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rewinds: Vec<Rewind>,
    /// The last sequence of each partition that has plain [job ids](crate::job_ids). `None` while all of them are plain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_after: Option<Vec<Seq>>,
    /// Whether it has only the incarnation, because the node has yet to reach the topic's shard. No shard stores such a listing.
    #[serde(skip)]
    pub is_placeholder: bool,
}

/// A user that was created through the API.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct StoredUser {
    /// The Argon2 hash of the password.
    pub hash: String,
    /// The grants, as JSON.
    pub grants: String,
    /// When the user was created.
    pub created_at: WallTime,
    /// When the user was last changed.
    pub updated_at: WallTime,
}

impl Catalog {
    /// The topic with exactly this name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<Listing>> {
        self.topics.get(name)
    }

    /// The topic with this incarnation.
    #[must_use]
    pub fn listing_of(&self, topic: TopicIncarnation) -> Option<&Arc<Listing>> {
        self.by_id.get(&topic)
    }

    /// The owner of a topic. A dead-letter topic has that of its source.
    #[must_use]
    pub fn owner(&self, name: &str) -> Option<&str> {
        self.topic(source_name(name).unwrap_or(name))?.owner.as_deref()
    }

    /// Whether a topic's partitions are priorities. A dead-letter topic follows its source.
    #[must_use]
    pub fn has_priorities(&self, name: &str) -> bool {
        self.topic(source_name(name).unwrap_or(name)).is_some_and(|listing| listing.max_priority != 0)
    }

    /// Whether a topic holds the jobs or the dead letters of a task.
    #[must_use]
    pub fn is_of_task(&self, name: &str) -> bool {
        self.topic(source_name(name).unwrap_or(name)).is_some_and(|listing| listing.is_task)
    }

    /// The user with exactly this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&Arc<StoredUser>> {
        self.users.get(name)
    }

    /// All topics, ordered by name.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = (&String, &Arc<Listing>)> {
        self.topics.iter()
    }

    /// The topics whose profiles send dead letters to `target`, ordered by name.
    pub fn dead_letter_sources(&self, target: &str) -> impl Iterator<Item = &str> {
        let sources = self.topics().filter(move |(_, it)| it.profile.dead_letter_topic.as_deref() == Some(target));
        sources.map(|(name, _)| name.as_str())
    }

    /// All users, ordered by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = (&String, &Arc<StoredUser>)> {
        self.users.iter()
    }

    /// Whether any topic has a schema.
    #[must_use]
    pub const fn has_schemas(&self) -> bool {
        self.schema_bytes > 0
    }

    /// This catalog's users, exchanges and lineage, with the topics of another.
    #[must_use]
    pub fn with_topics_of(&self, other: &Self) -> Self {
        Self {
            topics: other.topics.clone(),
            by_id: other.by_id.clone(),
            schema_bytes: other.schema_bytes,
            profile_bytes: other.profile_bytes,
            ..self.clone()
        }
    }

    /// Adds, replaces or removes the listing of a topic.
    pub fn set_listing(&mut self, name: String, listing: Option<Arc<Listing>>) {
        self.unlist(&name);

        if let Some(listing) = listing {
            self.schema_bytes += listing.schema_bytes();
            self.profile_bytes += listing.profile.bytes();
            self.by_id.insert(listing.id, Arc::clone(&listing));
            self.topics.insert(name, listing);
        }
    }

    pub(crate) fn list(&mut self, name: String, listing: Listing) {
        self.set_listing(name, Some(Arc::new(listing)));
    }

    pub(crate) fn unlist(&mut self, name: &str) {
        let Some(listing) = self.topics.remove(name) else { return };
        self.by_id.remove(&listing.id);
        self.schema_bytes -= listing.schema_bytes();
        self.profile_bytes -= listing.profile.bytes();
    }

    /// Stores a user, or removes it if `user` is `None`.
    pub(crate) fn set_user(&mut self, name: String, user: Option<StoredUser>) {
        match user {
            Some(user) => self.users.insert(name, Arc::new(user)),
            None => self.users.remove(&name),
        };
    }

    /// Asserts invariants 2 and 3, and that a shard with a key has sealed every topic.
    pub(crate) fn check(&self) {
        assert_eq!(self.by_id.len(), self.topics.len(), "catalog invariant 3");
        let are_sealed = || self.topics.values().all(|listing| listing.sealed_after.is_some());
        assert!(self.lineage.id_key().is_none() || are_sealed(), "job ids, invariant 1");

        let bytes: usize = self.topics.values().map(|listing| listing.schema_bytes()).sum();
        assert_eq!(self.schema_bytes, bytes, "catalog invariant 2");
        assert!(bytes <= SCHEMA_BYTES_MAX && self.users.len() <= USERS_MAX, "catalog invariant 2: {bytes} bytes");
        let bytes: usize = self.topics.values().map(|listing| listing.profile.bytes()).sum();
        assert!(self.profile_bytes == bytes && bytes <= PROFILES_BYTES_MAX, "catalog invariant 2: profiles");
    }
}

impl Listing {
    /// The current schema version; 0 without a schema.
    #[must_use]
    pub fn schema_version(&self) -> u32 {
        u32::try_from(self.schemas.len()).expect("at most SCHEMA_VERSIONS_MAX")
    }

    /// Checks that the topic can take one more schema, apart from the shard's quota.
    pub(crate) fn check_schema_room(&self, document: &str) -> Result<(), Refusal> {
        let limits = [
            (self.schemas.len() + 1, SCHEMA_VERSIONS_MAX, "schema versions per topic"),
            (self.schema_bytes() + document.len(), TOPIC_SCHEMA_BYTES_MAX, "bytes of schemas per topic"),
        ];
        let exceeded = limits.into_iter().find(|(needed, limit, _)| needed > limit);
        exceeded.map_or(Ok(()), |(_, limit, what)| Err(Refusal::SchemaQuota { what, limit }))
    }

    pub(crate) fn schema_bytes(&self) -> usize {
        self.schemas.iter().map(|schema| schema.len()).sum()
    }
}

/// Omits the hash, because debug output ends up in logs.
impl std::fmt::Debug for StoredUser {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("StoredUser").field("grants", &self.grants).finish_non_exhaustive()
    }
}

/// The most users in the catalog. Every checkpoint contains all of them.
pub const USERS_MAX: usize = 4096;
/// The most bytes of one user's grants, as JSON.
pub const GRANTS_BYTES_MAX: usize = 16 << 10;
/// The most bytes of all schemas. Every checkpoint contains all of them.
pub(crate) const SCHEMA_BYTES_MAX: usize = 16 << 20;
const TOPIC_SCHEMA_BYTES_MAX: usize = 4 << 20;
const SCHEMA_VERSIONS_MAX: usize = 1000;
