//! `POST /v1/topics/{topic}/start`: stores the children of a running job, and their ids among its saved values, in one commit.

use axum::http::StatusCode;
use bytes::Bytes;
use mortarmq_admin_api::MessageId;
use mortarmq_calls::Receipt;
use mortarmq_service::RunningJob;
use mortarmq_shard::command::StartStep;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::batch::{self, BatchMessage, Texts};
use super::options::{ProduceOptions, refuse_if_draining};
use super::{group_of, handle, with_position};
use crate::body::{self, RawBody};
use crate::intake::Context;
use crate::parameters::{Headers, Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json_with_status};

/// A step of a running job, and its children.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Start<'a> {
    /// The lease of the parent.
    receipt_handle: String,
    /// Counts the saves and starts of this lease. A start is a repeat unless its number is above those of the earlier ones.
    number: u32,
    /// The name under which the ids are saved.
    name: String,
    /// Is saved with the ids: up to 64 letters and digits.
    #[serde(default)]
    digest: String,
    /// The topic of the children.
    topic: String,
    #[serde(borrow)]
    #[schema(value_type = Vec<BatchMessage>, required = true, min_items = 1, max_items = 1000)]
    messages: Texts<'a>,
}

/// The children of a step.
#[derive(Serialize, ToSchema)]
struct Started {
    /// Their ids, in the order of the request.
    #[schema(value_type = Vec<String>)]
    ids: Vec<MessageId>,
}

/// Start the children of a running job
///
/// The children are stored and their ids are saved, or nothing changes. A repeat returns the same ids for as long as the lease lives.
#[utoipa::path(post, path = "/v1/topics/{topic}/start", operation_id = "start", tag = "queue",
    params(
        ("group" = Option<String>, Query, description = "The group that the parent was consumed in."),
        ProduceOptions,
    ),
    request_body = Start,
    responses((status = 202, description = "A majority of the nodes has fsynced the children and their ids.", body = Started)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    body: RawBody,
    Headers(headers): Headers,
) -> RouteResult {
    let group = group_of(&parameters)?;
    let (Terms { receipt, step, target }, children, _permit) = batch::read(&node, headers, &body, split).await?;
    refuse_if_draining(&node)?;

    let parent = RunningJob { topic: &topic, group: &group, receipt };
    let (position, ids) = node.queue().start_children(&node.caller, parent, &step, &target, &children).await?;
    Ok(with_position(json_with_status(StatusCode::ACCEPTED, &Started { ids })?, position))
}

/// A start without its children.
struct Terms {
    receipt: Receipt,
    step: StartStep,
    target: String,
}

fn split(body: &Bytes) -> Result<(Terms, Texts<'_>), Refusal> {
    let Start { receipt_handle, number, name, digest, topic, messages } = body::parse(body)?;
    let receipt = handle::parse(&receipt_handle).ok_or_else(|| Refusal::parameter("receipt handle is malformed"))?;
    Ok((Terms { receipt, step: StartStep { number, name, digest }, target: topic }, messages))
}
