//! The routes of jobs. A job is named by its id or by its position, and both forms share the steps in this file.

pub(crate) mod bulk;
pub(crate) mod by_id;
pub(crate) mod by_position;
pub(crate) mod count;
pub(crate) mod events;
pub(crate) mod filter;
pub(crate) mod list;
pub(crate) mod progress;
pub(crate) mod saved;
pub(crate) mod signals;
pub(crate) mod statuses;

use std::time::Duration;

use mortarmq_admin_api::{Committed, JobState, JobView};
use mortarmq_calls::{JobAddress, JobResponse, queries};
use mortarmq_service::TreeCancel;
use mortarmq_shard::command::JobAction;
use mortarmq_shard::ledger::JobResult;
use mortarmq_shard::settings::AGE_MAX_MS;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::topic_fields::parse_number;
use crate::body::{self, RawBody};
use crate::intake::Context;
use crate::parameters::{Parameters, either, given_twice};
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask, committed, marked};
use crate::wait::Wait;

/// The change that a route makes.
#[derive(Clone, Debug)]
enum Change {
    Cancel { running: bool, children: Option<bool> },
    Reschedule { delay_ms: u64 },
    Retry { from_step: Option<String> },
    Purge,
}

/// The group of a job.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct GroupOption {
    /// Defaults to the topic's only group, or else to `default`. A change applies to no other group.
    group: Option<String>,
}

/// The options of a cancel.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct CancelRequest {
    /// Defaults to the topic's only group, or else to `default`. A change applies to no other group.
    group: Option<String>,
    /// Also cancels the job if it is leased. Its worker learns of that with its next renewal.
    running: Option<bool>,
    /// Whether to cancel the unfinished jobs that its steps have started, and theirs. The default is true.
    children: Option<bool>,
}

/// The options of a reschedule.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct RescheduleRequest {
    /// Defaults to the topic's only group, or else to `default`. A change applies to no other group.
    group: Option<String>,
    /// The new delay, from now. It is required in the query or in the body.
    #[param(value_type = Option<u64>)]
    #[schema(value_type = Option<u64>)]
    delay_ms: Option<Value>,
}

/// The options of a retry.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct RetryRequest {
    /// Defaults to the topic's only group, or else to `default`. A change applies to no other group.
    group: Option<String>,
    /// A saved name. Its first save and all later saves are hidden, so that those steps run again.
    from_step: Option<String>,
}

/// The options of a purge.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct PurgeJobRequest {
    /// Defaults to the topic's only group, or else to `default`. A change applies to no other group.
    group: Option<String>,
}

/// A job with its result.
#[derive(Serialize, ToSchema)]
struct JobStatus<'a> {
    #[serde(flatten)]
    view: JobView,
    /// The value that its ack stored, or `null`. Absent unless the job is acked and the caller may produce or consume.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    result: Option<&'a RawValue>,
    /// Why the worker could not store its result, or `null`. Absent whenever `result` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    result_error: Option<Option<&'a str>>,
}

impl<'a> JobStatus<'a> {
    /// `stored` is the encoded [`JobResult`], if any.
    fn new(view: JobView, stored: Option<&'a str>) -> Result<Self, Refusal> {
        let (result, result_error) = match stored.map(JobResult::decode) {
            None => (None, None),
            Some(JobResult::Error(text)) => (Some(RawValue::NULL), Some(Some(text))),
            Some(JobResult::Value(json)) => (Some(stored_json(json)?), Some(None)),
        };
        Ok(Self { view, result, result_error })
    }
}

/// A result, saved value, signal or output, as part of a response.
fn stored_json(json: &str) -> Result<&RawValue, Refusal> {
    serde_json::from_str(json).map_err(|_| Refusal::internal("a stored value is not JSON"))
}

/// Responds with a job's status, after the wait that the request asks for.
async fn respond_with_status(node: &Context, job: JobAddress, parameters: Parameters) -> RouteResult {
    let wait = Wait::of(node, &parameters)?;
    // The parameters share the connection's read buffer, which a waiting request should not keep.
    drop(parameters);

    let (mark, response) = match wait.ms {
        0 => ask(node, queries::Job { job }).await?,
        ms => marked(node.queue().await_job(&node.caller, job, Duration::from_millis(ms)).await?)?,
    };
    let JobResponse { view, warnings, result, .. } = *response;

    let status = Committed { warnings, ..committed(mark.position, JobStatus::new(view, result.as_deref())?) };
    Ok(wait.report(mark.json(&status)?))
}

