//! `/v1/schedules` and `/v1/topics/{topic}/schedules`: the routes that manage schedules.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use mortarmq_admin_api::{ScheduleMessage, SchedulePage, ScheduleView};
use mortarmq_calls::{ErrorCode, ScheduleList, ScheduleSelection, ScheduleStatus, queries};
use mortarmq_service::{Message, Publish};
use mortarmq_shard::IdempotencyKey;
use mortarmq_shard::recurring::{Definition, RecurringError, Timing};
use mortarmq_types::Partition;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::queue::batch::parse_item;
use super::queue::options::{check_idempotency_key, publish};
use crate::body::{self, RawBody};
use crate::intake::Context;
use crate::page::Paging;
use crate::parameters::{Headers, Parameters, Segments};
use crate::payload::{Encoding, text_or_base64};
use crate::refusal::Refusal;
use crate::response::{Mark, Partial, RouteResult, ask, json_with_status, survey};

/// A message, and either a cron expression or an interval.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SetSchedule<'a> {
    /// Five fields, or six with the second first.
    cron: Option<String>,
    /// The IANA name of the expression's zone; `UTC` by default.
    time_zone: Option<String>,
    #[serde(borrow)]
    #[schema(value_type = Option<u64>, minimum = 1000)]
    interval_ms: Option<&'a RawValue>,
    #[serde(borrow)]
    #[schema(value_type = ScheduleMessage)]
    message: &'a RawValue,
}

impl SetSchedule<'_> {
    /// `body` is the request from which it was parsed.
    pub(super) fn into_parts(self, body: &Bytes) -> Result<(Timing, Message), Refusal> {
        let Self { cron, time_zone, interval_ms, message } = self;
        let timing = Timing { cron, time_zone, interval_ms: interval_ms.map(parse_interval).transpose()? };
        if !message.get().starts_with('{') {
            return Err(Refusal::parameter("message must be an object with a payload"));
        }
        Ok((timing, parse_item(body, message)?))
    }
}

/// The schedules that a list selects.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct Prefix {
    /// Only those whose names start with this text.
    prefix: Option<String>,
}

/// List all schedules
#[utoipa::path(get, path = "/v1/schedules", tag = "schedules", params(Paging, Encoding, Partial),
    responses((status = 200, description = "One page, of 100 by default.", body = SchedulePage)),
)]
pub(crate) async fn list_schedules(node: Context, parameters: Parameters) -> RouteResult {
    list(&node, None, "", &parameters).await
}

/// List a topic's schedules
#[utoipa::path(get, path = "/v1/topics/{topic}/schedules", tag = "schedules", params(Prefix, Paging, Encoding),
    responses((status = 200, description = "One page, of 1000 by default.", body = SchedulePage)),
)]
pub(crate) async fn list_topic_schedules(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    list(&node, Some(topic), &parameters.text("prefix")?.unwrap_or_default(), &parameters).await
}

/// Describe a schedule
#[utoipa::path(get, path = "/v1/topics/{topic}/schedules/{name}", tag = "schedules", params(Encoding),
    responses((status = 200, description = "The schedule.", body = ScheduleView)),
)]
pub(crate) async fn describe_schedule(
    node: Context,
    Segments((topic, name)): Segments<(String, String)>,
    parameters: Parameters,
) -> RouteResult {
    let encoding = Encoding::of(&parameters)?;
    let start = (topic.clone(), name.clone());
    let (mark, list) =
        select(&node, ScheduleSelection { topic: Some(topic), start, limit: 1, ..Default::default() }).await?;

    match list.schedules.into_iter().find(|status| status.stored.name == name) {
        Some(status) => mark.json(&view(status, encoding)),
        None => Err(mark.refuse(Refusal::new(ErrorCode::UnknownSchedule, RecurringError::Unknown(name).to_string()))),
    }
}

