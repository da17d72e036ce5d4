//! `POST /v1/topics/{topic}/transaction`: acks leases and stores messages in one commit.

use bytes::Bytes;
use mortarmq_calls::{ErrorCode, Receipt};
use mortarmq_service::{Acks, Publish, Transacted};
use mortarmq_shard::SettleKind;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::accepted::Accepted;
use super::ack_body::{ack_with, ack_without_result};
use super::batch::{self, BatchMessage, Texts};
use super::options::{ProduceOptions, refuse_if_draining};
use super::{group_of, handle};
use crate::body::{self, Bounded, RawBody};
use crate::intake::Context;
use crate::parameters::{Headers, Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::RouteResult;

/// The leases to ack and the messages to store: at most 1,024 together.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Transaction<'a> {
    #[schema(value_type = Vec<String>, required = true, min_items = 1, max_items = 100)]
    receipt_handles: Option<Bounded<String, 100>>,
    /// The topic that receives the messages.
    topic: String,
    #[serde(borrow)]
    #[schema(value_type = Vec<BatchMessage>, required = true, min_items = 1, max_items = 1000)]
    messages: Texts<'a>,
    /// With one handle, the result of its job: any JSON value of up to 1 MiB.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    result: Option<&'a RawValue>,
    /// With one handle, why its job has no result, although it should.
    result_error: Option<String>,
}

/// Ack and produce in one commit
///
/// All leases are acked and all messages are stored, or nothing changes. The request is always safe to repeat. The status 410
/// means that a handle names no live lease; with `acked`, an earlier request has acked them all, and `committed` says
/// whether that was a transaction.
#[utoipa::path(post, path = "/v1/topics/{topic}/transaction", operation_id = "transaction", tag = "queue",
    params(
        ("group" = Option<String>, Query, description = "The group that the messages were consumed in."),
        ProduceOptions,
    ),
    request_body = Transaction,
    responses((status = 202, description = "A majority of the nodes has fsynced the acks and the messages.", body = Accepted)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let group = group_of(&parameters)?;
    let (terms, messages, _permit) = batch::read(&node, headers, &body, split).await?;
    commit(&node, &topic, &group, terms, &messages).await?.into_body()
}

pub(super) async fn commit(
    node: &Context,
    topic: &str,
    group: &str,
    Terms { receipts, ack, target }: Terms,
    messages: &Publish,
) -> Result<Accepted, Refusal> {
    refuse_if_draining(node)?;
    let result = Some(ack.text()).filter(|text| !text.is_empty());
    let acks = Acks { topic, group, receipts: &receipts, result };
    match node.queue().transact(&node.caller, acks, &target, messages).await? {
        Transacted::Stored(stored) => Ok(Accepted::new(node, stored).await),
        Transacted::AlreadyAcked { is_committed } => {
            let text = "these handles have already acked their messages; this request changed nothing";
            Err(Refusal::new(ErrorCode::StaleOwner, text).acked().committed(is_committed))
        }
    }
}

/// A transaction without its messages.
pub(super) struct Terms {
    receipts: Vec<Receipt>,
    ack: SettleKind,
    target: String,
}

pub(super) fn split(body: &Bytes) -> Result<(Terms, Texts<'_>), Refusal> {
    let Transaction { receipt_handles, topic, messages, result, result_error } = body::parse(body)?;
    let handles = receipt_handles.map(|handles| handles.0).unwrap_or_default();
    if handles.is_empty() {
        return Err(Refusal::parameter("receipt_handles required: send 1 to 100"));
    }
    let parse = |(index, text): (usize, &String)| {
        handle::parse(text).ok_or_else(|| Refusal::parameter(format!("receipt handle {index} is malformed")))
    };
    let receipts = handles.iter().enumerate().map(parse).collect::<Result<_, _>>()?;

    let ack = match (result, result_error, handles.len()) {
        (None, None, _) => SettleKind::Ack,
        (Some(result), None, 1) => ack_with(result)?,
        (None, Some(error), 1) => ack_without_result(&error),
        _ => return Err(Refusal::parameter("send a result or a result_error, not both, and only with one handle")),
    };
    Ok((Terms { receipts, ack, target: topic }, messages))
}
