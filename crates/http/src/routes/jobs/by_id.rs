//! `/v1/jobs/{id}`: one job, named by its id.

use std::borrow::Cow;

use mortarmq_admin_api::{Committed, JobView, MessageId, MessageLocation};
use mortarmq_calls::JobAddress;
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    CancelRequest, Change, GroupOption, JobStatus, PurgeJobRequest, RescheduleRequest, RetryRequest, apply, canceling,
    group_of, purging, rescheduling, respond_with_status, retrying,
};
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// Show a job's status
#[utoipa::path(get, path = "/v1/jobs/{id}", operation_id = "job_by_id", tag = "jobs",
    params(GroupOption, ("wait" = Option<String>, Query, example = "10s", description = "How long to wait for the job's end.")),
    responses((status = 200, description = "The job's state, why it waits, and its result.", body = Committed<JobStatus>)),
)]
pub(crate) async fn status(node: Context, Segments(id): Segments<String>, parameters: Parameters) -> RouteResult {
    let job = address(&node, &id, group_of(&parameters, None)?).await?;
    respond_with_status(&node, job, parameters).await
}

/// Show the position that a job id names
#[utoipa::path(get, path = "/v1/jobs/{id}/position", operation_id = "job_position", tag = "jobs",
    responses((status = 200, description = "The position, at which the message may no longer be.", body = MessageLocation)),
)]
pub(crate) async fn position(node: Context, Segments(id): Segments<String>) -> RouteResult {
    let JobAddress { topic, partition, seq, .. } = node.queue().locate_job(&node.caller, parse(&id)?).await?;
    json(&MessageLocation { topic, partition: partition.get(), sequence: seq.get() })
}

/// The key of a job.
#[derive(Serialize, ToSchema)]
struct JobKey<'a> {
    /// `null` if it has none.
    key: Option<Cow<'a, str>>,
}

/// Show a job's key
#[utoipa::path(get, path = "/v1/jobs/{id}/key", operation_id = "job_key", tag = "jobs", params(GroupOption),
    responses((status = 200, description = "The key, as text.", body = JobKey)),
)]
pub(crate) async fn key(node: Context, Segments(id): Segments<String>, parameters: Parameters) -> RouteResult {
    let job = address(&node, &id, group_of(&parameters, None)?).await?;
    let key = node.queue().job_key(&node.caller, job).await?;
    json(&JobKey { key: (!key.is_empty()).then(|| String::from_utf8_lossy(&key)) })
}

/// Cancel a job
///
/// The status 409 means that the job has ended, or is running without `running`. Its `state_name` is `canceled` if an earlier request has canceled it.
#[utoipa::path(post, path = "/v1/jobs/{id}/cancel", operation_id = "cancel_job_by_id", tag = "jobs",
    params(CancelRequest), request_body = Option<CancelRequest>,
    responses((status = 200, description = "The group will not deliver the job.", body = Committed<JobView>)),
)]
pub(crate) async fn cancel(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    let (group, change) = canceling(&parameters, &body)?;
    let job = address(&node, &id, group).await?;
    json(&apply(&node, job, change).await?)
}

/// Reschedule a job, or run it now
///
/// The status 409 means that the job is leased or settled.
#[utoipa::path(post, path = "/v1/jobs/{id}/reschedule", operation_id = "reschedule_job_by_id",
    tag = "jobs", params(RescheduleRequest), request_body = Option<RescheduleRequest>,
    responses((status = 200, description = "The job, with its new due time.", body = Committed<JobView>)),
)]
pub(crate) async fn reschedule(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    let (group, change) = rescheduling(&parameters, &body)?;
    let job = address(&node, &id, group).await?;
    json(&apply(&node, job, change).await?)
}

/// Retry a dead job
///
/// Redrives its dead letter. The status 409 means that the job is not dead, or that its dead letter is gone.
#[utoipa::path(post, path = "/v1/jobs/{id}/retry", operation_id = "retry_job_by_id", tag = "jobs",
    params(RetryRequest), request_body = Option<RetryRequest>,
    responses((status = 200, description = "The job, whose attempts start again.", body = Committed<JobView>)),
)]
pub(crate) async fn retry(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    let (group, change) = retrying(&parameters, &body)?;
    let job = address(&node, &id, group).await?;
    json(&apply(&node, job, change).await?)
}

/// Purge a dead job
///
/// Drops its dead letter. The status 409 means that the job is not dead, or that its dead letter is gone.
#[utoipa::path(post, path = "/v1/jobs/{id}/purge", operation_id = "purge_job_by_id", tag = "jobs",
    params(PurgeJobRequest), request_body = Option<PurgeJobRequest>,
    responses((status = 200, description = "The job, which can no longer be retried.", body = Committed<JobView>)),
)]
pub(crate) async fn purge(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    let job = address(&node, &id, purging(&parameters, &body)?).await?;
    json(&apply(&node, job, Change::Purge).await?)
}

pub(super) async fn address(node: &Context, id: &str, group: Option<String>) -> Result<JobAddress, Refusal> {
    Ok(node.queue().find_job(parse(id)?, group).await?)
}

fn parse(id: &str) -> Result<MessageId, Refusal> {
    MessageId::parse(id).ok_or_else(|| {
        Refusal::parameter(format!("invalid job id: expected the id that a publish returned, not {id:?}"))
    })
}
