//! `PATCH /v1/defaults`: changes the cluster's default settings.

use axum::extract::State;
use mortarmq_node::{AdminOperation, QueryResponse, Settings};

use crate::handle::NodeHandle;
use crate::intake::JsonBody;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, committed, json};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>, JsonBody(values): JsonBody<Settings>) -> RouteResult {
    let (position, QueryResponse::Defaults(view)) = change(&node, AdminOperation::ChangeDefaults { values }).await?
    else {
        return Err(Refusal::other_answer());
    };
    json(&committed(position, view))
}
