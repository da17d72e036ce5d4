//! `GET /v1/topics/{topic}/consume`: leases messages, or replays one by its offset.

use axum::http::header::ALLOW;
use axum::http::{Method, StatusCode};
use axum::response::IntoResponse as _;
use mortarmq_calls::ErrorCode;
use mortarmq_service::Receive;
use mortarmq_types::{Partition, Seq};
use serde::Serialize;
use utoipa::ToSchema;

use super::leased::{self, MESSAGES_MAX, PAYLOAD_BYTES_MAX, to_line};
use super::worker::identify_worker;
use super::{group_of, lease_of, partition_of};
use crate::cross_site::{is_cross_site, is_prefetch, names_its_client};
use crate::intake::{Context, wrong_method};
use crate::parameters::{Headers, Parameters, Segments};
use crate::payload::{Encoding, Message};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};
use crate::wait::Wait;

/// One message, or a list of them if the request has `max`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum Consumed<'a> {
    One(Box<Message<'a>>),
    Batch { messages: Vec<Message<'a>> },
}

/// Consume messages
///
/// Leases the next message. Unless it is acked before its lease ends, it is delivered again.
#[utoipa::path(get, path = "/v1/topics/{topic}/consume", operation_id = "consume", tag = "queue",
    params(
        ("wait" = Option<String>, Query, example = "10s", description = "How long to wait for a message."),
        ("max" = Option<u32>, Query, minimum = 1, maximum = 100, description = "Returns a batch. Needs `X-Narad-Client`."),
        ("group" = Option<String>, Query, description = "The consumer group, created on first use; `default` if absent."),
        ("lease_ms" = Option<u32>, Query, maximum = 43_200_000, description = "Overrides the group's: 0, or at least 1000."),
        ("delivery_lease_ms" = Option<u32>, Query, maximum = 43_200_000, description = "Another name of `lease_ms`."),
        ("partition" = Option<u16>, Query, description = "Consumes only from this partition."),
        ("offset" = Option<u64>, Query, description = "Reads this message of `partition` without leasing it."),
        Encoding,
        ("X-Narad-Client" = Option<String>, Header, description = "Names the worker, and shows that no web page sent it."),
    ),
    responses(
        (status = 200, description = "The messages.", body = Consumed),
        (status = 204, description = "No message became available in time."),
    ),
)]
pub(crate) async fn answer(
    node: Context,
    method: Method,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    Headers(headers): Headers,
) -> RouteResult {
    let (max, partition) = (parameters.number_unless_empty("max", 1..=MESSAGES_MAX)?, partition_of(&parameters)?);
    if max.is_some() && !names_its_client(&headers) {
        return Err(Refusal::parameter("a batch consume needs a non-empty X-Narad-Client header"));
    }
    // The router passes HEAD to every GET route, but its messages would be leased and never seen.
    if method == Method::HEAD {
        return Ok(([(ALLOW, "GET")], wrong_method(method).await).into_response());
    }
    let wait = Wait::of(&node, &parameters)?;
    let encoding = Encoding::of(&parameters)?;
    if let Some(offset) = parameters.number_unless_empty("offset", 0..=i64::MAX.unsigned_abs())? {
        return match (partition, max) {
            (None, _) => Err(Refusal::parameter("partition required for replay-mode consume")),
            (_, Some(_)) => Err(Refusal::parameter("max cannot be combined with offset")),
            (Some(partition), None) => Box::pin(replay(&node, &topic, partition, Seq::new(offset + 1), encoding)).await,
        };
    }

    if is_prefetch(&headers) {
        return Err(Refusal::new(ErrorCode::Forbidden, "a browser's prefetch cannot lease messages"));
    }
    if is_cross_site(&headers) {
        let text = "a cross-site request cannot lease messages; if no web page sent it, add an X-Narad-Client header";
        return Err(Refusal::new(ErrorCode::Forbidden, text));
    }

    let group = group_of(&parameters)?;
    let worker = identify_worker("http", &node.caller, &headers, node.port);
    let terms = Receive {
        group: &group,
        max_messages: max.map_or(1, |max| u32::try_from(max).expect("at most 100")),
        max_bytes: PAYLOAD_BYTES_MAX,
        wait_ms: wait.ms,
        lease_ms: lease_of(&parameters)?,
        partition,
        visibility: None,
        worker: &worker,
    };
    // Both share the connection's read buffer, which a waiting consumer should not keep.
    drop((headers, parameters));
    let messages = node.queue().receive(&node.caller, &topic, terms).await?;
    let response = if messages.received.messages.is_empty() {
        StatusCode::NO_CONTENT.into_response()
    } else {
        leased::respond(&node, &topic, messages, encoding, |mut messages, line| match max {
            Some(_) => to_line(&Consumed::Batch { messages }, line),
            None => to_line(&Consumed::One(Box::new(messages.remove(0))), line),
        })
    };
    Ok(wait.report(response))
}

async fn replay(node: &Context, topic: &str, partition: Partition, seq: Seq, encoding: Encoding) -> RouteResult {
    match node.queue().replay(&node.caller, topic, partition, seq).await? {
        Some(message) => {
            let has_priorities = node.queue().catalog().has_priorities(topic);
            json(&Consumed::One(Box::new(Message::stored(topic, &message, encoding).with_priority(has_priorities))))
        }
        None => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}
