//! `PATCH /v1/topics/{topic}`: changes a topic's settings or adds partitions.

use axum::extract::State;
use mortarmq_node::{AdminOperation, QueryResponse, Settings};

use crate::handle::NodeHandle;
use crate::intake::JsonBody;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, committed, json};

pub(crate) async fn answer<H: NodeHandle>(
    State(node): State<H>,
    Segments(topic): Segments<String>,
    JsonBody(settings): JsonBody<Settings>,
) -> RouteResult {
    let changed = change(&node, AdminOperation::ChangeTopic { topic, settings }).await?;
    let (position, QueryResponse::Topic(view)) = changed else { return Err(Refusal::other_answer()) };
    json(&committed(position, view))
}
