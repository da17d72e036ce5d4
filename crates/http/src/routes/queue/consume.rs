//! `GET /v1/topics/{topic}/consume`: leases messages, or replays one by its offset.

use axum::Extension;
use axum::body::Body;
use axum::http::header::ALLOW;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use mortarmq_calls::{Delivery, ErrorCode, GroupName, Received};
use mortarmq_service::{Messages, Permit, Receive};
use mortarmq_types::{MonotonicTime, Partition, Seq};
use serde::Serialize;
use utoipa::ToSchema;

use super::worker::{ClientPort, identify_worker};
use super::{group_of, handle, lease_of, partition_of};
use crate::body::SMALL_BYTES;
use crate::cross_site::{is_cross_site, is_prefetch, names_its_client};
use crate::duration;
use crate::intake::{Context, wrong_method};
use crate::parameters::{Headers, Parameters, Segments};
use crate::payload::{Encoding, Lease, Message};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json, json_body};

/// One message, or a list of them if the request has `max`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum Consumed<'a> {
    One(Box<Message<'a>>),
    Batch { messages: Vec<Message<'a>> },
}

/// The form of the response.
#[derive(Clone, Copy)]
struct Format {
    is_batch: bool,
    has_priorities: bool,
    encoding: Encoding,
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
    port: Option<Extension<ClientPort>>,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    Headers(headers): Headers,
) -> RouteResult {
    let (max, partition) = (parameters.number_unless_empty("max", 1..=100)?, partition_of(&parameters)?);
    if max.is_some() && !names_its_client(&headers) {
        return Err(Refusal::parameter("a batch consume needs a non-empty X-Narad-Client header"));
    }
    // The router passes HEAD to every GET route, but its messages would be leased and never seen.
    if method == Method::HEAD {
        return Ok(([(ALLOW, "GET")], wrong_method(method).await).into_response());
    }
    let wait_ms = match parameters.text("wait")?.filter(|text| !text.is_empty()) {
        Some(text) => duration::parse_ms(&text)
            .ok_or_else(|| Refusal::parameter("invalid wait: expected a duration such as 500ms or 10s"))?,
        None => 0,
    };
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

    let (group, max_wait_ms) = (group_of(&parameters)?, node.api.options.max_wait_ms);
    let worker = identify_worker("http", &node.caller, &headers, port.as_deref());
    let terms = Receive {
        group: &group,
        max_messages: max.map_or(1, |max| u32::try_from(max).expect("at most 100")),
        max_bytes: PAYLOAD_BYTES_MAX,
        wait_ms: wait_ms.min(max_wait_ms),
        lease_ms: lease_of(&parameters)?,
        partition,
        visibility: None,
        worker: &worker,
    };
    // Both share the connection's read buffer, which a waiting consumer should not keep.
    drop((headers, parameters));
    let messages = node.queue().receive(&node.caller, &topic, terms).await?;
    let has_priorities = node.queue().catalog().has_priorities(&topic);
    let mut response = respond(&node, &topic, messages, Format { is_batch: max.is_some(), has_priorities, encoding });
    if wait_ms > max_wait_ms {
        let used = duration::format_ms(max_wait_ms).try_into().expect("digits and letters are a valid header");
        response.headers_mut().insert("x-narad-wait-clamped", used);
    }
    Ok(response)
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

fn respond(node: &Context, topic: &str, Messages { received, now, permit }: Messages, format: Format) -> Response {
    let Received { group, mut messages, .. } = received;
    if messages.is_empty() {
        return StatusCode::NO_CONTENT.into_response();
    }
    // Escapes can make a payload six times as long. Messages that do not fit are released, the newest first.
    let (mut line, mut count) = (render(topic, &group, &messages, now, format), messages.len());
    while line.len() > RESPONSE_BYTES_MAX && count > 1 {
        count /= 2;
        line = render(topic, &group, &messages[..count], now, format);
    }
    node.queue().release(Received { group, messages: messages.split_off(count), is_repeatable: false });
    json_body(if line.len() > SMALL_BYTES {
        Body::from(Bytes::from_owner(Counted { line, _permit: permit }))
    } else {
        line.into()
    })
}

fn render<'a>(
    topic: &'a str,
    group: &'a GroupName,
    deliveries: &'a [Delivery],
    now: MonotonicTime,
    Format { is_batch, has_priorities, encoding }: Format,
) -> Vec<u8> {
    let message = |delivery: &'a Delivery| {
        let Delivery { delivery_id, attempt, cause, previous, lease_until, .. } = *delivery;
        let lease = Lease {
            receipt_handle: Some(handle::format(group.receipt(delivery))),
            group: Some(&group.name),
            lease_ms: Some(lease_until.since_ms(now)),
            delivery_id: Some(delivery_id.get()),
            attempt: Some(attempt.get().into()),
            cause: Some(cause.word()),
            previous_delivery_id: Some(previous.get()),
        };
        Message::delivered(topic, delivery, lease, encoding).with_priority(has_priorities)
    };
    let consumed = match deliveries {
        [one] if !is_batch => Consumed::One(Box::new(message(one))),
        all => Consumed::Batch { messages: all.iter().map(message).collect() },
    };
    let mut line = Vec::with_capacity(deliveries.iter().map(|delivery| delivery.record.body().len() + 512).sum());
    serde_json::to_writer(&mut line, &consumed).expect("numbers, strings and lists always serialize");
    line.push(b'\n');
    line
}

/// A large response, which counts toward its caller's limit until it is written.
struct Counted {
    line: Vec<u8>,
    _permit: Permit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

const PAYLOAD_BYTES_MAX: u64 = 4 << 20;
const RESPONSE_BYTES_MAX: usize = 8 << 20;
