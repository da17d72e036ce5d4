//! Parts that the responses of many routes share.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::cluster::Objection;
use crate::job_state::JobState;
use crate::jobs::JobView;

/// A response together with the log position that it reflects.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Committed<T> {
    /// The commit index.
    pub commit_index: u64,
    /// The leader's term.
    pub epoch: u64,
    /// The fields of the route's own response.
    #[serde(flatten)]
    pub view: T,
    /// Signs that the request did not do what its caller meant, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The marker that a node without a majority adds to its responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Staleness {
    /// Whether the response may lag the committed state.
    #[serde(default)]
    pub stale: bool,
}

/// The header that has the subcode of an error whose body is plain text.
pub const SUBCODE_HEADER: &str = "mortar-subcode";

/// The body of every error response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct ErrorBody {
    /// The error message.
    pub error: String,
    /// The name of the error code.
    pub code: String,
    /// The name of the exact cause, for some errors whose code has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subcode: Option<String>,
    /// `refused` or `unknown` (P2).
    pub outcome: String,
    /// Set if the error may be based on stale state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale: Option<bool>,
    /// Set if an ack failed because the same handle had already acked the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acked: Option<bool>,
    /// With `acked`, for a transaction: true if every handle was acked by a transaction, false if any by a plain ack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed: Option<bool>,
    /// Every reason why a membership change was rejected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<Objection>,
    /// The `state` of a job that cannot be changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The `state_name` of that job.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub state_name: Option<JobState>,
    /// The full status of that job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Box<JobView>>,
}
