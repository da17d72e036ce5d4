//! The values that a job saves under its lease: the body of a save, and `GET J/saved`.

use mortarmq_admin_api::Committed;
use mortarmq_calls::{ErrorCode, JobAddress, SavedValues};
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::{SaveError, SaveEvent, SavedValue};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::by_position::JobPath;
use super::{GroupOption, by_id, by_position, group_of};
use crate::body::{self, Bounded, Fields};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json, marked};

/// The body of `settle=save`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SaveBody<'a> {
    #[serde(borrow, default)]
    values: Fields<'a, ITEMS_MAX>,
    #[serde(borrow, default)]
    pages: Fields<'a, ITEMS_MAX>,
    drop: Option<Bounded<String, ITEMS_MAX>>,
    #[serde(default)]
    number: u32,
    #[serde(default)]
    advanced: bool,
}

/// The values that a read selects.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// The only value or page to show.
    #[param(example = "progress")]
    name: Option<String>,
    /// Shows only the newest values that fit in this size, with their names.
    max_bytes: Option<u64>,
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
    /// The number of all the job's values, without pages. Absent while a node of 0.5.0 leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<u64>,
    /// The size of those values with their names. Absent whenever `names` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    /// A number that differs for each replay of the job. Absent if it was never replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<u64>,
}

impl Selection {
    fn of(parameters: &Parameters) -> Result<Self, Refusal> {
        let selection =
            Self { name: parameters.text("name")?, max_bytes: parameters.number("max_bytes", 0..=u64::MAX)? };
        if selection.name.is_some() && selection.max_bytes.is_some() {
            return Err(Refusal::parameter("conflicting parameters: name takes no max_bytes"));
        }
        Ok(selection)
    }
}

/// The action that the body of a save asks for.
pub(in crate::routes) fn parse_save(bytes: &[u8]) -> Result<SettleKind, Refusal> {
    let SaveBody { values: Fields(values), pages: Fields(pages), drop, number, advanced } = body::parse(bytes)?;
    let prefixes = drop.map(|Bounded(prefixes)| prefixes).unwrap_or_default();
    if !(1..=ITEMS_MAX).contains(&(values.len() + pages.len() + prefixes.len())) {
        return Err(Refusal::parameter(format!("values required: send 1 to {ITEMS_MAX}, counting pages and drops")));
    }

    // The order is that of their effects: a drop must spare the pages and values of its own save.
    let mut details = Vec::new();
    for prefix in &prefixes {
        details.push(encode(prefix, SaveEvent::Drop { number, prefix })?);
    }
    for (name, page) in &pages {
        details.push(encode(name, SaveEvent::Page(SavedValue { number, name, json: page.get() }))?);
    }
    for (name, value) in &values {
        details.push(encode(name, SaveEvent::Value(SavedValue { number, name, json: value.get() }))?);
    }
    Ok(SettleKind::Save { values: details, is_advanced: advanced })
}

fn encode(name: &str, event: SaveEvent<'_>) -> Result<String, Refusal> {
    event.encode().map_err(|error| match error {
        SaveError::Name => Refusal::parameter(format!("invalid name; nothing was saved: {error}")),
        SaveError::TooLarge { .. } => Refusal::new(ErrorCode::TooLarge, format!("cannot save {name:?}: {error}")),
    })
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
    let Selection { name, max_bytes } = Selection::of(parameters)?;
    let (mark, saved) = marked(node.queue().saved_values(&node.caller, job, name, max_bytes).await?)?;
    let SavedValues { ref values, is_complete, replay, is_partial, totals, .. } = saved;

    let values = values.iter().map(|(name, json)| Ok((name.as_str(), serde_json::from_str(json)?)));
    let values =
        values.collect::<serde_json::Result<_>>().map_err(|_| Refusal::internal("a saved value is not JSON"))?;
    let names = totals.map(|totals| totals.names);
    let bytes = totals.map(|totals| totals.bytes);
    json(&committed(
        mark.position,
        SavedView { values, complete: is_complete, partial: is_partial, names, bytes, replay },
    ))
}

fn as_object<S: Serializer>(values: &[(&str, &RawValue)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(values.iter().copied())
}

/// The values, pages and drops of one save.
const ITEMS_MAX: usize = 1000;
