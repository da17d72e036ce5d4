//! `POST /v1/topics/{topic}/ack`: acks, nacks, extends, releases, postpones or dead-letters one lease or a batch of them, or saves
//! values under one. A batch can lease the next messages in the same commit.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::ErrorBody;
use mortarmq_calls::{ErrorCode, Failure, Outcome, Settlement};
use mortarmq_service::{Postponed, Receive};
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::{TEXT_BYTES_MAX, longest_start};
use mortarmq_shard::settings::{AGE_MAX_MS, LEASE_MAX_MS};
use serde::Serialize;
use utoipa::ToSchema;

use super::ack_body::{AckBody, Until, wake_of};
use super::leased::{self, MESSAGES_MAX, PAYLOAD_BYTES_MAX, to_line};
use super::save_body::parse_save;
use super::worker::identify_worker;
use super::{group_of, handle, lease_of, with_position};
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::{Headers, Parameters, Segments, either};
use crate::payload::{Encoding, Message};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// The results of a batch, in the order of its handles.
#[derive(Default, Serialize, ToSchema)]
struct AckResults<'a> {
    results: &'a [AckResult],
    /// With `receive`: the messages that were available.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<Vec<Message<'a>>>,
    /// Replaces `messages` if only the receive has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    receive_error: Option<ErrorBody>,
}

/// The messages that an ack asks for.
struct Next {
    max_messages: u32,
    lease_ms: Option<u32>,
    encoding: Encoding,
}

/// The response that a request with only this handle would get.
#[derive(Serialize, ToSchema)]
struct AckResult {
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Set if the same handle had already acked the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    acked: Option<bool>,
}

/// Ack, nack or extend
///
/// Without `extend` or `settle`, acks the message, which is then never delivered again. Its body can hold a result. The status 410 means that the handle
/// names no live lease.
#[utoipa::path(post, path = "/v1/topics/{topic}/ack", operation_id = "ack", tag = "queue",
    params(
        ("receipt_handle" = Option<String>, Query, example = "0:0:1", description = "The lease. Omit it to send a batch."),
        ("group" = Option<String>, Query, description = "The group that the message was consumed in."),
        ("extend" = Option<String>, Query, pattern = "^(true|1|0|false)$", description = "`true` renews the lease; `0` nacks."),
        ("settle" = Option<String>, Query, pattern = "^(ack|nack|release|postpone|dead|save)$",
            description = "`nack` retries after the group's backoff, `release` and `postpone` count no attempt, `dead` dead-letters, and `save` renews the lease and keeps the body's `values`."),
        ("lease_ms" = Option<u32>, Query, maximum = 43_200_000, description = "The new duration of an extended lease."),
        ("delivery_lease_ms" = Option<u32>, Query, maximum = 43_200_000, description = "Another name of `lease_ms`."),
        ("delay_ms" = Option<u64>, Query, description = "The delay of a postponement, or of a nack (at most 12 hours)."),
        ("reason" = Option<String>, Query, description = "The error text of a nack or dead letter; 4096 bytes are kept."),
        ("receive" = Option<u32>, Query, minimum = 1, maximum = 100,
            description = "With a batch: also leases up to this many messages of the group, in the same commit and without waiting."),
        ("receive_lease_ms" = Option<u32>, Query, maximum = 43_200_000, description = "The `lease_ms` of those messages."),
        ("receive_encoding" = Option<String>, Query, pattern = "^base64$", description = "Their `payload_encoding`."),
    ),
    request_body = Option<AckBody>,
    responses(
        (status = 204, description = "The action is committed.", headers(
            ("Mortar-Commit-Index" = u64), ("Mortar-Epoch" = u64),
            ("Mortar-Deduplicated" = bool, description = "Set if the node retried, so that it may have been committed earlier."),
        )),
        (status = 200, description = "The results of a batch.", body = AckResults),
    ),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let group = group_of(&parameters)?;
    let single = parameters.text("receipt_handle")?;
    let is_single = single.is_some();
    let next = next_of(&parameters, is_single)?;

    let (mut body, mut kind) = read(&parameters, single, body.bytes()?)?;
    if kind != SettleKind::Ack {
        // The body of a single settle may be anything, such as a message with a key of this name.
        body.result = None;
    }
    let until = body.until.take();
    if let (Some(wake), &SettleKind::Postpone { delay_ms }) = (wake_of(until.as_ref(), body.on_signal), &kind) {
        kind = Box::pin(node.queue().wait_for(&node.caller, &topic, delay_ms, wake)).await?;
    }
    let (handles, kinds): (Vec<_>, Vec<_>) = body.into_items(&kind)?.into_iter().unzip();

    let receipts: Vec<_> = handles.iter().map(|text| handle::parse(text)).collect();
    let malformed = || Refusal::parameter("receipt handle is malformed");
    if is_single && receipts[0].is_none() {
        return Err(malformed());
    }
    let items: Vec<_> = receipts.iter().zip(kinds).filter_map(|(receipt, kind)| Some(((*receipt)?, kind))).collect();
    let (position, settlements, received) = if let Some(Next { max_messages, lease_ms, encoding }) = next {
        let terms = Receive {
            group: &group,
            max_messages,
            max_bytes: PAYLOAD_BYTES_MAX,
            wait_ms: 0,
            lease_ms,
            partition: None,
            visibility: None,
            worker: &identify_worker("http", &node.caller, &headers, node.port),
        };
        let (position, settlements, received) =
            Box::pin(node.queue().settle_and_receive(&node.caller, &topic, &items, terms)).await?;
        (position, settlements, Some((received, encoding)))
    } else {
        let (position, settlements) = node.queue().settle(&node.caller, &topic, &group, &items).await?;
        (position, settlements, None)
    };

    if let (Some(Until(ids)), [(receipt, kind)]) = (&until, &items[..]) {
        let postponed = Postponed { topic: &topic, group: &group, receipt: *receipt, kind };
        node.api.queue.wake_after(&node.caller, postponed, settlements[0], ids);
    }

    let retried = settlements.contains(&Settlement::Retried).then_some([("mortar-deduplicated", "true")]);
    let mut settlements = settlements.into_iter();
    let mut results = receipts.iter().map(|receipt| match receipt.and_then(|_| settlements.next()) {
        Some(settlement) => outcome_of(settlement, &kind, &group),
        None => Err(malformed()),
    });
    let response = if is_single {
        results.try_for_each(|result| result).map(|()| StatusCode::NO_CONTENT).into_response()
    } else {
        let results = &results.map(batch_result).collect::<Vec<_>>();
        match received {
            None => json(&AckResults { results, ..AckResults::default() })?,
            Some((Ok(messages), encoding)) => leased::respond(&node, &topic, messages, encoding, |messages, line| {
                to_line(&AckResults { results, messages: Some(messages), receive_error: None }, line)
            }),
            Some((Err(failure), _)) => {
                let (_, error) = Refusal::from(failure).into_parts();
                json(&AckResults { results, messages: None, receive_error: Some(error) })?
            }
        }
    };
    Ok(with_position((retried, response).into_response(), position))
}

