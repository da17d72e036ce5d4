//! `POST /v1/writes`: carries the produces, saves and transactions that a client makes at the same time, so that they share a
//! request and a commit. Each is parsed and run by the code of its own route.

use std::borrow::Cow;

use axum::http::StatusCode;
use bytes::Bytes;
use mortarmq_admin_api::ErrorBody;
use mortarmq_calls::Receipt;
use mortarmq_service::Publish;
use mortarmq_shard::SettleKind;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::accepted::Accepted;
use super::ack::outcome_of;
use super::options::{publish, refuse_options};
use super::save_body::parse_save;
use super::transaction::{self, Terms};
use super::{batch, group_or_default, handle, produce_batch};
use crate::body::{self, Bounded, RawBody};
use crate::intake::Context;
use crate::parameters::Headers;
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// The writes, with at most 1,000 messages in all.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct WritesRequest<'a> {
    #[serde(borrow)]
    #[schema(value_type = Vec<WriteItem>, min_items = 1, max_items = 1000)]
    writes: Bounded<WriteItem<'a>, 1000>,
}

/// A topic, and exactly one of `produce`, `save` and `transaction`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct WriteItem<'a> {
    #[serde(borrow)]
    #[schema(value_type = String)]
    topic: Cow<'a, str>,
    /// For a save or a transaction: the group of its leases; `default` if absent.
    group: Option<String>,
    /// For a save, which needs it: the lease.
    receipt_handle: Option<String>,
    /// The body of a batch produce.
    #[serde(borrow)]
    #[schema(value_type = Option<Object>)]
    produce: Option<&'a RawValue>,
    /// The body of an ack with `settle=save`.
    #[serde(borrow)]
    #[schema(value_type = Option<Object>)]
    save: Option<&'a RawValue>,
    /// The body of a transaction.
    #[serde(borrow)]
    #[schema(value_type = Option<Object>)]
    transaction: Option<&'a RawValue>,
}

enum Write {
    Produce(Publish),
    Save(Receipt, SettleKind),
    Transaction(Terms, Publish),
}

/// The results, in the order of the writes.
#[derive(Serialize, ToSchema)]
struct WritesResponse {
    results: Vec<WriteResult>,
}

/// The response that the write's own route would give.
#[derive(Default, Serialize, ToSchema)]
struct WriteResult {
    status: u16,
    #[serde(flatten)]
    accepted: Option<Accepted>,
    #[serde(flatten)]
    error: Option<ErrorBody>,
    /// In place of the header `Retry-After`.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u32>,
}

/// Produce, save and commit for many topics
///
/// Each write succeeds or fails by itself. Those of one shard share a commit, and have no order.
#[utoipa::path(post, path = "/v1/writes", operation_id = "writes", tag = "queue",
    request_body = WritesRequest,
    responses((status = 200, description = "The result of each write.", body = WritesResponse)),
)]
pub(crate) async fn answer(node: Context, body: RawBody, Headers(headers): Headers) -> RouteResult {
    refuse_options(&headers)?;
    let body = body.bytes()?;
    let WritesRequest { writes: Bounded(items) } = body::parse(body)?;
    if items.is_empty() {
        return Err(Refusal::parameter("writes required: send 1 to 1000"));
    }

    let (mut writes, mut messages) = (Vec::with_capacity(items.len()), 0);
    for item in &items {
        let write = item.parse(body);
        if let Ok(Write::Produce(publish) | Write::Transaction(_, publish)) = &write {
            messages += publish.messages.len();
        }
        if messages > MESSAGES_MAX {
            return Err(Refusal::parameter(format!("too many messages: send at most {MESSAGES_MAX} in all writes")));
        }
        writes.push((&*item.topic, async { item.run(&node, write?).await }));
    }

    let results = node.queue().write_together(writes).await;
    let results: Vec<_> = results.into_iter().map(WriteResult::new).collect();

    // Operators watch these statuses, which the 200 of the request would hide.
    for failed in results.iter().filter(|result| result.error.is_some()) {
        node.api.process.count_request("POST", "/v1/writes", failed.status);
    }
    json(&WritesResponse { results })
}

impl WriteItem<'_> {
    fn parse(&self, body: &Bytes) -> Result<Write, Refusal> {
        let part = |text: &RawValue| body.slice_ref(text.get().as_bytes());

        match (self.produce, self.save, self.transaction, &self.receipt_handle, &self.group) {
            (Some(text), None, None, None, None) => {
                Ok(Write::Produce(batch::parse_without_options(&part(text), produce_batch::split)?.1))
            }
            (None, Some(text), None, Some(handle), _) => {
                let receipt = handle::parse(handle).ok_or_else(|| Refusal::parameter("receipt handle is malformed"))?;
                Ok(Write::Save(receipt, parse_save(text.get().as_bytes())?))
            }
            (None, None, Some(text), None, _) => {
                let (terms, messages) = batch::parse_without_options(&part(text), transaction::split)?;
                Ok(Write::Transaction(terms, messages))
            }
            _ => Err(Refusal::parameter(
                "a write has either produce, or save and receipt_handle, or transaction; a produce takes no group",
            )),
        }
    }

    /// Returns where the write has stored its messages, if it has any.
    async fn run(&self, node: &Context, write: Write) -> Result<Option<Accepted>, Refusal> {
        let (topic, group) = (&*self.topic, group_or_default(self.group.as_deref()));

        // Every write would otherwise have the size of the largest of these futures.
        match write {
            Write::Produce(messages) => Box::pin(publish(node, topic, messages)).await.map(Some),
            Write::Save(receipt, kind) => {
                let items = [(receipt, kind)];
                let (_, settlements) = Box::pin(node.queue().settle(&node.caller, topic, group, &items)).await?;
                outcome_of(settlements[0], &items[0].1, group).map(|()| None)
            }
            Write::Transaction(terms, messages) => {
                Box::pin(transaction::commit(node, topic, group, terms, &messages)).await.map(Some)
            }
        }
    }
}

impl WriteResult {
    fn new(result: Result<Option<Accepted>, Refusal>) -> Self {
        match result {
            Ok(None) => Self { status: StatusCode::NO_CONTENT.as_u16(), ..Self::default() },
            Ok(accepted) => Self { status: StatusCode::ACCEPTED.as_u16(), accepted, ..Self::default() },
            Err(refusal) => {
                let retry_after_ms = refusal.retry_after_ms();
                let (status, error) = refusal.into_parts();
                Self { status: status.as_u16(), accepted: None, error: Some(error), retry_after_ms }
            }
        }
    }
}

/// As in one batch, because a parsed message can be many times as large as its text.
const MESSAGES_MAX: usize = 1000;
