//! `POST /v1/jobs/cancel`, `/reschedule`, `/retry` and `/purge`: one change for many jobs, each of which succeeds or fails by itself.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use futures_util::future::join_all;
use mortarmq_admin_api::{Committed, JobChanged, JobChanges};
use mortarmq_calls::ErrorCode;
use mortarmq_service::JOBS_AT_ONCE;
use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::{
    CancelRequest, Change, PurgeJobRequest, RescheduleRequest, RetryRequest, apply, by_id, cancel_of, delay_of,
    group_of, retry_of,
};
use crate::body::{Bounded, JsonBody};
use crate::intake::Context;
use crate::parameters::Parameters;
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// The jobs to change.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ManyJobs {
    /// Their ids, of any topics.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 1000)]
    ids: Bounded<String, 1000>,
    group: Option<String>,
    /// Only for a reschedule: the new delay, from now.
    #[schema(value_type = Option<u64>)]
    delay_ms: Option<Value>,
    /// Only for a cancel: also cancels the jobs that are leased.
    running: Option<bool>,
    /// Only for a cancel: also cancels the unfinished jobs that their steps have enqueued, and theirs.
    children: Option<bool>,
    /// Only for a retry: the saved name from which the steps run again.
    from_step: Option<String>,
}

/// Cancel many jobs
#[utoipa::path(post, path = "/v1/jobs/cancel", tag = "jobs", params(CancelRequest), request_body = ManyJobs,
    responses((status = 200, description = "One result for each id.", body = JobChanges)),
)]
pub(crate) async fn cancel_jobs(
    node: Context,
    parameters: Parameters,
    JsonBody(mut jobs): JsonBody<ManyJobs>,
) -> RouteResult {
    let cancel = cancel_of(&parameters, jobs.running.take(), jobs.children.take())?;
    change_all(&node, &parameters, jobs, cancel).await
}

/// Reschedule many jobs, or run them now
#[utoipa::path(post, path = "/v1/jobs/reschedule", tag = "jobs", params(RescheduleRequest), request_body = ManyJobs,
    responses((status = 200, description = "One result for each id.", body = JobChanges)),
)]
pub(crate) async fn reschedule_jobs(
    node: Context,
    parameters: Parameters,
    JsonBody(mut jobs): JsonBody<ManyJobs>,
) -> RouteResult {
    let delay_ms = delay_of(&parameters, jobs.delay_ms.take())?;
    change_all(&node, &parameters, jobs, Change::Reschedule { delay_ms }).await
}

/// Retry many dead jobs
#[utoipa::path(post, path = "/v1/jobs/retry", tag = "jobs", params(RetryRequest), request_body = ManyJobs,
    responses((status = 200, description = "One result for each id.", body = JobChanges)),
)]
pub(crate) async fn retry_jobs(
    node: Context,
    parameters: Parameters,
    JsonBody(mut jobs): JsonBody<ManyJobs>,
) -> RouteResult {
    let retry = retry_of(&parameters, jobs.from_step.take())?;
    change_all(&node, &parameters, jobs, retry).await
}

/// Purge many dead jobs
#[utoipa::path(post, path = "/v1/jobs/purge", tag = "jobs", params(PurgeJobRequest), request_body = ManyJobs,
    responses((status = 200, description = "One result for each id.", body = JobChanges)),
)]
pub(crate) async fn purge_jobs(
    node: Context,
    parameters: Parameters,
    JsonBody(jobs): JsonBody<ManyJobs>,
) -> RouteResult {
    change_all(&node, &parameters, jobs, Change::Purge).await
}

async fn change_all(node: &Context, parameters: &Parameters, jobs: ManyJobs, change: Change) -> RouteResult {
    let ManyJobs { ids: Bounded(ids), group, delay_ms, running, children, from_step } = jobs;
    if ids.is_empty() {
        return Err(Refusal::parameter("ids required: send 1 to 1000"));
    }
    if delay_ms.is_some() {
        return Err(Refusal::parameter("only a reschedule takes delay_ms"));
    }
    if running.is_some() || children.is_some() {
        return Err(Refusal::parameter("only a cancel takes running or children"));
    }
    if from_step.is_some() {
        return Err(Refusal::parameter("only a retry takes from_step"));
    }
    let group = group_of(parameters, group)?;

    let deadline = Instant::now() + TIME_MAX;
    let mut results = Vec::with_capacity(ids.len());
    for chunk in ids.chunks(JOBS_AT_ONCE) {
        let changes = chunk.iter().map(|id| change_one(node, id.clone(), group.clone(), change.clone(), deadline));
        results.extend(join_all(changes).await);
    }
    json(&JobChanges { results })
}

async fn change_one(
    node: &Context,
    id: String,
    group: Option<String>,
    change: Change,
    deadline: Instant,
) -> JobChanged {
    let changed = async {
        if Instant::now() >= deadline {
            let text = "the request ran out of time before this job; nothing was changed: retry";
            return Err(Refusal::new(ErrorCode::ReadOnlyDegraded, text));
        }
        apply(node, by_id::address(node, &id, group).await?, change).await
    };

    match changed.await.map_err(Refusal::into_parts) {
        Ok(Committed { view, warnings, .. }) => {
            JobChanged { id, status: StatusCode::OK.as_u16(), job: Some(view), error: None, warnings }
        }
        Err((status, mut error)) => {
            let job = error.job.take().map(|job| *job);
            JobChanged { id, status: status.as_u16(), job, error: Some(error), warnings: Vec::new() }
        }
    }
}

/// No job's request starts after this time. Without a leader, each would wait for its whole timeout.
pub(super) const TIME_MAX: Duration = Duration::from_secs(10);