/// The body and the action of a request. `single` is the handle in its query.
fn read<'a>(
    parameters: &Parameters,
    single: Option<String>,
    bytes: &'a [u8],
) -> Result<(AckBody<'a>, SettleKind), Refusal> {
    let settle = parameters.text("settle")?.unwrap_or_default();
    let mut body = match (single, settle.as_str()) {
        (Some(handle), "save") => {
            let is_given = |name: &&str| parameters.count(name) > 0;
            if let Some(name) =
                ["extend", "lease_ms", "delivery_lease_ms", "delay_ms", "reason"].into_iter().find(is_given)
            {
                return Err(Refusal::parameter(format!("conflicting parameters: settle=save takes no {name}")));
            }
            return Ok((AckBody::of_handle(handle), parse_save(bytes)?));
        }
        (None, "save") => {
            return Err(Refusal::parameter("receipt_handle required: a save names one lease, in the query"));
        }
        (Some(handle), _) => AckBody::of_single(bytes, handle, settle == "postpone")?,
        (None, _) => AckBody::of_batch(bytes)?,
    };

    let kind = kind_of(parameters, &settle, reason_of(parameters, body.reason.take())?)?;
    Ok((body, kind))
}

/// The receive that follows the settle, if the parameters ask for one.
fn next_of(parameters: &Parameters, is_single: bool) -> Result<Option<Next>, Refusal> {
    let narrow = |number: u64| u32::try_from(number).expect("the range fits in 32 bits");
    let lease_ms = parameters.number_unless_empty("receive_lease_ms", 0..=LEASE_MAX_MS)?.map(narrow);
    let encoding = Encoding::named("receive_encoding", parameters)?;

    match parameters.number_unless_empty("receive", 1..=MESSAGES_MAX)?.map(narrow) {
        Some(_) if is_single => Err(Refusal::parameter("receive needs receipt_handles in the body")),
        Some(max_messages) => Ok(Some(Next { max_messages, lease_ms, encoding })),
        None if lease_ms.is_some() || parameters.count("receive_encoding") > 0 => {
            Err(Refusal::parameter("receive_lease_ms and receive_encoding need receive"))
        }
        None => Ok(None),
    }
}

/// The error text, from the query or the body. A longer one is truncated.
fn reason_of(parameters: &Parameters, in_body: Option<String>) -> Result<Option<String>, Refusal> {
    let reason = either("reason", parameters.text("reason")?, in_body)?.filter(|reason| !reason.is_empty());
    Ok(reason.map(|reason| longest_start(&reason, TEXT_BYTES_MAX).to_owned()))
}

