//! `POST /v1/jobs/status`: the statuses of many jobs, or a wait for the end of any of them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};
use mortarmq_admin_api::ErrorBody;
use mortarmq_calls::{ErrorCode, JobAddress, JobResponse, queries};
use mortarmq_service::{Caller, JOBS_AT_ONCE};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::bulk::TIME_MAX;
use super::{JobStatus, by_id};
use crate::body::{Bounded, JsonBody};
use crate::intake::Context;
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};
use crate::wait::Wait;

/// The jobs to show.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StatusRequest {
    /// Their ids, of any topics.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 1000)]
    ids: Bounded<String, 1000>,
    /// Defaults to each topic's only group, or else to `default`.
    group: Option<String>,
    /// How long to wait until one of them has ended. With this field, only those that have ended are shown.
    wait_ms: Option<u64>,
    /// Shows, and waits for, the job that runs in the place of a superseded one.
    #[serde(default)]
    follow: bool,
}

/// The statuses of many jobs.
#[derive(Serialize, ToSchema)]
struct Statuses<'a> {
    /// One result for each id, in the order of the request.
    results: Vec<StatusResult<'a>>,
}

/// The response that a request with only one id would get.
#[derive(Serialize, ToSchema)]
struct StatusResult<'a> {
    id: &'a str,
    /// The HTTP status; 202 if the request has `wait_ms` and the job has not ended.
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<JobStatus<'a>>,
    #[serde(flatten)]
    error: Option<ErrorBody>,
}

/// Show or wait for many jobs
#[utoipa::path(post, path = "/v1/jobs/status", tag = "jobs", request_body = StatusRequest,
    responses((status = 200, description = "One result for each id.", body = Statuses)),
)]
pub(crate) async fn job_statuses(node: Context, JsonBody(request): JsonBody<StatusRequest>) -> RouteResult {
    let StatusRequest { ids: Bounded(ids), group, wait_ms, follow } = request;
    if ids.is_empty() {
        return Err(Refusal::parameter("ids required: send 1 to 1000"));
    }
    let wait = Wait::capped(&node, wait_ms.unwrap_or(0));
    let wait_ends_at = wait_ms.map(|_| Instant::now() + Duration::from_millis(wait.ms));

    let mut outcomes = if follow {
        read_last_successors(&node, &ids, group.as_deref(), wait_ends_at).await?
    } else {
        read(&node, &ids, group.as_deref(), wait_ends_at).await?
    };
    let results = ids.iter().zip(&mut outcomes).map(|(id, outcome)| StatusResult::new(id, outcome)).collect();
    Ok(wait.report(json(&Statuses { results })?))
}

/// The status of a job; `None` if the request has waited, and the job has not ended.
type Outcome = Option<Result<Box<JobResponse>, Refusal>>;

/// As [`read`], with the status of the job that runs in its place for each one that is superseded.
async fn read_last_successors(
    node: &Context,
    ids: &[String],
    group: Option<&str>,
    mut wait_ends_at: Option<Instant>,
) -> Result<Vec<Outcome>, Refusal> {
    let mut deadline = None;
    loop {
        let last: Vec<_> = ids.iter().map(|id| node.queue().last_known_successor(group, id)).collect();
        let mut outcomes = read(node, &last, group, wait_ends_at).await?;

        let found = ids
            .iter()
            .zip(&last)
            .zip(&outcomes)
            .filter(|((id, last), outcome)| id != last && matches!(outcome, Some(Ok(_))));
        let replaced = found.map(|((id, _), _)| id.clone()).collect();
        if node.queue().forget_replayed(&node.caller, group, replaced).await {
            continue;
        }

        let mut links = Vec::new();
        for (id, outcome) in last.into_iter().zip(&mut outcomes) {
            let job = outcome.as_ref().and_then(|outcome| outcome.as_ref().ok());
            if let Some(successor) = job.and_then(|job| job.view.superseded_by.as_ref()?.id.clone()) {
                links.push((id, successor));
                *outcome = wait_ends_at.is_none().then(|| Err(Refusal::new(ErrorCode::RateLimited, LONG_CHAIN)));
            }
        }
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + FOLLOW_TIME_MAX);
        if links.is_empty() {
            return Ok(outcomes);
        }

        // Even a request that is out of time keeps what it has read, so that its repeat gets further.
        let is_late = Instant::now() >= deadline;
        node.queue().follow_successors(&node.caller, group, links, deadline).await;
        if is_late {
            return Ok(outcomes);
        }
        if outcomes.iter().any(Option::is_some) {
            wait_ends_at = wait_ends_at.map(|_| Instant::now());
        }
    }
}

