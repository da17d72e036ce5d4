//! `DELETE /v1/topics/{topic}`: deletes a topic with its consumer groups and dead letters.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_node::{AdminOperation, QueryResponse};

use crate::handle::NodeHandle;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>, Segments(name): Segments<String>) -> RouteResult {
    let (_, QueryResponse::Done) = change(&node, AdminOperation::DeleteTopic { name }).await? else {
        return Err(Refusal::other_answer());
    };
    Ok(StatusCode::NO_CONTENT.into_response())
}
