//! `GET /v1/topics/{topic}/groups`: lists a topic's consumer groups.

use axum::extract::State;
use mortarmq_node::{Query, QueryResponse};

use crate::handle::NodeHandle;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>, Segments(topic): Segments<String>) -> RouteResult {
    let (mark, QueryResponse::Groups(view)) = ask(&node, Query::Groups { topic }).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&view)
}
