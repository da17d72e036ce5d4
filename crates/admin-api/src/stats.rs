//! `GET /stats`: the counters of topics and groups, all from one snapshot.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::exchanges::{ExchangeBalance, ExchangeCounters};
use crate::links::LinkBalance;
use crate::schedules::ScheduleStats;

/// The counters of the requested topics.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct StatsView {
    /// The node that responds.
    pub node: u16,
    /// The shard.
    pub shard: u32,
    /// The leader's term.
    pub epoch: u64,
    /// The last command that the response reflects.
    pub commit_index: u64,
    /// 0 healthy, 1 degraded, 2 read-only.
    pub quorum_state: u8,
    /// Whether the response may lag the committed state.
    pub stale: bool,
    /// Groups that were deleted because nobody used them.
    pub groups_expired: u64,
    /// One row per topic.
    pub topics: Vec<TopicStats>,
    /// One row per link.
    pub links: Vec<LinkBalance>,
    /// One row per exchange; omitted if there are none, or if the request names a topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exchanges: Vec<ExchangeBalance>,
    /// The counters of the shard's default exchange. For metrics only.
    #[serde(skip)]
    pub default_exchange: ExchangeCounters,
    /// In a cluster with several shards, the position of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<crate::ShardPosition>,
}

/// The counters of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicStats {
    /// The name.
    pub topic: String,
    /// The incarnation, as 16 hex digits.
    pub id: String,
    /// Messages ever stored.
    pub produced: u64,
    /// Its partitions.
    pub partitions: Vec<PartitionStats>,
    /// Messages that are retained for a first reader, because the topic has no group and no child. Absent if 0.
    #[serde(default, skip_serializing_if = "crate::summary::is_zero")]
    pub unread: u64,
    /// Its groups.
    pub groups: Vec<GroupStats>,
    /// The groups and delayed messages that keep its data past `retention_ms`; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retention_holds: Vec<RetentionHold>,
    /// Its schedules; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<ScheduleStats>,
    /// Its shard, in a cluster with several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Present if it has a dead-letter exchange. For metrics only.
    #[serde(skip)]
    pub forwarding: Option<ForwardingStats>,
    /// Present if it is a task. For metrics only.
    #[serde(skip)]
    pub task: Option<Box<crate::TaskMetrics>>,
}

/// The forwarding of a topic's dead letters to an exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForwardingStats {
    /// The topic's `ttl_ms`; 0 without one.
    pub ttl_ms: u64,
    /// Dead letters that the forwarder has left in the dead-letter topic, less those that were redriven since.
    pub unforwarded: u64,
}

/// A group, or a topic's delayed messages, keeping data past `retention_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct RetentionHold {
    /// `unsettled` or `delayed`.
    pub reason: String,
    /// The group; `null` for delayed messages, and for dead letters in a topic without groups.
    pub group: Option<String>,
    /// The partition in which it holds the most.
    pub partition: u16,
    /// The message at which retention stops there.
    pub seq: u64,
    /// Approximate bytes of the records that it holds in all partitions.
    pub bytes: u64,
}

/// The counters of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PartitionStats {
    /// The partition's number.
    pub partition: u16,
    /// Its leader; `null` if none is known.
    pub leader: Option<u16>,
    /// The first retained sequence.
    pub first_seq: u64,
    /// The last sequence; 0 without messages.
    pub last_seq: u64,
    /// Bytes of the retained records.
    pub bytes: u64,
    /// Bytes of all records ever stored. For metrics only.
    #[serde(skip)]
    pub stored_bytes: u64,
}

/// The counters of one group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct GroupStats {
    /// The group's name.
    pub group: String,
    /// Messages ever enqueued for the group.
    pub produced: u64,
    /// The part of `produced` that a redrive or a seek enqueued again. For metrics only.
    #[serde(skip)]
    pub requeued: u64,
    /// Messages of the topic before the group's start. For metrics only.
    #[serde(skip)]
    pub before_start: u64,
    /// Messages that were acked.
    pub delivered: u64,
    /// Messages that were dropped by a stated rule.
    pub dropped: u64,
    /// Messages that became dead letters.
    pub dlq: u64,
    /// Messages that are not settled.
    pub depth: u64,
    /// Dropped messages by reason; zeros are omitted.
    pub dropped_by: BTreeMap<String, u64>,
    /// Whether the group is paused; omitted if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The time that is left of a pause with a duration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumes_in_ms: Option<u64>,
    /// Whether the group is at its topic's length limit, which therefore refuses publishes; omitted if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
    /// Messages under an active lease.
    pub in_flight: u64,
    /// Those among them that were canceled, and whose consumers have yet to stop. Absent if 0.
    #[serde(default, skip_serializing_if = "crate::summary::is_zero")]
    pub stopping: u64,
    /// Retries that are backing off, and delayed messages that are not due.
    pub scheduled: u64,
    /// The retries among those. Absent if 0.
    #[serde(default, skip_serializing_if = "crate::summary::is_zero")]
    pub retrying: u64,
    /// Messages that are held because their record is corrupt.
    pub unreadable: u64,
    /// Age of the oldest deliverable message in seconds; 0 if none. It is sampled, and can be low by a quarter or three seconds.
    pub oldest_ready_s: u64,
    /// Age of the oldest active lease in seconds; 0 if none. It is sampled likewise.
    pub oldest_leased_s: u64,
    /// Redeliveries by cause; zeros are omitted.
    pub retries_by: BTreeMap<String, u64>,
    /// Partitions that have unsettled messages and deliver none, by reason; zeros are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting_by: BTreeMap<String, u64>,
    /// Its members, plus the HTTP and SQS workers that wait, hold a lease or polled in the last 30 s.
    pub consumers: u64,
    /// The handlers that could be busy now.
    pub demand: u64,
    /// `active` if it has consumers, otherwise `empty`, whatever its depth.
    pub state: String,
    /// Its partitions.
    pub partitions: Vec<GroupPartitionStats>,
}

impl GroupStats {
    /// The unsettled messages that wait only for a consumer, or for their turn.
    #[must_use]
    pub const fn ready(&self) -> u64 {
        self.depth.saturating_sub(self.in_flight + self.scheduled + self.unreadable)
    }
}

/// The counters of one group in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct GroupPartitionStats {
    /// The partition's number.
    pub partition: u16,
    /// The lowest unsettled sequence; `last_seq` + 1 if all are settled.
    pub floor: u64,
    /// Messages that are not settled.
    pub depth: u64,
}
