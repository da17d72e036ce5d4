//! The commands of links, and their encoding. All need apply version 2.

use super::IndexRange;
use super::codec::{CommandError, Fields};
use super::deliver::{get_range, put_range};
use bytes::{BufMut, BytesMut};
use mortarmq_types::{PathId, TopicIncarnation};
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
    pub link: PathId,
    /// The maximum number of messages.
    pub max_messages: u32,
    /// Index entries of the parent that the state does not cache. With them, only their partition is copied.
    pub range: Option<IndexRange>,
}

pub(super) fn put_new_link(out: &mut BytesMut, link: &NewLink) {
    out.put_u64(link.parent.get());
    out.put_u64(link.delay_ms);
    out.put_u32(link.equal_schemas);
}

pub(super) fn get_new_link(fields: &mut Fields) -> Result<NewLink, CommandError> {
    Ok(NewLink { parent: fields.topic()?, delay_ms: fields.u64()?, equal_schemas: fields.u32()? })
}

pub(super) fn put_feed(out: &mut BytesMut, feed: &Feed) {
    out.put_u64(feed.link.get());
    out.put_u32(feed.max_messages);
    put_range(out, feed.range.as_ref());
}

pub(super) fn get_feed(fields: &mut Fields) -> Result<Feed, CommandError> {
    Ok(Feed { link: PathId::new(fields.u64()?), max_messages: fields.u32()?, range: get_range(fields)? })
}
