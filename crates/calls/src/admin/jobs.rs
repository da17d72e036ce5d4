//! The calls about one job: a message in one consumer group.

use mortarmq_admin_api::JobView;
use mortarmq_shard::command::JobAction;
use mortarmq_types::{Partition, Seq};
use serde::{Deserialize, Serialize};

/// Identifies a job.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct JobAddress {
    pub topic: String,
    /// The group's name; `None` for the topic's only group, or else its queue.
    pub group: Option<String>,
    pub partition: Partition,
    /// The message.
    pub seq: Seq,
}

/// A cancel or reschedule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct JobChange {
    pub job: JobAddress,
    /// The change.
    pub action: JobAction,
    /// A random number, not 0, by which a retry finds that its first attempt was applied.
    pub request_id: u64,
}

/// The response to a query or change of a job.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JobResponse {
    /// The job, after any change.
    pub view: JobView,
    /// Whether a change was rejected because the job is leased or settled.
    pub is_conflict: bool,
    /// Signs that the job will not do what the caller expects.
    pub warnings: Vec<String>,
}

/// The part of a job's status that needs no disk read.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JobSummary {
    /// As [`JobView::state`], but `settled` for every settled job, and `not_owed` if the group has no such job.
    pub state: String,
    /// See [`JobView::due_at_ms`].
    pub due_at_ms: Option<u64>,
}
