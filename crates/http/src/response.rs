//! Helpers that call the node and build responses: one line of JSON, or plain text.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use mortarmq_admin_api::{Committed, Moved};
use mortarmq_calls::{AdminOperation, Query, QueryReply, QueryResponse};
use serde::Serialize;

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::refusal::Refusal;

/// The return type of a route.
pub(crate) type RouteResult = Result<Response, Refusal>;

/// Runs a query on the node.
pub(crate) async fn ask(node: &Context, question: Query) -> Result<(Mark, QueryResponse), Refusal> {
    let (mark, _, answer) = ask_with_position(node, question).await?;
    Ok((mark, answer))
}

/// Runs a query on the node, and also returns the log position that the response reflects.
pub(crate) async fn ask_with_position(
    node: &Context,
    question: Query,
) -> Result<(Mark, mortarmq_types::Position, QueryResponse), Refusal> {
    marked(node.queue().query(&node.caller, question).await)
}

/// Runs a query about all topics. With the parameter `partial`, it leaves out the shards without a leader instead of failing.
pub(crate) async fn survey(
    node: &Context,
    parameters: &Parameters,
    query: Query,
) -> Result<(Mark, QueryResponse), Refusal> {
    let (mark, _, response) = survey_with_position(node, parameters, query).await?;
    Ok((mark, response))
}

/// As [`survey`], and also returns the log position that the response reflects.
pub(crate) async fn survey_with_position(
    node: &Context,
    parameters: &Parameters,
    query: Query,
) -> Result<(Mark, mortarmq_types::Position, QueryResponse), Refusal> {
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

fn marked(reply: QueryReply) -> Result<(Mark, mortarmq_types::Position, QueryResponse), Refusal> {
    let mark = Mark { is_stale: reply.is_stale };
    let answer = reply.result.map_err(|failure| mark.refuse(failure.into()))?;
    Ok((mark, reply.position, answer))
}

/// Whether a query's response may be stale because no quorum was reachable. Such a response is flagged, even if it is an
/// error: something that this node does not know of may still exist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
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
        Self { is_stale: self.is_stale || other.is_stale }
    }

    /// Applies the same staleness to an error derived from the response.
    pub(crate) const fn refuse(self, refusal: Refusal) -> Refusal {
        if self.is_stale { refusal.stale() } else { refusal }
    }
}

/// Runs an admin operation that moves or empties groups. Returns its log position and the affected message counts.
pub(crate) async fn act(node: &Context, act: AdminOperation) -> Result<(mortarmq_types::Position, Moved), Refusal> {
    let (position, QueryResponse::Moved(view)) = change(node, act).await? else { return Err(Refusal::other_answer()) };
    Ok((position, view))
}

/// Runs an admin operation. Returns its log position and the node's response.
pub(crate) async fn change(
    node: &Context,
    act: AdminOperation,
) -> Result<(mortarmq_types::Position, QueryResponse), Refusal> {
    Ok(node.queue().admin(&node.caller, act).await?)
}

/// Adds the log position to a response.
pub(crate) fn committed<T>(position: mortarmq_types::Position, view: T) -> Committed<T> {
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
