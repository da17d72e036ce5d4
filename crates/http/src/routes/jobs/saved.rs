//! `GET J/saved`: the values that a job has saved.

use mortarmq_admin_api::Committed;
use mortarmq_calls::{JobAddress, SavedValues, queries};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::by_position::JobPath;
use super::{GroupOption, by_id, by_position, group_of, stored_json};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json, marked};

/// The values that a read selects.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// The only value or page to show.
    #[param(example = "progress")]
    name: Option<String>,
    /// Shows only the newest values that fit in this size, with their names.
    max_bytes: Option<u64>,
    /// Shows the older values that an earlier response has left out.
    before: Option<u64>,
}

/// The values of a job.
#[derive(Serialize, ToSchema)]
struct SavedView<'a> {
    /// The last value of each name, in the order of their saves.
    #[serde(serialize_with = "as_object")]
    #[schema(value_type = Object)]
    values: Vec<(&'a str, &'a RawValue)>,
    /// Whether none can be missing. It is false before the job's first delivery, and once retention has removed part of its history.
    complete: bool,
    /// Whether `max_bytes` has left out older values.
    partial: bool,
    /// If so, the parameter `before` that shows them.
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<u64>,
    /// The number of all the job's values, without pages. Absent while a node of 0.5.0 leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<u64>,
    /// The size of those values with their names. Absent whenever `names` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    /// The size of the output of all its attempts. Absent whenever `names` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_bytes: Option<u64>,
    /// A number that differs for each replay of the job. Absent if it was never replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<u64>,
}

impl Selection {
    fn of(parameters: &Parameters) -> Result<Self, Refusal> {
        let number = |name| parameters.number(name, 0..=u64::MAX);
        let selection =
            Self { name: parameters.text("name")?, max_bytes: number("max_bytes")?, before: number("before")? };
        if selection.name.is_some() && selection.max_bytes.or(selection.before).is_some() {
            return Err(Refusal::parameter("conflicting parameters: name takes no max_bytes or before"));
        }
        Ok(selection)
    }
}

/// Show the values that a job has saved
#[utoipa::path(get, path = "/v1/jobs/{id}/saved", tag = "jobs",
    params(GroupOption, Selection),
    responses((status = 200, description = "The last value of each name.", body = Committed<SavedView>)),
)]
pub(crate) async fn saved_values_by_id(
    node: Context,
    Segments(id): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    let job = by_id::address(&node, &id, group_of(&parameters, None)?).await?;
    respond(&node, job, &parameters).await
}

/// Show the values that a job has saved, by position
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/{partition}/{offset}/saved", tag = "jobs",
    params(GroupOption, Selection),
    responses((status = 200, description = "The last value of each name.", body = Committed<SavedView>)),
)]
pub(crate) async fn saved_values(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    respond(&node, by_position::address(path, group_of(&parameters, None)?)?, &parameters).await
}

async fn respond(node: &Context, job: JobAddress, parameters: &Parameters) -> RouteResult {
    let Selection { name, max_bytes, before } = Selection::of(parameters)?;
    let query = queries::Saved { job, name, max_bytes, before };
    let (mark, saved) = marked(node.queue().saved_values(&node.caller, query).await?)?;
    let SavedValues { ref values, is_complete, replay, before, totals, .. } = saved;

    let values = values.iter().map(|(name, json)| Ok((name.as_str(), stored_json(json)?)));
    let values = values.collect::<Result<_, Refusal>>()?;
    let view = SavedView {
        values,
        complete: is_complete,
        partial: before.is_some(),
        before,
        names: totals.map(|totals| totals.names),
        bytes: totals.map(|totals| totals.bytes),
        output_bytes: totals.map(|totals| totals.output_bytes),
        replay,
    };
    json(&committed(mark.position, view))
}

fn as_object<S: Serializer>(values: &[(&str, &RawValue)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(values.iter().copied())
}