/// Create or replace a schedule
///
/// The request is safe to repeat: an identical schedule stays as it is.
#[utoipa::path(put, path = "/v1/topics/{topic}/schedules/{name}", tag = "schedules", params(Encoding),
    request_body = SetSchedule,
    responses(
        (status = 201, description = "The new schedule.", body = ScheduleView),
        (status = 200, description = "The schedule existed.", body = ScheduleView),
    ),
)]
pub(crate) async fn set_schedule(
    node: Context,
    Segments((topic, name)): Segments<(String, String)>,
    parameters: Parameters,
    body: RawBody,
) -> RouteResult {
    let encoding = Encoding::of(&parameters)?;
    let (timing, message) = body::parse::<SetSchedule<'_>>(body.bytes()?)?.into_parts(body.bytes()?)?;

    let (status, existed) = node.queue().set_schedule(&node.caller, &topic, &name, timing, message).await?;
    json_with_status(if existed { StatusCode::OK } else { StatusCode::CREATED }, &view(status, encoding))
}

/// Delete a schedule
#[utoipa::path(delete, path = "/v1/topics/{topic}/schedules/{name}", tag = "schedules",
    responses((status = 204, description = "It publishes no more messages. Its earlier ones stay.")),
)]
pub(crate) async fn delete_schedule(node: Context, Segments((topic, name)): Segments<(String, String)>) -> RouteResult {
    node.queue().delete_schedule(&node.caller, &topic, name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Restart a schedule that is ahead of the clock
///
/// After the clock was far ahead, a schedule waits for that time again. This restarts it from now. Any other schedule stays as it is.
#[utoipa::path(post, path = "/v1/topics/{topic}/schedules/{name}/reset", tag = "schedules", params(Encoding),
    responses((status = 200, description = "The schedule.", body = ScheduleView)),
)]
pub(crate) async fn reset_schedule(
    node: Context,
    Segments((topic, name)): Segments<(String, String)>,
    parameters: Parameters,
) -> RouteResult {
    let encoding = Encoding::of(&parameters)?;
    let status = node.queue().reset_schedule(&node.caller, &topic, name).await?;
    json_with_status(StatusCode::OK, &view(status, encoding))
}

/// Pause a schedule
///
/// It has no occurrences until it is resumed, also if it is replaced in the meantime.
#[utoipa::path(post, path = "/v1/topics/{topic}/schedules/{name}/pause", tag = "schedules", params(Encoding),
    responses((status = 200, description = "The schedule.", body = ScheduleView)),
)]
pub(crate) async fn pause_schedule(
    node: Context,
    Segments((topic, name)): Segments<(String, String)>,
    parameters: Parameters,
) -> RouteResult {
    let encoding = Encoding::of(&parameters)?;
    let status = node.queue().pause_schedule(&node.caller, &topic, name).await?;
    json_with_status(StatusCode::OK, &view(status, encoding))
}

/// Resume a schedule
///
/// It continues with its first occurrence from now.
#[utoipa::path(post, path = "/v1/topics/{topic}/schedules/{name}/resume", tag = "schedules", params(Encoding),
    responses((status = 200, description = "The schedule.", body = ScheduleView)),
)]
pub(crate) async fn resume_schedule(
    node: Context,
    Segments((topic, name)): Segments<(String, String)>,
    parameters: Parameters,
) -> RouteResult {
    let encoding = Encoding::of(&parameters)?;
    let status = node.queue().resume_schedule(&node.caller, &topic, name).await?;
    json_with_status(StatusCode::OK, &view(status, encoding))
}

/// Publish a schedule's message now
///
/// This is an ordinary publish, which changes neither the timing nor the counters of the schedule.
#[utoipa::path(post, path = "/v1/topics/{topic}/schedules/{name}/run", tag = "schedules",
    params(("Idempotency-Key" = Option<String>, Header, description = "As for a produce.")),
    responses((status = 202, description = "The message is stored. The headers are those of a produce.")),
)]
pub(crate) async fn run_schedule(
    node: Context,
    Segments((topic, name)): Segments<(String, String)>,
    Headers(headers): Headers,
) -> RouteResult {
    if let Some(name) = headers.keys().find(|name| name.as_str().starts_with("mortar-")) {
        return Err(Refusal::parameter(format!(
            "this route does not take the header {name}; the schedule defines its message"
        )));
    }

    let key = headers.get("idempotency-key").map(|key| check_idempotency_key(key.as_bytes())).transpose()?;
    let mut message = node.queue().scheduled_message(&node.caller, &topic, &name).await?;
    message.idempotency_key = key.map(IdempotencyKey::of);

    publish(&node, &topic, Publish { messages: vec![message], ..Publish::default() }).await?.into_headers()
}

