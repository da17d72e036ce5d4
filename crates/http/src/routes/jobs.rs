//! `/v1/topics/{topic}/jobs/{partition}/{offset}`: the status of one job, and its cancel and reschedule.

use std::str::FromStr;

use mortarmq_admin_api::{Committed, JobView};
use mortarmq_calls::{JobAddress, JobResponse, queries};
use mortarmq_shard::command::JobAction;
use mortarmq_shard::settings::AGE_MAX_MS;
use mortarmq_types::{Partition, Position, Seq};
use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::topic_fields::parse_number;
use crate::body::{self, JsonBody, RawBody};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask, committed, json};

/// The topic, partition and offset.
type JobPath = Segments<(String, String, String)>;

/// An alternative to the query of a cancel.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CancelRequest {
    group: Option<String>,
}

/// An alternative to the query of a reschedule.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RescheduleRequest {
    group: Option<String>,
    #[schema(value_type = Option<u64>)]
    delay_ms: Option<Value>,
}

/// Show a job's status
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/{partition}/{offset}", operation_id = "job", tag = "jobs",
    params(("group" = Option<String>, Query, description = "Defaults to the topic's only group, or else to `default`.")),
    responses((status = 200, description = "The job's state, and why it waits.", body = Committed<JobView>)),
)]
pub(crate) async fn status(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    let query = queries::Job { job: address(path, &parameters, None)? };
    let (mark, response) = ask(&node, query).await?;

    mark.json(&response_body(mark.position, *response))
}

/// Cancel a job
///
/// The status 409 means that the job is leased or settled. Its `state` is `canceled` if an earlier request has canceled it.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/cancel", operation_id = "cancel_job", tag = "jobs",
    params(("group" = Option<String>, Query, description = "As for the status. The change applies to no other group.")),
    request_body = Option<CancelRequest>,
    responses((status = 200, description = "The group will not deliver the job.", body = Committed<JobView>)),
)]
pub(crate) async fn cancel(
    node: Context,
    path: JobPath,
    parameters: Parameters,
    JsonBody(request): JsonBody<CancelRequest>,
) -> RouteResult {
    change(&node, address(path, &parameters, request.group)?, JobAction::Cancel).await
}

/// Reschedule a job, or run it now
///
/// The status 409 means that the job is leased or settled.
#[utoipa::path(post, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/reschedule", operation_id = "reschedule_job",
    tag = "jobs",
    params(
        ("group" = Option<String>, Query, description = "As for the status. The change applies to no other group."),
        ("delay_ms" = Option<u64>, Query, description = "The new delay, from now. Required here or in the body."),
    ),
    request_body = Option<RescheduleRequest>,
    responses((status = 200, description = "The job, with its new due time.", body = Committed<JobView>)),
)]
pub(crate) async fn reschedule(node: Context, path: JobPath, parameters: Parameters, body: RawBody) -> RouteResult {
    let request: RescheduleRequest = body::parse(body.bytes()?)?;
    if parameters.is_ambiguous("delay_ms") {
        return Err(given_twice("delay_ms"));
    }

    let in_body = request.delay_ms.map(|value| parse_number("delay_ms", &value.to_string())).transpose()?.flatten();
    let Some(delay_ms) = either("delay_ms", parameters.number("delay_ms", 0..=AGE_MAX_MS)?, in_body)? else {
        return Err(Refusal::parameter("delay_ms required: the new delay from now, or 0 to run the job now"));
    };

    change(&node, address(path, &parameters, request.group)?, JobAction::Reschedule { delay_ms }).await
}

async fn change(node: &Context, job: JobAddress, action: JobAction) -> RouteResult {
    let (position, response) = node.queue().change_job(&node.caller, job, action).await?;
    if response.is_conflict {
        return Err(Refusal::job_conflict(response.view));
    }

    json(&response_body(position, response))
}

fn response_body(position: Position, response: JobResponse) -> Committed<JobView> {
    Committed { warnings: response.warnings, ..committed(position, response.view) }
}

fn address(path: JobPath, parameters: &Parameters, group_in_body: Option<String>) -> Result<JobAddress, Refusal> {
    let Segments((topic, partition, offset)) = path;

    Ok(JobAddress {
        topic,
        group: either("group", parameters.text("group")?, group_in_body)?.filter(|group| !group.is_empty()),
        partition: Partition::new(segment("partition", &partition)?),
        seq: Seq::new(segment::<u64>("offset", &offset)?.saturating_add(1)),
    })
}

fn segment<T: FromStr>(name: &str, text: &str) -> Result<T, Refusal> {
    text.parse().map_err(|_| {
        Refusal::parameter(format!("invalid {name}: expected the number that the publish returned, not {text:?}"))
    })
}

/// An option that may be in the query or in the body.
fn either<T: PartialEq>(name: &str, in_query: Option<T>, in_body: Option<T>) -> Result<Option<T>, Refusal> {
    if in_query.is_some() && in_body.is_some() && in_query != in_body {
        return Err(given_twice(name));
    }
    Ok(in_query.or(in_body))
}

fn given_twice(name: &str) -> Refusal {
    Refusal::parameter(format!("{name} is given twice, with different values"))
}