/// The action that the query asks for. A parameter that the action would ignore is an error, because it suggests a mistake.
fn kind_of(parameters: &Parameters, settle: &str, reason: Option<String>) -> Result<SettleKind, Refusal> {
    let extend = parameters.text("extend")?.unwrap_or_default();
    if settle == "postpone" {
        return postponement(parameters, &extend, reason.as_deref());
    }

    let delay_ms = parameters.number_unless_empty("delay_ms", 0..=LEASE_MAX_MS)?;
    let delay_ms = delay_ms.map(|delay_ms| u32::try_from(delay_ms).expect("the range fits in 32 bits"));
    let extend = match extend.as_str() {
        "" | "false" => None,
        "true" | "1" => Some(true),
        "0" => Some(false),
        _ => return Err(Refusal::parameter("invalid extend: expected true to extend the lease, or 0 to nack")),
    };
    Ok(match (extend, settle, lease_of(parameters)?, delay_ms, reason) {
        (None, "" | "ack", None, None, None) => SettleKind::Ack,
        (Some(true), "", None, None, None) => SettleKind::Extend,
        (Some(true), "", Some(lease_ms), None, None) => SettleKind::ExtendFor { lease_ms },
        (Some(false), "", None, None | Some(0), None) => SettleKind::ExtendFor { lease_ms: 0 },
        // A delay of 0 would select the group's backoff, but this form returns the message at once.
        (Some(false), "", None, delay_ms, reason) => {
            SettleKind::Nack { delay_ms: delay_ms.unwrap_or(0).max(1), error: reason.unwrap_or_default() }
        }
        (None | Some(false), "nack", None, delay_ms, reason) => {
            SettleKind::Nack { delay_ms: delay_ms.unwrap_or(0), error: reason.unwrap_or_default() }
        }
        (None, "release", None, None, None) => SettleKind::Release,
        (None | Some(false), "dead", None, None, reason) => {
            SettleKind::DeadLetter { error: reason.unwrap_or_default() }
        }
        (_, "" | "ack" | "nack" | "release" | "dead", ..) => {
            let text = "conflicting parameters: lease_ms needs extend=true, delay_ms a nack or settle=postpone, \
                 and reason a nack or settle=dead";
            return Err(Refusal::parameter(text));
        }
        _ => return Err(Refusal::parameter("invalid settle: expected ack, nack, release, postpone, dead or save")),
    })
}

fn postponement(parameters: &Parameters, extend: &str, reason: Option<&str>) -> Result<SettleKind, Refusal> {
    if reason.is_some() || !matches!(extend, "" | "false") || lease_of(parameters)?.is_some() {
        return Err(Refusal::parameter("conflicting parameters: settle=postpone takes no extend, lease_ms or reason"));
    }

    let delay_ms = parameters.number_unless_empty("delay_ms", 0..=AGE_MAX_MS)?;
    let delay_ms = delay_ms.ok_or_else(|| Refusal::parameter("delay_ms required: how long to postpone the message"))?;
    mortarmq_service::check_delay(delay_ms)?;
    Ok(SettleKind::Postpone { delay_ms })
}

pub(super) fn outcome_of(settlement: Settlement, kind: &SettleKind, group: &str) -> Result<(), Refusal> {
    let gone = |cause: &str| {
        // Clients match the words in parentheses.
        let text = format!("{cause} (receipt handle no longer matches an active reservation)");
        Refusal::from(Failure { outcome: Outcome::Refused, ..Failure::new(ErrorCode::UnknownDelivery, text) })
    };
    match settlement {
        Settlement::Done | Settlement::Retried => Ok(()),
        Settlement::Duplicate if *kind == SettleKind::Ack => {
            Err(gone("the lease has ended: this handle already acked the message").acked())
        }
        Settlement::Duplicate => Err(gone("the lease has ended: this handle already settled the message")),
        Settlement::Gone => Err(gone(&format!(
            "no live lease in group {group:?} has this handle: it has ended, or needs another group=NAME"
        ))),
        Settlement::Canceled => Err(gone("the job is canceled: stop working on it")),
        Settlement::Foreign => Err(gone(&format!(
            "no lease in group {group:?} has this handle: use the topic and the group=NAME of its consume"
        ))),
        Settlement::Unknown => {
            let text =
                "the lease has ended, possibly by this request: the leader changed before it reported the result";
            Err(Refusal::new(ErrorCode::QuorumLost, text))
        }
    }
}

fn batch_result(result: Result<(), Refusal>) -> AckResult {
    match result.map_err(Refusal::into_parts) {
        Ok(()) => AckResult { status: StatusCode::NO_CONTENT.as_u16(), error: None, acked: None },
        Err((status, body)) => AckResult { status: status.as_u16(), error: Some(body.error), acked: body.acked },
    }
}
