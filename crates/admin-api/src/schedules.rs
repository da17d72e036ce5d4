//! `/v1/schedules` and `/v1/topics/{topic}/schedules`: messages that are published at each occurrence of a timing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// One page of schedules.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct SchedulePage {
    /// The schedules, ordered by topic and name.
    pub schedules: Vec<ScheduleView>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
}

/// A schedule. Its times are in milliseconds since 1970.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ScheduleView {
    /// The topic's name.
    pub topic: String,
    /// Its name within the topic.
    pub name: String,
    /// Its cron expression.
    pub cron: Option<String>,
    /// The zone of the expression.
    pub time_zone: Option<String>,
    /// Its interval, if it has no expression.
    pub interval_ms: Option<u64>,
    /// The credential that created it.
    pub owner: Option<String>,
    /// When its timing or message last changed.
    pub updated_at_ms: u64,
    /// The first occurrence that no message covers yet.
    pub next_at_ms: u64,
    /// The occurrence of its last message.
    pub last_at_ms: Option<u64>,
    /// The partition of its last message.
    pub last_partition: Option<u16>,
    /// The offset of its last message.
    pub last_offset: Option<u64>,
    /// The job id of its last message.
    pub last_id: Option<String>,
    /// The number of its messages.
    pub published: u64,
    /// The number of occurrences that a later one's message covered.
    pub missed: u64,
    /// Whether it is paused. `next_at_ms` then has no meaning.
    pub paused: bool,
    /// The reason that it cannot publish now.
    pub blocked: Option<String>,
    /// Its message; absent without the `consume` grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<ScheduleMessage>,
}

/// The message of a schedule, in the form of a batch item.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ScheduleMessage {
    /// Any JSON value, which is stored as written, or a Base64 string if `payload_encoding` says so.
    #[schema(value_type = Value)]
    pub payload: Box<RawValue>,
    /// `base64`, or absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_encoding: Option<String>,
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// `base64`, or absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_encoding: Option<String>,
    /// Its own headers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// The partition, unless the broker chooses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The TTL, which counts from each publish.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// The counters of one schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ScheduleStats {
    /// Its name.
    pub name: String,
    /// The number of its messages.
    pub published: u64,
    /// The number of occurrences that a later one's message covered.
    pub missed: u64,
    /// The reason that it cannot publish now.
    pub blocked: Option<String>,
}
