//! `/v1/topics/{topic}/jobs/{partition}/{offset}`: one job, named by its position.

use std::str::FromStr;

use mortarmq_admin_api::{Committed, JobView};
use mortarmq_calls::JobAddress;
use mortarmq_types::{Partition, Seq};

use super::{
    CancelRequest, Change, GroupOption, JobStatus, PurgeJobRequest, RescheduleRequest, RetryRequest, apply, canceling,
    group_of, purging, rescheduling, respond_with_status, retrying,
};
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// The topic, partition and offset.
pub(super) type JobPath = Segments<(String, String, String)>;

/// Show a job's status by position
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/{partition}/{offset}", operation_id = "job", tag = "jobs",
    params(GroupOption, ("wait" = Option<String>, Query, example = "10s", description = "How long to wait for the job's end.")),
    responses((status = 200, description = "The job's state, why it waits, and its result.", body = Committed<JobStatus>)),
)]
pub(crate) async fn status(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    let job = address(path, group_of(&parameters, None)?)?;
    respond_with_status(&node, job, parameters).await
}

/// Cancel a job by position
///
/// The status 409 means that the job has ended, or is running without `running`. Its `state_name` is `canceled` if an earlier request has canceled it.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/cancel", operation_id = "cancel_job", tag = "jobs",
    params(CancelRequest), request_body = Option<CancelRequest>,
    responses((status = 200, description = "The group will not deliver the job.", body = Committed<JobView>)),
)]
pub(crate) async fn cancel(node: Context, path: JobPath, parameters: Parameters, body: RawBody) -> RouteResult {
    let (group, change) = canceling(&parameters, &body)?;
    let job = address(path, group)?;
    json(&apply(&node, job, change).await?)
}

/// Reschedule a job by position, or run it now
///
/// The status 409 means that the job is leased or settled.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/reschedule", operation_id = "reschedule_job",
    tag = "jobs", params(RescheduleRequest), request_body = Option<RescheduleRequest>,
    responses((status = 200, description = "The job, with its new due time.", body = Committed<JobView>)),
)]
pub(crate) async fn reschedule(node: Context, path: JobPath, parameters: Parameters, body: RawBody) -> RouteResult {
    let (group, change) = rescheduling(&parameters, &body)?;
    let job = address(path, group)?;
    json(&apply(&node, job, change).await?)
}

/// Retry a dead job by position
///
/// Redrives its dead letter. The status 409 means that the job is not dead, or that its dead letter is gone.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/retry", operation_id = "retry_job", tag = "jobs",
    params(RetryRequest), request_body = Option<RetryRequest>,
    responses((status = 200, description = "The job, whose attempts start again.", body = Committed<JobView>)),
)]
pub(crate) async fn retry(node: Context, path: JobPath, parameters: Parameters, body: RawBody) -> RouteResult {
    let (group, change) = retrying(&parameters, &body)?;
    let job = address(path, group)?;
    json(&apply(&node, job, change).await?)
}

/// Purge a dead job by position
///
/// Drops its dead letter. The status 409 means that the job is not dead, or that its dead letter is gone.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/purge", operation_id = "purge_job", tag = "jobs",
    params(PurgeJobRequest), request_body = Option<PurgeJobRequest>,
    responses((status = 200, description = "The job, which can no longer be retried.", body = Committed<JobView>)),
)]
pub(crate) async fn purge(node: Context, path: JobPath, parameters: Parameters, body: RawBody) -> RouteResult {
    let job = address(path, purging(&parameters, &body)?)?;
    json(&apply(&node, job, Change::Purge).await?)
}

pub(super) fn address(
    Segments((topic, partition, offset)): JobPath,
    group: Option<String>,
) -> Result<JobAddress, Refusal> {
    Ok(JobAddress {
        topic,
        group,
        partition: Partition::new(segment("partition", &partition)?),
        seq: Seq::new(segment::<u64>("offset", &offset)?.saturating_add(1)),
        incarnation: None,
    })
}

fn segment<T: FromStr>(name: &str, text: &str) -> Result<T, Refusal> {
    text.parse().map_err(|_| {
        Refusal::parameter(format!("invalid {name}: expected the number that the publish returned, not {text:?}"))
    })
}
