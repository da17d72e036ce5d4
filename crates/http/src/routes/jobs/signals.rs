//! `J/signals`: sends a signal to a job, and shows its signals.

use mortarmq_admin_api::{Committed, JobState};
use mortarmq_calls::{JobAddress, StoredSignal, queries};
use mortarmq_service::SignalOutcome;
use mortarmq_shard::ledger::Signal;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::by_position::JobPath;
use super::{GroupOption, by_id, by_position, group_of, stored_json};
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json};

/// The signals that a read selects.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct Selection {
    /// The only signal to show, with its value.
    name: Option<String>,
}

/// The first signal of a name.
#[derive(Serialize, ToSchema)]
struct SignalResult<'a> {
    /// Whether it has the value of this request.
    accepted: bool,
    #[schema(value_type = Value)]
    value: &'a RawValue,
}

/// Some signals of a job.
#[derive(Serialize, ToSchema)]
struct SignalList<'a> {
    /// Without `name`, the unused and the latest 100 used ones, oldest first.
    signals: Vec<SignalView<'a>>,
}

/// A stored signal.
#[derive(Serialize, ToSchema)]
struct SignalView<'a> {
    name: &'a str,
    /// Only with the parameter `name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    value: Option<&'a RawValue>,
    /// The size of its value.
    bytes: u64,
    /// When it was stored.
    at_ms: u64,
    /// The last step that has used it.
    used_by: Option<&'a str>,
}

/// Send a signal to a job
///
/// The first signal of a name wins. The status 409 means that the job will not run again.
#[utoipa::path(post, path = "/v1/jobs/{id}/signals/{name}", tag = "jobs", params(GroupOption),
    request_body(content = Option<Value>, description = "Any JSON value of up to 1 MiB; `null` if absent."),
    responses((status = 200, description = "The job has a signal of this name.", body = Committed<SignalResult>)),
)]
pub(crate) async fn signal_job_by_id(
    node: Context,
    Segments((id, name)): Segments<(String, String)>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    send(&node, by_id::address(&node, &id, group_of(&parameters, None)?).await?, &name, &body).await
}

/// Send a signal to a job, by position
///
/// The first signal of a name wins. The status 409 means that the job will not run again.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/signals/{name}", tag = "jobs", params(GroupOption),
    request_body(content = Option<Value>, description = "Any JSON value of up to 1 MiB; `null` if absent."),
    responses((status = 200, description = "The job has a signal of this name.", body = Committed<SignalResult>)),
)]
pub(crate) async fn signal_job(
    node: Context,
    Segments((topic, partition, offset, name)): Segments<(String, String, String, String)>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    let job = by_position::address(Segments((topic, partition, offset)), group_of(&parameters, None)?)?;
    send(&node, job, &name, &body).await
}

/// Show the signals of a job
#[utoipa::path(get, path = "/v1/jobs/{id}/signals", tag = "jobs", params(GroupOption, Selection),
    responses((status = 200, description = "The first signal of each name.", body = Committed<SignalList>)),
)]
pub(crate) async fn job_signals_by_id(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    list(&node, by_id::address(&node, &id, group_of(&parameters, None)?).await?, &parameters).await
}

/// Show the signals of a job, by position
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/signals", tag = "jobs", params(GroupOption, Selection),
    responses((status = 200, description = "The first signal of each name.", body = Committed<SignalList>)),
)]
pub(crate) async fn job_signals(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    list(&node, by_position::address(path, group_of(&parameters, None)?)?, &parameters).await
}

async fn send(node: &Context, job: JobAddress, name: &str, body: &RawBody) -> RouteResult {
    let value = match &body.bytes()?[..] {
        [] => RawValue::NULL,
        bytes => serde_json::from_slice(bytes)
            .map_err(|error| Refusal::parameter(format!("invalid request body: expected one JSON value: {error}")))?,
    };

    let signal = Signal { name, json: value.get() };
    match Box::pin(node.queue().signal_job(&node.caller, job, signal)).await? {
        (position, SignalOutcome::Stored { is_accepted, json: first }) => {
            json(&committed(position, SignalResult { accepted: is_accepted, value: stored_json(&first)? }))
        }
        (_, SignalOutcome::Ended(view)) => {
            let text = match &view.state {
                JobState::Dead | JobState::Ended => "the job's retention is over, so it takes no signal".to_owned(),
                state => format!("the job is already {state} in group {:?}, so it takes no signal", view.group),
            };
            Err(Refusal::job_conflict(*view, text))
        }
    }
}

async fn list(node: &Context, job: JobAddress, parameters: &Parameters) -> RouteResult {
    let query = queries::Signals { job, name: parameters.text("name")? };
    let (position, found) = node.queue().job_signals(&node.caller, query).await?;

    let signals = found.signals.iter().map(SignalView::new).collect::<Result<_, _>>()?;
    json(&committed(position, SignalList { signals }))
}

impl<'a> SignalView<'a> {
    fn new(signal: &'a StoredSignal) -> Result<Self, Refusal> {
        let StoredSignal { ref name, ref json, bytes, at_ms, ref used_by } = *signal;
        Ok(Self {
            name,
            value: json.as_deref().map(stored_json).transpose()?,
            bytes,
            at_ms,
            used_by: used_by.as_deref(),
        })
    }
}
