//! `GET /v1/topics/{topic}/peek[?partition=&from=&max=]`: reads messages without leasing them.
//!
//! A response may hold fewer than `max` messages even when more exist; continue after the last sequence until a response
//! is empty.

use axum::extract::State;
use mortarmq_node::{Query, QueryResponse};

use crate::handle::NodeHandle;
use crate::page::{Page, list};
use crate::parameters::{Parameters, Segments};
use crate::payload::write_message;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

pub(crate) async fn answer<H: NodeHandle>(
    State(node): State<H>,
    Segments(topic): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    let Page { partition, from, max } = Page::of(&parameters)?;
    let (mark, QueryResponse::Peek(view)) = ask(&node, Query::Peek { topic, partition, from, max }).await? else {
        return Err(Refusal::other_answer());
    };
    let messages = list("messages", &view.messages, |out, message| write_message(out, &view.topic, message));
    Ok(mark.json_line(messages))
}
