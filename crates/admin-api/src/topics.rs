//! `/v1/topics` and `/v1/defaults`: topics, their settings, and the defaults for new ones.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// One page of the topic list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicPage {
    /// The topics, ordered by name.
    pub topics: Vec<TopicSummary>,
    /// The last name of the page; empty on the last page.
    pub next_page_token: String,
}

/// The fields that every response about a topic has.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicSummary {
    /// The name.
    pub name: String,
    /// The incarnation, as 16 hex digits.
    pub id: String,
    /// The number of partitions.
    pub partitions: u16,
    /// `active`.
    pub state: String,
    /// The leader's term when it was created.
    pub created_epoch: u64,
    /// When it was created, in seconds since 1970.
    pub created_at: u64,
}

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicView {
    /// Its name and size.
    #[serde(flatten)]
    pub summary: TopicSummary,
    /// Its settings, and the defaults of its groups.
    pub settings: Map<String, Value>,
    /// Its partitions.
    pub partition_stats: Vec<TopicPartitionView>,
}

/// One partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicPartitionView {
    /// The partition's number.
    pub index: u16,
    /// Its leader; `null` if none is known.
    pub leader: Option<u16>,
    /// The first retained sequence; `last_seq` + 1 if there is none.
    pub first_seq: u64,
    /// The last sequence; 0 without messages.
    pub last_seq: u64,
    /// Unsettled messages of the group that has the most.
    pub depth: u64,
    /// Bytes of the retained records.
    pub size_bytes: u64,
}

/// The cluster's default settings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DefaultsView {
    /// Values by key.
    pub defaults: Map<String, Value>,
}
