//! `POST /v1/topics/{topic}/produce/batch`: stores up to 1,000 messages atomically.

use bytes::Bytes;
use serde::Deserialize;
use utoipa::ToSchema;

use super::accepted::Accepted;
use super::batch::{self, BatchMessage, Texts};
use super::options::{ProduceOptions, publish};
use crate::body::{self, RawBody};
use crate::intake::Context;
use crate::parameters::{Headers, Segments};
use crate::refusal::Refusal;
use crate::response::RouteResult;

/// The messages to store.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ProduceBatch<'a> {
    #[serde(borrow)]
    #[schema(value_type = Vec<BatchMessage>, required = true, min_items = 1, max_items = 1000)]
    messages: Texts<'a>,
}

/// Produce a batch
///
/// All messages are stored, or none. The body may be compressed with `Content-Encoding: gzip` or `zstd`.
#[utoipa::path(post, path = "/v1/topics/{topic}/produce/batch", operation_id = "produce_batch", tag = "queue",
    params(ProduceOptions),
    request_body = ProduceBatch,
    responses((status = 202, description = "A majority of the nodes has fsynced all messages.", body = Accepted)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let ((), messages, _permit) = batch::read(&node, headers, &body, split).await?;
    publish(&node, &topic, messages).await?.into_body()
}

pub(super) fn split(body: &Bytes) -> Result<((), Texts<'_>), Refusal> {
    Ok(((), body::parse::<ProduceBatch>(body)?.messages))
}
