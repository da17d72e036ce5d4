//! The commands of links, and their encoding. All need apply version 2.

use super::IndexRange;
use super::field::fields;
use mortarmq_types::{GroupId, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// The parent of a new link, and the link's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewLink {
    /// The topic to copy from.
    pub parent: TopicIncarnation,
    /// How long after its commit a message is copied; 0 for at once.
    pub delay_ms: u64,
    /// The number of leading schema versions that the caller found equal in both topics. Apply cannot compare JSON values, so it
    /// accepts a child with schemas only if this covers every version of both.
    pub equal_schemas: u32,
}

/// Copies a link's next messages. It names no sequences, so it can follow their publishes in the same batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feed {
    pub link: GroupId,
    /// The maximum number of messages.
    pub max_messages: u32,
    /// Index entries of the parent that the state does not cache. With them, only their partition is copied.
    pub range: Option<IndexRange>,
}

fields!(NewLink { parent, delay_ms, equal_schemas });
fields!(Feed { link, max_messages, range });
