//! `GET /v1/topics/{topic}/peek[?partition=&from=&max=&group=]`: reads messages without leasing them.
//!
//! A response may hold fewer than `max` messages even when more exist; continue after the last sequence until a response
//! is empty.

use mortarmq_calls::{JobAddress, queries};
use mortarmq_types::Seq;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::intake::Context;
use crate::page::{Page, within_limit};
use crate::parameters::{Parameters, Segments};
use crate::payload::{Encoding, Message, Preview};
use crate::response::{RouteResult, ask};

/// A page of messages.
#[derive(Serialize, ToSchema)]
struct Peeked {
    #[schema(value_type = Vec<Message>)]
    messages: Vec<Box<RawValue>>,
}

/// Read messages without leasing them
#[utoipa::path(get, path = "/v1/topics/{topic}/peek", operation_id = "peek", tag = "messages",
    params(
        ("partition" = Option<u16>, Query),
        ("from" = Option<u64>, Query, description = "The first sequence."),
        ("max" = Option<u32>, Query, description = "At most 1000."),
        ("group" = Option<String>, Query, description = "Adds each message's `state` in this group."),
        Encoding,
        Preview,
    ),
    responses((status = 200, description = "The messages. There may be more.", body = Peeked)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>, parameters: Parameters) -> RouteResult {
    let Page { partition, from, max } = Page::of(&parameters)?;
    let (encoding, preview) = (Encoding::of(&parameters)?, Preview::of(&parameters)?);
    let group = parameters.text("group")?.filter(|group| !group.is_empty());

    let (mut mark, view) = ask(&node, queries::Peek { topic, partition, from, max }).await?;

    let start = view.messages.first().map_or(from.get(), |message| message.sequence);
    let mut jobs = Vec::new();
    if group.is_some() {
        let first = JobAddress { topic: view.topic.clone(), group, partition, seq: Seq::new(start), incarnation: None };
        let (later, found) = ask(&node, queries::Jobs { first, count: max }).await?;
        mark = mark.or(later);
        jobs = found;
    }

    let has_priorities = node.queue().catalog().has_priorities(&view.topic);
    let messages = view.messages.iter().map(|message| {
        let job = usize::try_from(message.sequence - start).ok().and_then(|index| jobs.get(index));
        Message::exact(&view.topic, message, encoding, preview).with_priority(has_priorities).with_job(job)
    });
    mark.json(&Peeked { messages: within_limit(messages)? })
}
