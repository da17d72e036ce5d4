//! `POST /v1/exchanges/{name}/produce` and `/route`: stores one message in every topic that an exchange selects.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::Routed;
use mortarmq_calls::ErrorCode;
use mortarmq_service::{Message, RouteEntry};
use mortarmq_shard::IdempotencyKey;
use mortarmq_types::Position;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::accepted::boolean;
use super::batch::{BatchMessage, parse_message};
use super::options::{ProduceOptions, refuse_if_draining, stored_headers};
use super::produce::read_message;
use super::with_position;
use crate::body::{self, RawBody};
use crate::intake::Context;
use crate::parameters::{Headers, Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json_with_status};

/// A message and its routing key.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RouteRequest<'a> {
    /// At most 255 bytes; empty by default.
    routing_key: Option<String>,
    /// If false, a message that matches no topic is discarded without an error.
    mandatory: Option<bool>,
    /// If true, the topics that accept the message store it even if others refuse it.
    partial: Option<bool>,
    #[serde(borrow)]
    #[schema(value_type = BatchMessage)]
    message: &'a RawValue,
}

/// Where a message enters, and whether it must reach a topic.
struct Entry {
    exchange: String,
    routing_key: String,
    is_mandatory: bool,
    is_partial: bool,
}

/// Produce to an exchange
///
/// Every matching topic stores the body, or none does, unless `partial` is true.
#[utoipa::path(post, path = "/v1/exchanges/{name}/produce", tag = "exchanges",
    params(
        ("routing_key" = Option<String>, Query, description = "At most 255 bytes; empty by default."),
        ("mandatory" = Option<bool>, Query, description = "If false, no matching topic is not an error."),
        ("partial" = Option<bool>, Query, description = "If true, a topic that refuses the message stops no other."),
        ("key" = Option<String>, Query, description = "The message key, which has no effect on routing."),
        ("priority" = Option<u8>, Query, maximum = 255, description = "Another way to send `Mortar-Priority`."),
        ProduceOptions,
    ),
    request_body(content((String = "application/octet-stream"), (serde_json::Value = "application/json"))),
    responses((status = 202, description = "A majority of the nodes has fsynced every copy.", headers(
        ("Mortar-Copies" = u32), ("Mortar-Deduplicated" = bool), ("Mortar-Commit-Index" = u64), ("Mortar-Epoch" = u64),
        ("Mortar-Refused-Copies" = u32, description = "With `partial`, the number of topics that refused, if any did."),
        ("Mortar-Refused-By" = String, description = "The first of them, separated by commas."),
    ))),
)]
pub(crate) async fn produce_to_exchange(
    node: Context,
    Segments(exchange): Segments<String>,
    parameters: Parameters,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let (message, options) = read_message(&parameters, &body, &headers)?;
    let entry = Entry {
        exchange,
        routing_key: parameters.text("routing_key")?.unwrap_or_default(),
        is_mandatory: parameters.count("mandatory") == 0 || parameters.flag("mandatory")?,
        is_partial: parameters.flag("partial")?,
    };
    let (position, routed) = route(&node, &entry, &message, &options).await?;

    let mut response = with_position(StatusCode::ACCEPTED.into_response(), position);
    response.headers_mut().insert("mortar-copies", routed.copies.into());
    response.headers_mut().insert("mortar-deduplicated", boolean(routed.deduplicated));
    if let Some(refused) = routed.refused_copies {
        response.headers_mut().insert("mortar-refused-copies", refused.into());
    }
    // Proxies and clients limit the size of a response's headers.
    let named = &routed.refused_by[..routed.refused_by.len().min(NAMES_IN_HEADER_MAX)];
    if !named.is_empty() {
        response.headers_mut().insert("mortar-refused-by", named.join(",").parse().expect("topic names are ASCII"));
    }
    Ok(response)
}

/// Produce to an exchange, as JSON
///
/// Unlike HTTP headers, this form keeps the case of header names, and allows any text in their values.
#[utoipa::path(post, path = "/v1/exchanges/{name}/route", tag = "exchanges", params(ProduceOptions),
    request_body = RouteRequest,
    responses((status = 202, description = "A majority of the nodes has fsynced every copy.", body = Routed)),
)]
pub(crate) async fn route_message(
    node: Context,
    Segments(exchange): Segments<String>,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let options = ProduceOptions::of(&headers)?;
    let RouteRequest { routing_key, mandatory, partial, message } = body::parse(body.bytes()?)?;

    let mut message = parse_message(body.bytes()?, message, options.times())?;
    message.headers.splice(..0, stored_headers(&headers));
    message.priority = message.priority.or(options.priority);
    message.idempotency_key = message.idempotency_key.or(options.idempotency_key.as_deref().map(IdempotencyKey::of));

    let entry = Entry {
        exchange,
        routing_key: routing_key.unwrap_or_default(),
        is_mandatory: mandatory != Some(false),
        is_partial: partial == Some(true),
    };
    let (position, routed) = route(&node, &entry, &message, &options).await?;
    Ok(with_position(json_with_status(StatusCode::ACCEPTED, &routed)?, position))
}

async fn route(
    node: &Context,
    Entry { exchange, routing_key, is_mandatory, is_partial }: &Entry,
    message: &Message,
    options: &ProduceOptions,
) -> Result<(Position, Routed), Refusal> {
    refuse_if_draining(node)?;
    let producer = options.producer()?;
    let entry = RouteEntry { exchange, routing_key, is_partial: *is_partial };
    let (position, routed) = node.queue().route(&node.caller, entry, message, producer).await?;
    let Routed { copies, deduplicated, .. } = routed;

    let is_plain = producer.is_none() && message.idempotency_key.is_none();
    node.api.process.count_publish(deduplicated.into(), is_plain.into());

    if copies == 0 && *is_mandatory {
        let when = if deduplicated { " when it was first sent" } else { "" };
        let text =
            format!("exchange {exchange:?} found no topic for the message with routing key {routing_key:?}{when}");
        return Err(Refusal::new(ErrorCode::NoRoute, text));
    }
    Ok((position, routed))
}

const NAMES_IN_HEADER_MAX: usize = 10;
