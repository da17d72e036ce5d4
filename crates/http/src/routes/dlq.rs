//! `GET /v1/topics/{topic}/dlq[?partition=&from=&max=]`: lists a topic's dead letters with their metadata.
//!
//! Settled dead letters are included, with their status. A response may hold fewer than `max` even when more exist; continue
//! after the last sequence until a response is empty.

use mortarmq_admin_api::DeadLetterInfo;
use mortarmq_calls::queries;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::intake::Context;
use crate::page::{Page, within_limit};
use crate::parameters::{Parameters, Segments};
use crate::payload::{Encoding, Message, Preview};
use crate::response::{RouteResult, ask};

/// A page of dead letters.
#[derive(Serialize, ToSchema)]
struct DeadLetters {
    #[schema(value_type = Vec<DeadLetter>)]
    dead_letters: Vec<Box<RawValue>>,
    /// The target of the topic's SQS redrive policy. Dead letters of the group `default` go there, and are not listed here.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_queue: Option<String>,
}

/// A message with the reason that it failed.
#[derive(Serialize, ToSchema)]
struct DeadLetter<'a> {
    #[serde(flatten)]
    info: DeadLetterInfo,
    message: Message<'a>,
}

/// List dead letters
#[utoipa::path(get, path = "/v1/topics/{topic}/dlq", operation_id = "list_dead_letters", tag = "messages",
    params(
        ("partition" = Option<u16>, Query),
        ("from" = Option<u64>, Query, description = "The first sequence."),
        ("max" = Option<u32>, Query, description = "At most 1000."),
        Encoding,
        Preview,
    ),
    responses((status = 200, description = "The dead letters, including settled ones.", body = DeadLetters)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>, parameters: Parameters) -> RouteResult {
    let Page { partition, from, max } = Page::of(&parameters)?;
    let (encoding, preview) = (Encoding::of(&parameters)?, Preview::of(&parameters)?);
    let (mark, view) = ask(&node, queries::DeadLetters { topic: topic.clone(), partition, from, max }).await?;
    let has_priorities = node.queue().catalog().has_priorities(&view.topic);
    let letters = view.dead_letters.iter().map(|letter| DeadLetter {
        info: letter.info.clone(),
        message: Message::exact(&view.topic, &letter.message, encoding, preview).with_priority(has_priorities),
    });

    let catalog = node.queue().catalog();
    let dead_letter_queue = catalog.topic(&topic).and_then(|listing| listing.profile.dead_letter_topic.clone());
    mark.json(&DeadLetters { dead_letters: within_limit(letters)?, dead_letter_queue })
}
