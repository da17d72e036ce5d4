//! `/v1/topics/{topic}/jobs/{partition}/{offset}`: one message in one consumer group.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{MessageLocation, TraceStanding, WaitView};

/// The status of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct JobView {
    /// The topic's name.
    pub topic: String,
    /// The group that the other fields describe.
    pub group: String,
    /// The partition.
    pub partition: u16,
    /// The sequence minus 1.
    pub offset: u64,
    /// The sequence.
    pub sequence: u64,
    /// `pending`, `scheduled`, `leased`, `unreadable`, `acked`, `dead`, `canceled` or `dropped`; `settled` if the history no longer
    /// shows which of the last four.
    pub state: String,
    /// When a scheduled job is due, in milliseconds since 1970.
    pub due_at_ms: Option<u64>,
    /// Milliseconds until then.
    pub due_in_ms: Option<u64>,
    /// The attempts so far, including a running one. A released or postponed delivery does not count.
    pub attempts: u32,
    /// The error text of the last failed attempt, or its cause if it had no text. It needs the `consume` grant.
    pub last_error: Option<String>,
    /// Why the job was dropped or dead-lettered.
    pub cause: Option<String>,
    /// The `reason` of `waiting`.
    pub reason: Option<String>,
    /// Why the job is not being delivered. Absent if it is settled, or only has to wait for its turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitView>,
    /// The dead letter of a dead job, unless an SQS redrive policy has moved it to another queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<MessageLocation>,
    /// Up to ten other groups in which the message is unsettled, and links that copy it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<TraceStanding>,
}
