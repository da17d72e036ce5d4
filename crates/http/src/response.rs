//! Helpers that call the node and build responses: one line of JSON, or plain text.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use mortarmq_admin_api::Committed;
use mortarmq_calls::{Operation, QueryReply, TypedQuery};
use mortarmq_types::Position;
use serde::Serialize;

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::refusal::Refusal;

/// The return type of a route.
pub(crate) type RouteResult = Result<Response, Refusal>;

/// Runs a query on the node.
pub(crate) async fn ask<Q: TypedQuery>(node: &Context, query: Q) -> Result<(Mark, Q::Response), Refusal> {
    marked(node.queue().query(&node.caller, query).await)
}

/// Runs a query about all topics. With the parameter `partial`, it leaves out the shards without a leader instead of failing.
pub(crate) async fn survey<Q: TypedQuery>(
    node: &Context,
    parameters: &Parameters,
    query: Q,
) -> Result<(Mark, Q::Response), Refusal> {
    marked(node.queue().survey(&node.caller, query, parameters.flag("partial")?).await)
}

/// The parameter of [`survey`].
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only documents the parameter")]
pub(crate) struct Partial {
    /// Leave out the shards that have no leader, instead of failing. The response is then marked as stale.
    partial: Option<bool>,
}

pub(crate) fn marked<R>(reply: QueryReply<R>) -> Result<(Mark, R), Refusal> {
    let mark = Mark { position: reply.position, is_stale: reply.is_stale };
    let response = reply.result.map_err(|failure| mark.refuse(failure.into()))?;
    Ok((mark, response))
}

/// The state that a query's response reflects. If no quorum was reachable, the response is flagged as stale, even if it is an
/// error: something that this node does not know of may still exist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) position: Position,
    is_stale: bool,
}

impl Mark {
    /// Serializes a view as one line of JSON.
    pub(crate) fn json(self, view: &impl Serialize) -> RouteResult {
        let mut line = serde_json::to_vec(view).map_err(|error| Refusal::internal(&error.to_string()))?;
        if self.is_stale {
            let rest = line.split_off(1);
            line.extend_from_slice(br#""stale":true,"#);
            line.extend_from_slice(&rest);
        }
        Ok(json_line(StatusCode::OK, line))
    }

    /// The mark of a response that combines two queries.
    pub(crate) const fn or(self, other: Self) -> Self {
        Self { is_stale: self.is_stale || other.is_stale, ..self }
    }

    /// Applies the same staleness to an error derived from the response.
    pub(crate) const fn refuse(self, refusal: Refusal) -> Refusal {
        if self.is_stale { refusal.stale() } else { refusal }
    }
}

/// Runs an admin operation. Returns its log position and the node's response.
pub(crate) async fn change<O: Operation>(node: &Context, operation: O) -> Result<(Position, O::Response), Refusal> {
    Ok(node.queue().admin(&node.caller, operation).await?)
}

/// Adds the log position to a response.
pub(crate) fn committed<T>(position: Position, view: T) -> Committed<T> {
    Committed { commit_index: position.commit_index.get(), epoch: position.epoch.get(), view, warnings: Vec::new() }
}

/// Serializes a view as one line of JSON.
pub(crate) fn json(view: &impl Serialize) -> RouteResult {
    json_with_status(StatusCode::OK, view)
}

/// Serializes a view as one line of JSON, with the given status.
pub(crate) fn json_with_status(status: StatusCode, view: &impl Serialize) -> RouteResult {
    let line = serde_json::to_vec(view).map_err(|error| Refusal::internal(&error.to_string()))?;
    Ok(json_line(status, line))
}

/// Builds a response from serialized JSON. The newline is added here, so that every response has one. The length is known,
/// so the server sends Content-Length.
pub(crate) fn json_line(status: StatusCode, mut line: Vec<u8>) -> Response {
    line.push(b'\n');
    with_type(status, "application/json", line.into())
}

/// Builds a 200 response from a complete line of JSON.
pub(crate) fn json_body(line: Body) -> Response {
    with_type(StatusCode::OK, "application/json", line)
}

/// Plain text.
pub(crate) fn text(status: StatusCode, content_type: &'static str, text: String) -> Response {
    with_type(status, content_type, text.into())
}

fn with_type(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = (status, body).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
