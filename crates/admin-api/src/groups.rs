//! `/v1/topics/{topic}/groups`: consumer groups, and the operations that move or empty them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::{GroupStats, WaitView};

/// All groups of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct GroupsView {
    /// The groups, ordered by name.
    pub groups: Vec<GroupView>,
}

/// One group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct GroupView {
    /// Its counters, as in `/stats`.
    #[serde(flatten)]
    pub stats: GroupStats,
    /// Its effective settings.
    pub settings: Map<String, Value>,
    /// The source of each setting: `group`, `topic`, `cluster`, `preset` or `stored`.
    pub sources: BTreeMap<String, String>,
    /// The most that a failing message waits in all backoffs before it becomes a dead letter. Absent if attempts are unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_backoff_ms: Option<u64>,
    /// Its consumers that have a session: those on the wire protocol and AMQP.
    pub members: Vec<MemberView>,
    /// Up to 100 of its HTTP, SQS and AMQP workers, most leases first. Only admins and the topic's owner see them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<WorkerView>,
    /// The owners of its partitions, if it is exclusive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment: Option<AssignmentView>,
    /// Why partitions with unsettled messages deliver none, most serious reason first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitView>,
}

/// The number of handlers that a group could keep busy now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DemandView {
    /// The sum of `in_flight` and `runnable`.
    pub demand: u64,
    /// The live leases.
    pub in_flight: u64,
    /// The further messages that the group's limits allow to be leased. It can be too high until a consumer has polled.
    pub runnable: u64,
    /// Whether the group exists. If not, the demand is 1 while the topic retains a message.
    pub exists: bool,
}

/// The keys of a fair group that have the most unsettled messages.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct KeysView {
    /// The keys, deepest first.
    pub keys: Vec<KeyView>,
}

/// One key in one partition of a fair group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct KeyView {
    /// The key, with invalid UTF-8 replaced; empty for messages without one, and `null` if its record cannot be read.
    pub key: Option<String>,
    /// The partition.
    pub partition: u16,
    /// Its unsettled messages that the group has reached.
    pub depth: u64,
    /// Those that are leased.
    pub leases: u64,
    /// The sequence of one of its messages.
    pub sequence: u64,
}

/// The owners of an exclusive group's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct AssignmentView {
    /// Increases whenever a consumer joins or leaves.
    pub membership_epoch: u32,
    /// Increases whenever a partition gains or loses an owner.
    pub assignment_epoch: u32,
    /// Every partition, in order.
    pub partitions: Vec<OwnerView>,
}

/// One partition of an exclusive group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct OwnerView {
    /// The partition.
    pub partition: u16,
    /// The owner's member id, if it has one.
    pub member: Option<String>,
    /// Identifies the ownership; 0 without an owner.
    pub ownership_epoch: u64,
    /// Whether the owner is finishing its messages before the partition moves.
    pub revoking: bool,
    /// Unsettled messages.
    pub lag: u64,
}

/// One consumer of a group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct MemberView {
    /// The member id, as 16 hex digits.
    pub member: String,
    /// Pushed messages that it holds.
    pub held_messages: u32,
    /// Pushed bytes that it holds.
    pub held_bytes: u64,
    /// Its protocol, if it is also among the group's `workers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
}

/// The identity of an HTTP, SQS or AMQP consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize, ToSchema)]
pub struct WorkerName {
    /// `http`, `sqs` or `amqp`.
    pub protocol: String,
    /// The IP address of the worker, or of its proxy.
    pub address: String,
    /// The name of its credential; empty without one.
    pub user: String,
    /// The start of its `X-Narad-Client` header, or else of its `User-Agent`.
    pub client: String,
}

/// The workers of a group that share a name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct WorkerView {
    /// The name.
    #[serde(flatten)]
    pub name: WorkerName,
    /// Their number: 1 if `client` names a process, and otherwise that of the connections that wait or got a live lease.
    pub count: u64,
    /// Their polls that wait for a message.
    pub waiting: u64,
    /// Their live leases.
    pub leases: u64,
    /// Seconds since their last poll ended; 0 while one waits.
    pub last_poll_s: u64,
}

/// The body of a seek: `to`, or `partition` with `sequence`, or `time_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SeekRequest {
    /// `earliest` or `latest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The partition to move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The next message to deliver there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// A publish time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
}

/// The result of a seek.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[schema(as = Moved)]
pub struct Repositioned {
    /// Messages that will be delivered again. The deletion of a group reports none.
    #[serde(default)]
    pub replayed: u64,
    /// Messages that were skipped.
    pub dropped: u64,
    /// Whether the seek is still in progress and will affect more messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// The body of a purge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeRequest {
    /// The group to purge; all groups if omitted.
    pub group: Option<String>,
}

/// The result of a purge, or of deleting a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Dropped {
    /// Unsettled messages that were dropped.
    pub dropped: u64,
}

/// The shell command that applies `KEY=VALUE` arguments to a group.
#[must_use]
pub fn group_set_command(topic: &str, group: &str, arguments: &[String]) -> String {
    format!("{} {}", group_command("set", topic, group), arguments.join(" "))
}

/// The shell command that runs a subcommand of `groups` on a group.
#[must_use]
pub fn group_command(subcommand: &str, topic: &str, group: &str) -> String {
    format!("mortarmq groups {subcommand} {}/{group}", topic_argument(topic))
}

/// A topic's name as the first positional argument of a shell command.
#[must_use]
pub fn topic_argument(topic: &str) -> String {
    // No other character of a valid name is special to a shell or to the argument parser.
    let escape = match topic.chars().next() {
        Some('$') => "\\",
        Some('-') => "-- ",
        _ => "",
    };
    format!("{escape}{topic}")
}
