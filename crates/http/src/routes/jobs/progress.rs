//! `GET J/progress`: how far a job has come.

use mortarmq_admin_api::Committed;
use mortarmq_calls::JobAddress;
use mortarmq_service::Progress;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::by_position::JobPath;
use super::{GroupOption, by_id, by_position, group_of, stored_json};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::response::{RouteResult, committed, json};

/// The progress of a job.
#[derive(Serialize, ToSchema)]
struct ProgressView<'a> {
    /// Its saved value `progress`. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    value: Option<&'a RawValue>,
    /// How many of the jobs in its saved value `waiting_for` have ended.
    ended: usize,
    /// How many jobs that value names.
    total: usize,
}

/// Show the progress of a job
#[utoipa::path(get, path = "/v1/jobs/{id}/progress", tag = "jobs", params(GroupOption),
    responses((status = 200, description = "Its progress.", body = Committed<ProgressView>)),
)]
pub(crate) async fn job_progress_by_id(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    respond(&node, by_id::address(&node, &id, group_of(&parameters, None)?).await?).await
}

/// Show the progress of a job, by position
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/progress", tag = "jobs", params(GroupOption),
    responses((status = 200, description = "Its progress.", body = Committed<ProgressView>)),
)]
pub(crate) async fn job_progress(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    respond(&node, by_position::address(path, group_of(&parameters, None)?)?).await
}

async fn respond(node: &Context, job: JobAddress) -> RouteResult {
    let (position, Progress { value, ended, total }) = node.queue().progress(&node.caller, job).await?;
    let value = value.as_deref().map(stored_json).transpose()?;
    json(&committed(position, ProgressView { value, ended, total }))
}
