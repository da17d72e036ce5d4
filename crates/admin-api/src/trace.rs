//! `GET /v1/topics/{topic}/trace`: the history of one message (P7).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::job_state::StandingFields;
use crate::{JobState, WaitView};

/// The history of a message, in log order.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TraceView {
    /// One row per event.
    pub events: Vec<TraceEvent>,
    /// Its current state in each group, and in each link to a child.
    pub standing: Vec<TraceStanding>,
    /// The job id, which is also the SQS `MessageId`. Data below `apply_version` 3 has no ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// When the message is due, in milliseconds since 1970, if it is delayed and the topic has no group yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at_ms: Option<u64>,
}

/// One event of a message's history.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TraceEvent {
    /// Wall-clock time in milliseconds since 1970, for display only.
    pub time_ms: u64,
    /// The command that caused the event.
    pub commit_index: u64,
    /// `topic/group`, `parent->child` for a link, or `-` for an event of the topic itself.
    pub path: String,
    /// `stored`, `leased`, `extended`, `lease_ended`, `acked`, `dead`, `dropped`, `redriven`, `replayed`, `rescheduled`,
    /// `postponed` or `copied`.
    pub stage: String,
    /// The delivery, if the event has one.
    pub delivery_id: Option<u64>,
    /// The attempt, if known.
    pub attempt: Option<u32>,
    /// The member id as 16 hex digits, if the event has one.
    pub member: Option<String>,
    /// Why the message was delivered, its lease ended, it became a dead letter, or it was dropped.
    pub cause: Option<String>,
    /// The producer, the preceding delivery, the error text of a nack, or the position of a dead letter or redriven message.
    pub detail: String,
    /// For `copied`: the copy in the child, or the original in the parent. Absent if that topic has been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counterpart: Option<MessageLocation>,
}

/// The location of a message.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct MessageLocation {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u16,
    /// The sequence.
    pub sequence: u64,
}

/// The state of a message in one group or link.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TraceStanding {
    /// `topic/group`, or `parent->child`.
    pub path: String,
    /// The state.
    #[serde(flatten, serialize_with = "JobState::to_standing_fields", deserialize_with = "JobState::from_fields")]
    #[schema(value_type = StandingFields)]
    pub standing: JobState,
    /// Why a group is not delivering the message. Absent if it is settled, or only has to wait for its turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitView>,
    /// When a scheduled message is due, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at_ms: Option<u64>,
}
