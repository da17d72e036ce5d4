//! `/v1/topics` and `/v1/defaults`: topics, their settings, and the defaults for new ones.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::schemas::JsonText;

/// One page of the topic list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicPage {
    /// The topics, ordered by name.
    pub topics: Vec<TopicSummary>,
    /// The last name of the page; empty on the last page.
    pub next_page_token: String,
    /// With `partial`, the shards whose topics are left out because they have no leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_shards: Vec<u32>,
}

/// The fields that every response about a topic has.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicSummary {
    /// The name.
    pub name: String,
    /// The incarnation, as 16 hex digits.
    pub id: String,
    /// The number of partitions.
    pub partitions: u16,
    /// The highest priority, if it has priorities.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_priority: Option<u8>,
    /// `active`.
    pub state: String,
    /// The leader's term when it was created.
    pub created_epoch: u64,
    /// When it was created, in seconds since 1970.
    pub created_at: u64,
    /// How long messages are kept; 0 for ever.
    pub retention_ms: u64,
    /// The `lease_ms` of its queue, the group `default`.
    pub visibility_timeout_ms: u64,
    /// The `max_in_flight` of its queue.
    pub max_in_flight_per_partition: u64,
    /// The `max_acked_ahead` of its queue.
    pub max_acked_ahead_per_partition: u64,
    /// The user or token that created it over HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// `standalone`, `parent` or `child`.
    pub role: String,
    /// The names of its children, in attach order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<String>,
    /// The name of its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The id of the link from its parent, as 16 hex digits. Every attach has a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach_epoch: Option<String>,
    /// The delay of that link, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fanout_delay_ms: Option<u64>,
    /// For each partition of its parent, the offset of the first message that the link copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attach_offsets: Vec<u64>,
    /// Its shard, in a cluster with several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
}

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicView {
    /// Its name and size.
    #[serde(flatten)]
    pub summary: TopicSummary,
    /// Its effective settings, including those that its groups inherit. A setting without a value is absent.
    pub settings: Map<String, Value>,
    /// The source of each setting: `topic`, `cluster`, `preset` or `stored`.
    pub sources: BTreeMap<String, String>,
    /// `standard`, `jobs`, `simple` or `amqp`.
    pub preset: String,
    /// The most that a failing message waits in all backoffs before it becomes a dead letter, by `settings`. Absent if attempts are unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_backoff_ms: Option<u64>,
    /// The version of its schema; 0 without one.
    pub schema_version: u32,
    /// Its current JSON Schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<JsonText>,
    /// What the workers of its task have declared for producers that lack the task's code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<JsonText>,
    /// Its partitions.
    pub partition_stats: Vec<TopicPartitionView>,
    /// Up to 100 of the topics that move with it, including itself. Only a GET without `partition` has it, and only with several shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub family: Vec<String>,
    /// Messages that are retained for a first reader, because the topic has no group and no child. Absent if 0.
    #[serde(default, skip_serializing_if = "crate::summary::is_zero")]
    pub unread: u64,
    /// Set once the headers `mortarmq-unique` and `mortarmq-distinct` take effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supports_unique: bool,
    /// Set if it is an exclusive queue, which ends with its AMQP connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locked: bool,
    /// Set if no leader is known, so that the partitions' figures may be out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// One partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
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
    /// The number of segment files, estimated from the size.
    pub segments: u64,
    /// The offset of the first retained message: `first_seq` - 1.
    pub oldest_offset: u64,
    /// The offset that the next message gets.
    pub next_offset: u64,
    /// Equal to `next_offset`, because only committed messages have an offset.
    pub high_watermark: u64,
    /// The leader's id as text; empty if none is known.
    pub owner_node: String,
    /// `ok`, or `owner_unavailable` if no leader is known.
    pub status: String,
    /// `unknown` if no leader is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_liveness: Option<String>,
}

/// The cluster's default settings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DefaultsView {
    /// Values by key.
    pub defaults: Map<String, Value>,
    /// The source of each setting: `cluster`, or `preset` if it is unset.
    pub sources: BTreeMap<String, String>,
}
