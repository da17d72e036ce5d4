//! `GET /v1/cluster/leader`: the current leader.

use axum::extract::State;
use mortarmq_node::{Query, QueryResponse};

use crate::handle::NodeHandle;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>) -> RouteResult {
    let (mark, QueryResponse::Leader(view)) = ask(&node, Query::Leader).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&view)
}