/// Changes a job, and returns it.
async fn apply(node: &Context, job: JobAddress, change: Change) -> Result<Committed<JobView>, Refusal> {
    let Context { caller, .. } = node;
    let (position, JobResponse { view, is_conflict, warnings, .. }) = match change {
        Change::Cancel { running, children } => {
            let action = if running { JobAction::CancelRunning } else { JobAction::Cancel };
            if children == Some(false) {
                node.queue().change_job(caller, job, action).await?
            } else {
                let terms = TreeCancel { action, is_requested: children.is_some() };
                node.api.queue.cancel_with_children(caller, job, terms).await?
            }
        }
        Change::Reschedule { delay_ms } => {
            node.queue().change_job(caller, job, JobAction::Reschedule { delay_ms }).await?
        }
        Change::Purge => node.queue().purge_job(caller, job).await?,
        Change::Retry { from_step: None } => node.queue().retry_job(caller, job, None).await?,
        Change::Retry { from_step: Some(ref step) } => {
            node.api.queue.retry_from_step(caller, job, step.clone()).await?
        }
    };

    if is_conflict {
        let text = conflict_text(&view, &change);
        return Err(Refusal::job_conflict(view, text));
    }
    Ok(Committed { warnings, ..committed(position, view) })
}

fn conflict_text(job: &JobView, change: &Change) -> String {
    let JobView { state, group, .. } = job;
    match (change, state) {
        (Change::Cancel { .. }, JobState::Running) => {
            format!("the job is already running in group {group:?}; to stop it, cancel it with the option `running`")
        }
        (Change::Cancel { .. } | Change::Reschedule { .. }, _) => {
            format!("the job is already {state} in group {group:?}; only a waiting job can be changed")
        }
        (Change::Retry { .. } | Change::Purge, JobState::Dead) => {
            "the job is dead, but its dead letter was purged, forwarded or consumed, or is unreadable".to_owned()
        }
        (Change::Retry { .. }, JobState::Ended) => {
            "retention has removed the job's history; if its dead letter remains, use: mortarmq dlq redrive".to_owned()
        }
        (Change::Retry { .. }, _) => format!("the job is {state} in group {group:?}; only a dead job can be retried"),
        (Change::Purge, _) => format!("the job is {state} in group {group:?}; only a dead job can be purged"),
    }
}

/// The `group` and the change of a retry.
fn retrying(parameters: &Parameters, body: &RawBody) -> Result<(Option<String>, Change), Refusal> {
    let RetryRequest { group, from_step } = body::parse(body.bytes()?)?;
    Ok((group_of(parameters, group)?, retry_of(parameters, from_step)?))
}

/// A retry from the step in the query, or that in the body.
fn retry_of(parameters: &Parameters, from_step: Option<String>) -> Result<Change, Refusal> {
    Ok(Change::Retry { from_step: either("from_step", parameters.text("from_step")?, from_step)? })
}

/// The `group` of a purge.
fn purging(parameters: &Parameters, body: &RawBody) -> Result<Option<String>, Refusal> {
    let PurgeJobRequest { group } = body::parse(body.bytes()?)?;
    group_of(parameters, group)
}

/// The `group` and the change of a cancel.
fn canceling(parameters: &Parameters, body: &RawBody) -> Result<(Option<String>, Change), Refusal> {
    let CancelRequest { group, running, children } = body::parse(body.bytes()?)?;
    Ok((group_of(parameters, group)?, cancel_of(parameters, running, children)?))
}

/// A cancel with the options of the query, and those of the body.
fn cancel_of(parameters: &Parameters, running: Option<bool>, children: Option<bool>) -> Result<Change, Refusal> {
    let flag = |name, in_body| {
        let in_query = (parameters.count(name) > 0).then(|| parameters.flag(name)).transpose()?;
        either(name, in_query, in_body)
    };
    Ok(Change::Cancel { running: flag("running", running)?.unwrap_or_default(), children: flag("children", children)? })
}

/// The `group` and the change of a reschedule.
fn rescheduling(parameters: &Parameters, body: &RawBody) -> Result<(Option<String>, Change), Refusal> {
    let RescheduleRequest { group, delay_ms } = body::parse(body.bytes()?)?;
    Ok((group_of(parameters, group)?, Change::Reschedule { delay_ms: delay_of(parameters, delay_ms)? }))
}

fn group_of(parameters: &Parameters, in_body: Option<String>) -> Result<Option<String>, Refusal> {
    Ok(either("group", parameters.text("group")?, in_body)?.filter(|group| !group.is_empty()))
}

fn delay_of(parameters: &Parameters, in_body: Option<Value>) -> Result<u64, Refusal> {
    if parameters.is_ambiguous("delay_ms") {
        return Err(given_twice("delay_ms"));
    }

    let in_body = in_body.map(|value| parse_number("delay_ms", &value.to_string())).transpose()?.flatten();
    either("delay_ms", parameters.number("delay_ms", 0..=AGE_MAX_MS)?, in_body)?
        .ok_or_else(|| Refusal::parameter("delay_ms required: the new delay from now, or 0 to run the job now"))
}
