//! `/v1/jobs` and `/v1/topics/{topic}/jobs`: jobs, each of which is one message in one consumer group.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::job_state::StateFields;
use crate::{ErrorBody, JobState, Message, MessageLocation, Skipped, TraceStanding, WaitView, WorkerName};

/// The status of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct JobView {
    /// The id that its publish returned. Data below `apply_version` 3 has no ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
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
    /// The state.
    #[serde(flatten, serialize_with = "JobState::to_state_fields", deserialize_with = "JobState::from_fields")]
    #[schema(value_type = StateFields)]
    pub state: JobState,
    /// When the running or last attempt started, in milliseconds since 1970. A waiting job has it only after a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<u64>,
    /// For how long a running job has been in this attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_ms: Option<u64>,
    /// When the job ended, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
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
    /// The later message of its key, if that is why the job was dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<Successor>,
    /// The `reason` of `waiting`.
    pub reason: Option<String>,
    /// Why the job is not being delivered. Absent if it is settled, or only has to wait for its turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitView>,
    /// The holder of a leased job, if that uses HTTP, SQS or AMQP. Only admins and the topic's owner see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerName>,
    /// The dead letter of a dead job, unless an SQS redrive policy has moved it to another queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<MessageLocation>,
    /// Whether a dead job cannot be retried, because its dead letter was purged, consumed or forwarded. Counts and searches have it as dropped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub purged: bool,
    /// Up to ten other groups in which the message is unsettled, and links that copy it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<TraceStanding>,
    /// Only in the response to a cancel with `children`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<CanceledChildren>,
}

/// What a cancel has done to the children of a job, and to theirs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct CanceledChildren {
    /// Those that this request has canceled.
    pub canceled: u64,
    /// Those that may still run: they are running, the caller may not cancel them, or the cancel has failed or has yet to reach them.
    pub left: u64,
}

/// The message that has superseded a job.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Successor {
    /// The id that its publish returned.
    pub id: Option<String>,
    /// The partition, which is that of the job.
    pub partition: u16,
    /// The sequence minus 1.
    pub offset: u64,
    /// The sequence.
    pub sequence: u64,
}

impl JobView {
    /// Whether the job is done, dead, canceled or dropped.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.state, JobState::Done | JobState::Dead | JobState::Canceled | JobState::Dropped | JobState::Ended)
    }
}

/// One job of a list.
#[derive(Clone, Debug, Deserialize)]
pub struct ListedJob {
    /// The job's status.
    #[serde(flatten)]
    pub view: JobView,
    /// The job's message, if it was requested and the caller may consume.
    pub message: Option<Message>,
}

/// One page of a list or a search.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct JobPage {
    /// The jobs. A page before the last can be short or empty.
    pub jobs: Vec<ListedJob>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
    /// The number of messages that a search has read for this page. A list has none.
    pub searched: Option<u64>,
    /// The reasons why a match may be missing.
    #[serde(default)]
    pub skipped: Vec<Skipped>,
}

/// The results of a change of many jobs.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct JobChanges {
    /// One result for each id, in the order of the request.
    pub results: Vec<JobChanged>,
}

/// The response that a request with only one id would get.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct JobChanged {
    /// The id, as in the request.
    pub id: String,
    /// The HTTP status.
    pub status: u16,
    /// The job, with the statuses 200 and 409.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobView>,
    /// The error, with any status but 200.
    #[serde(flatten)]
    pub error: Option<ErrorBody>,
    /// Signs that the job will not do what the caller expects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
