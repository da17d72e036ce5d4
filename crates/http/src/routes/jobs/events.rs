//! `GET J/events`: follows the output, the progress and the state of a job.

use std::time::Duration;

use mortarmq_admin_api::{Committed, JobState};
use mortarmq_calls::{EventId, JobAddress, JobEvent};
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::by_position::JobPath;
use super::{GroupOption, by_id, by_position, group_of, stored_json};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json};
use crate::wait::Wait;

/// The events that a read selects.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameters")]
struct Selection {
    /// The id of the last event that the reader has seen.
    after: Option<String>,
    /// How long to wait for an event.
    #[param(example = "10s")]
    wait: Option<String>,
}

/// A page of a job's events.
#[derive(Serialize, ToSchema)]
struct EventPage<'a> {
    /// Oldest first.
    events: Vec<EventView<'a>>,
    /// Whether the job has ended, and no event follows these.
    ended: bool,
}

/// An event of a job.
#[derive(Serialize, ToSchema)]
struct EventView<'a> {
    /// An opaque text, for the parameter `after`.
    id: String,
    /// `output`, `reset`, `truncated`, `progress`, `state` or `end`.
    r#type: &'static str,
    /// The step of an `output`, `reset` or `truncated`; `null` in a job without steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    step: Option<&'a Option<String>>,
    /// The value of an `output` or `progress`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    value: Option<&'a RawValue>,
    /// The new state, in a `state` or `end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    state_name: Option<&'a JobState>,
}

/// Follow the events of a job
///
/// The status 410 means that the job's history, or the event `after`, is not retained.
#[utoipa::path(get, path = "/v1/jobs/{id}/events", tag = "jobs", params(GroupOption, Selection),
    responses((status = 200, description = "The next events.", body = Committed<EventPage>)),
)]
pub(crate) async fn job_events_by_id(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    respond(&node, by_id::address(&node, &id, group_of(&parameters, None)?).await?, parameters).await
}

/// Follow the events of a job, by position
///
/// The status 410 means that the job's history, or the event `after`, is not retained.
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/events", tag = "jobs", params(GroupOption, Selection),
    responses((status = 200, description = "The next events.", body = Committed<EventPage>)),
)]
pub(crate) async fn job_events(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    respond(&node, by_position::address(path, group_of(&parameters, None)?)?, parameters).await
}

async fn respond(node: &Context, job: JobAddress, parameters: Parameters) -> RouteResult {
    let wait = Wait::of(node, &parameters)?;
    let after = parameters.text("after")?.filter(|text| !text.is_empty()).map(|text| parse_id(&text)).transpose()?;
    // The parameters share the connection's read buffer, which a waiting request should not keep.
    drop(parameters);

    let (position, page) = node.queue().job_events(&node.caller, job, after, Duration::from_millis(wait.ms)).await?;
    let events = page.events.iter().map(|(id, event)| EventView::new(*id, event)).collect::<Result<_, _>>()?;
    Ok(wait.report(json(&committed(position, EventPage { events, ended: page.has_ended }))?))
}

fn parse_id(text: &str) -> Result<EventId, Refusal> {
    EventId::parse(text)
        .ok_or_else(|| Refusal::parameter(format!("invalid after: expected the id of an event, not {text:?}")))
}

impl<'a> EventView<'a> {
    fn new(id: EventId, event: &'a JobEvent) -> Result<Self, Refusal> {
        let (r#type, step, json, state_name) = match event {
            JobEvent::Output { step, json } => ("output", Some(step), Some(json), None),
            JobEvent::Reset { step } => ("reset", Some(step), None, None),
            JobEvent::Truncated { step } => ("truncated", Some(step), None, None),
            JobEvent::Progress { json } => ("progress", None, Some(json), None),
            JobEvent::State(state) => ("state", None, None, Some(state)),
            JobEvent::End(state) => ("end", None, None, Some(state)),
        };
        let value = json.map(|json| stored_json(json)).transpose()?;
        Ok(Self { id: id.to_string(), r#type, step, value, state_name })
    }
}