/// Reads all jobs, or waits for any of them to end and reads those that have.
async fn read(
    node: &Context,
    ids: &[String],
    group: Option<&str>,
    wait_ends_at: Option<Instant>,
) -> Result<Vec<Outcome>, Refusal> {
    let (mut jobs, mut places) = (Vec::new(), Vec::new());
    let mut outcomes: Vec<Outcome> = Vec::new();
    let deadline = Instant::now() + TIME_MAX;
    for id in ids {
        match before(deadline, by_id::address(node, id, group.map(str::to_owned))).await {
            Ok(job) => {
                jobs.push(job);
                places.push(outcomes.len());
                outcomes.push(None);
            }
            Err(refusal) => outcomes.push(Some(Err(refusal))),
        }
    }

    let has_final_error = outcomes.iter().flatten().any(|outcome| outcome.as_ref().is_err_and(|it| !it.is_temporary()));
    let shown = match wait_ends_at {
        None => (0..jobs.len()).collect(),
        Some(end) => {
            let wait = if has_final_error { Duration::ZERO } else { end.saturating_duration_since(Instant::now()) };
            node.queue().await_jobs(&node.caller, &jobs, wait).await?
        }
    };

    // The credential may have been revoked during the wait.
    let caller = node.queue().refresh(&node.caller).await?;
    let deadline = Instant::now() + TIME_MAX;
    let result_bytes = AtomicUsize::new(0);
    let reads = shown.into_iter().map(|index| {
        let (place, status) = (places[index], status_of(node, &caller, jobs[index].clone(), &result_bytes));
        async move { (place, before(deadline, status).await) }
    });
    let mut reads = stream::iter(reads).buffer_unordered(JOBS_AT_ONCE).boxed();
    while let Some((place, outcome)) = reads.next().await {
        outcomes[place] = Some(outcome);
    }
    Ok(outcomes)
}

/// A stale status is an error, because the result has no field that could mark it.
async fn status_of(
    node: &Context,
    caller: &Caller,
    job: JobAddress,
    result_bytes: &AtomicUsize,
) -> Result<Box<JobResponse>, Refusal> {
    if result_bytes.load(Ordering::Relaxed) >= RESULT_BYTES_MAX {
        return Err(Refusal::new(ErrorCode::RateLimited, "the response is full of results: ask for this job again"));
    }

    let reply = node.queue().query(caller, queries::Job { job }).await;
    if reply.is_stale {
        return Err(Refusal::new(ErrorCode::InSyncReplicasNotEnough, "the job's shard has no leader: retry shortly"));
    }

    let response = reply.result?;
    result_bytes.fetch_add(response.result.as_ref().map_or(0, String::len), Ordering::Relaxed);
    Ok(response)
}

/// Runs one job's step, unless the request is out of time.
async fn before<T>(deadline: Instant, step: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
    if Instant::now() >= deadline {
        return Err(Refusal::new(ErrorCode::ReadOnlyDegraded, "the request ran out of time before this job: retry"));
    }
    step.await
}

impl<'a> StatusResult<'a> {
    fn new(id: &'a str, outcome: &'a mut Outcome) -> Self {
        let job = match outcome {
            None => return Self { id, status: StatusCode::ACCEPTED.as_u16(), job: None, error: None },
            Some(Ok(response)) => JobStatus::new(std::mem::take(&mut response.view), response.result.as_deref()),
            Some(Err(refusal)) => Err(refusal.clone()),
        };

        match job.map_err(Refusal::into_parts) {
            Ok(job) => Self { id, status: StatusCode::OK.as_u16(), job: Some(job), error: None },
            Err((status, error)) => Self { id, status: status.as_u16(), job: None, error: Some(error) },
        }
    }
}

/// A client gives a read about a second. A node remembers how far it has got, so a repeat continues there.
const FOLLOW_TIME_MAX: Duration = Duration::from_millis(500);
const LONG_CHAIN: &str = "the job has more successors than could be read: ask for it again";

/// Bounds the memory of a response, and fits 1,000 results of 4 KiB.
const RESULT_BYTES_MAX: usize = 8 << 20;
