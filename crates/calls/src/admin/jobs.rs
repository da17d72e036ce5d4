//! The calls about jobs. A job is a message in one consumer group.

use mortarmq_admin_api::{JobState, JobView};
use mortarmq_shard::command::JobAction;
use mortarmq_shard::parents::CancelTerms;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// Identifies a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct JobAddress {
    pub topic: String,
    /// The group's name; `None` for the topic's only group, or else its queue.
    pub group: Option<String>,
    pub partition: Partition,
    /// The message.
    pub seq: Seq,
    /// The incarnation that the topic must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<TopicIncarnation>,
}

impl JobAddress {
    /// For the address in a client's request: whether the client has named the job by its id, and not by its position.
    #[must_use]
    pub const fn is_from_id(&self) -> bool {
        self.incarnation.is_some()
    }
}

/// The jobs that a list holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum JobFilter {
    /// Those that were delayed, rescheduled or postponed, and are not due yet.
    Delayed,
    /// Those that wait for their next attempt.
    Retrying,
    /// Those that a consumer holds.
    Running,
    /// Those with an unsettled dead letter.
    Dead,
    /// Those that are due, and neither leased nor expired.
    Pending,
}

impl JobFilter {
    /// The state of the listed jobs.
    #[must_use]
    pub const fn state(self) -> JobState {
        match self {
            Self::Delayed => JobState::Delayed,
            Self::Retrying => JobState::Retrying,
            Self::Running => JobState::Running,
            Self::Dead => JobState::Dead,
            Self::Pending => JobState::Pending,
        }
    }
}

/// A part of a list of jobs.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JobPositions {
    pub topic: TopicIncarnation,
    pub group: String,
    /// The jobs, ascending. For [`JobFilter::Dead`], these are the dead letters of all groups.
    pub found: Vec<(Partition, Seq)>,
    /// The position at which the list continues, if it does.
    pub next: Option<(Partition, Seq)>,
}

/// A cancel or reschedule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct JobChange {
    pub job: JobAddress,
    /// The change.
    pub action: JobAction,
    /// A random number, not 0, by which a retry finds that its first attempt was applied.
    pub request_id: u64,
    /// For a cancel that the job's descendants are to follow, the caller as in [`CancelTerms`]. Needs apply version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree_caller: Option<String>,
}

/// The cancel of a job that may not have reached all its descendants.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct OpenCancel {
    pub job: JobAddress,
    pub terms: CancelTerms,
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
    /// The encoded [`JobResult`](mortarmq_shard::ledger::JobResult) of an acked job, unless the caller may not read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The dead letter that holds the message of a redriven job, which can outlive the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redriven_from: Option<Seq>,
    /// After a change, whether the job has an [`OpenCancel`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_open_cancel: bool,
    /// After a change, whether the job is known to have had no delivery, and so has no children.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_never_run: bool,
}

impl JobResponse {
    /// The dead letter that holds a copy of the job's message, because the job has become it or was redriven from it.
    #[must_use]
    pub fn dead_letter(&self) -> Option<Seq> {
        self.view.dead_letter.as_ref().map(|at| Seq::new(at.sequence)).or(self.redriven_from)
    }
}

/// The values that a job has saved.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SavedValues {
    /// Each name with its last JSON text, in the order of those saves.
    pub values: Vec<(String, String)>,
    /// Whether none can be missing.
    pub is_complete: bool,
    /// The commit index of the replay that they follow, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<u64>,
    /// If `max_bytes` has left out older values, the `before` that reads them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<u64>,
    /// `None` from a leader of 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<SavedTotals>,
    /// For a read of one name, the number of `Saved` events from its first live save on. A retry from that step hides them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saves_since: Option<u64>,
    /// For a read of several names, the starts of children that some of these values have replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_starts: Vec<String>,
}

/// The size of all live values of a job, without its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct SavedTotals {
    pub names: u64,
    /// The bytes of their names and JSON texts.
    pub bytes: u64,
    /// The bytes of the output of all its attempts.
    pub output_bytes: u64,
}

/// The part of a job's status that needs no disk read.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JobSummary {
    /// As [`JobView::state`], but `ended` for every settled job, and `not_owed` if the group has no such job.
    #[serde(flatten, serialize_with = "JobState::to_state_fields", deserialize_with = "JobState::from_fields")]
    pub state: JobState,
    /// See [`JobView::due_at_ms`].
    pub due_at_ms: Option<u64>,
}
