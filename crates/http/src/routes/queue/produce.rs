//! `POST /v1/topics/{topic}/produce`: stores one message.

use axum::http::HeaderMap;
use mortarmq_service::{Message, Publish};
use mortarmq_shard::IdempotencyKey;

use super::options::{ProduceOptions, parse_priority, publish, stored_headers};
use super::partition_of;
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::{Headers, Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::RouteResult;

/// Produce a message
///
/// The body is stored byte for byte, after undoing a `Content-Encoding` of `gzip` or `zstd`.
#[utoipa::path(post, path = "/v1/topics/{topic}/produce", operation_id = "produce", tag = "queue",
    params(
        ("key" = Option<String>, Query, description = "At most 255 bytes. Messages with one key go to one partition."),
        ("partition" = Option<u16>, Query, description = "Overrides the key's partition."),
        ("priority" = Option<u8>, Query, maximum = 255, description = "Another way to send `Mortar-Priority`."),
        ProduceOptions,
    ),
    request_body(content((String = "application/octet-stream"), (serde_json::Value = "application/json"))),
    responses((status = 202, description = "A majority of the nodes has fsynced the message.", headers(
        ("Mortar-Id" = String), ("Mortar-Canceled" = bool, description = "Set if it was deduplicated to a canceled job."),
        ("Mortar-Partition" = u16), ("Mortar-Sequence" = u64), ("Mortar-Offset" = u64), ("Mortar-Deduplicated" = bool),
        ("Mortar-Commit-Index" = u64), ("Mortar-Epoch" = u64),
    ))),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let (message, options) = read_message(&parameters, &body, &headers)?;
    let one = Publish { messages: vec![message], producer: options.producer()?, is_batch: false };
    publish(&node, &topic, one).await?.into_headers()
}

/// The message of a request whose body is its value.
pub(super) fn read_message(
    parameters: &Parameters,
    body: &RawBody,
    headers: &HeaderMap,
) -> Result<(Message, ProduceOptions), Refusal> {
    if let Some(name) = ["key", "partition", "priority"].into_iter().find(|name| parameters.count(name) > 1) {
        return Err(Refusal::parameter(format!("{name} is given twice")));
    }
    let options = ProduceOptions::of(headers)?;
    let priority = parameters.text("priority")?.map(|text| parse_priority(text.as_bytes())).transpose()?;
    if priority.zip(options.priority).is_some_and(|(in_query, in_header)| in_query != in_header) {
        return Err(Refusal::parameter("priority and Mortar-Priority have different values"));
    }

    let message = Message {
        key: parameters.bytes("key")?.unwrap_or_default().into(),
        value: body.bytes()?.clone(),
        headers: stored_headers(headers),
        partition: partition_of(parameters)?,
        priority: priority.or(options.priority),
        times: options.times(),
        idempotency_key: options.idempotency_key.as_deref().map(IdempotencyKey::of),
        alternate_key: None,
        size_bytes: None,
    };
    if message.value.is_empty() {
        return Err(Refusal::parameter("message required: send it as the request body"));
    }
    Ok((message, options))
}