async fn list(node: &Context, topic: Option<String>, prefix: &str, parameters: &Parameters) -> RouteResult {
    let encoding = Encoding::of(parameters)?;
    let paging = Paging::of(parameters)?;
    let limit = paging.limit.unwrap_or(if topic.is_some() { LIMIT_MAX } else { LIMIT_DEFAULT });
    let limit = usize::try_from(limit.min(LIMIT_MAX)).expect("at most LIMIT_MAX");

    let start = (topic.clone().unwrap_or_default(), prefix.to_owned());
    let mut selection = ScheduleSelection { topic, start, limit, ..Default::default() };
    if let Some(token) = paging.page_token.filter(|token| !token.is_empty()) {
        let invalid = || Refusal::parameter("page_token must be the next_page_token of an earlier response");
        let (topic, name) = token.split_once('/').ok_or_else(invalid)?;
        selection.start = selection.start.max((topic.to_owned(), name.to_owned()));
    }

    let (mark, mut list) = survey(node, parameters, queries::Schedules { selection }).await?;
    list.schedules.retain(|status| status.stored.name.starts_with(prefix));
    list.next.take_if(|(_, name)| !name.starts_with(prefix));
    mark.json(&SchedulePage {
        schedules: list.schedules.into_iter().map(|status| view(status, encoding)).collect(),
        next_page_token: list.next.map(|(topic, name)| format!("{topic}/{name}")).unwrap_or_default(),
    })
}

async fn select(node: &Context, selection: ScheduleSelection) -> Result<(Mark, ScheduleList), Refusal> {
    ask(node, queries::Schedules { selection }).await
}

fn parse_interval(json: &RawValue) -> Result<u64, Refusal> {
    let text = serde_json::from_str(json.get()).unwrap_or(json.get());
    mortarmq_text::units::milliseconds(text).map_err(|cause| Refusal::parameter(format!("interval_ms: {cause}")))
}

fn view(ScheduleStatus { stored, blocked, last_id }: ScheduleStatus, encoding: Encoding) -> ScheduleView {
    let Timing { cron, time_zone, interval_ms } = stored.definition.timing.clone();
    ScheduleView {
        topic: stored.topic.clone(),
        name: stored.name.clone(),
        cron,
        time_zone,
        interval_ms,
        owner: Some(stored.owner.clone()).filter(|owner| !owner.is_empty()),
        updated_at_ms: stored.updated_at.get(),
        next_at_ms: stored.turn.at.get(),
        last_at_ms: stored.last.map(|last| last.at.get()),
        last_partition: stored.last.map(|last| last.partition.get()),
        last_offset: stored.last.map(|last| last.seq.get() - 1),
        last_id,
        published: stored.published,
        missed: stored.missed,
        paused: stored.is_paused,
        blocked,
        message: message(&stored.definition, encoding),
    }
}

/// The stored message, unless the service has hidden it.
fn message(definition: &Definition, encoding: Encoding) -> Option<ScheduleMessage> {
    if definition.value.is_empty() {
        return None;
    }

    let (payload, payload_encoding) = encoding.encode_for_batch(&definition.value);
    let (key, key_encoding) = text_or_base64(&definition.key);
    Some(ScheduleMessage {
        payload,
        payload_encoding: payload_encoding.map(str::to_owned),
        key: Some(key.into_owned()).filter(|key| !key.is_empty()),
        key_encoding: key_encoding.map(str::to_owned),
        headers: definition.headers.clone(),
        partition: definition.partition.map(Partition::get),
        priority: definition.priority,
        ttl_ms: Some(definition.ttl_ms).filter(|ms| *ms != 0),
    })
}

const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 1000;
