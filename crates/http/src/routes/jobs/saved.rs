//! The values that a job saves under its lease: the body of a save, and `GET J/saved`.

use mortarmq_admin_api::Committed;
use mortarmq_calls::{ErrorCode, JobAddress, SavedValues};
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::{SaveError, SavedValue};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::by_position::JobPath;
use super::{GroupOption, by_id, by_position, group_of};
use crate::body::{self, Fields};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json, marked};

/// The body of `settle=save`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SaveBody<'a> {
    #[serde(borrow)]
    values: Fields<'a, 1000>,
    #[serde(default)]
    number: u32,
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
    /// A number that differs for each replay of the job. Absent if it was never replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<u64>,
}

/// The action that the body of a save asks for.
pub(in crate::routes) fn parse_save(bytes: &[u8]) -> Result<SettleKind, Refusal> {
    let SaveBody { values: Fields(values), number } = body::parse(bytes)?;
    if values.is_empty() {
        return Err(Refusal::parameter("values required: send 1 to 1000"));
    }

    let encode = |(name, value): &(String, &RawValue)| {
        SavedValue { number, name, json: value.get() }.encode().map_err(|error| match error {
            SaveError::Name => Refusal::parameter(format!("invalid name; nothing was saved: {error}")),
            SaveError::TooLarge { .. } => Refusal::new(ErrorCode::TooLarge, format!("cannot save {name:?}: {error}")),
        })
    };
    Ok(SettleKind::Save { values: values.iter().map(encode).collect::<Result<_, _>>()? })
}

/// Show the values that a job has saved
#[utoipa::path(get, path = "/v1/jobs/{id}/saved", tag = "jobs",
    params(GroupOption, ("name" = Option<String>, Query, example = "progress", description = "The only name to show.")),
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
    params(GroupOption, ("name" = Option<String>, Query, example = "progress", description = "The only name to show.")),
    responses((status = 200, description = "The last value of each name.", body = Committed<SavedView>)),
)]
pub(crate) async fn saved_values(node: Context, path: JobPath, parameters: Parameters) -> RouteResult {
    respond(&node, by_position::address(path, group_of(&parameters, None)?)?, &parameters).await
}

async fn respond(node: &Context, job: JobAddress, parameters: &Parameters) -> RouteResult {
    let (mark, saved) = marked(node.queue().saved_values(&node.caller, job, parameters.text("name")?).await?)?;
    let SavedValues { values, is_complete, replay } = &saved;

    let values = values.iter().map(|(name, json)| Ok((name.as_str(), serde_json::from_str(json)?)));
    let values =
        values.collect::<serde_json::Result<_>>().map_err(|_| Refusal::internal("a saved value is not JSON"))?;
    json(&committed(mark.position, SavedView { values, complete: *is_complete, replay: *replay }))
}

fn as_object<S: Serializer>(values: &[(&str, &RawValue)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(values.iter().copied())
}
