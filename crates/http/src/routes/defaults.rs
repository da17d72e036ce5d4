//! `GET /v1/defaults`: the cluster's default settings.

use axum::extract::State;
use mortarmq_node::{Query, QueryResponse};

use crate::handle::NodeHandle;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask_with_position, committed};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>) -> RouteResult {
    let (mark, position, QueryResponse::Defaults(view)) = ask_with_position(&node, Query::Defaults).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&committed(position, view))
}
