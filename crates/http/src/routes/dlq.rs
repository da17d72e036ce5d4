//! `GET /v1/topics/{topic}/dlq[?partition=&from=&max=]`: lists a topic's dead letters with their metadata.
//!
//! Settled dead letters are included, with their status. A response may hold fewer than `max` even when more exist; continue
//! after the last sequence until a response is empty. `GET /v1/topics/{topic}/dlq/search` finds unsettled ones, newest first.

use mortarmq_admin_api::{DeadLetterInfo, JobCriteria, Skipped};
use mortarmq_calls::{DeadLetterView, queries};
use mortarmq_service::{Among, Searched};
use mortarmq_shard::names::dead_letter_name;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::jobs::filter::{page_token, search_of};
use crate::intake::Context;
use crate::page::{Page, Paging, within_limit};
use crate::parameters::{Parameters, Segments};
use crate::payload::{Encoding, Message, Preview};
use crate::response::{RouteResult, ask, json};

/// A page of dead letters.
#[derive(Serialize, ToSchema)]
struct DeadLetters {
    #[schema(value_type = Vec<DeadLetter>)]
    dead_letters: Vec<Box<RawValue>>,
    /// The target of the topic's SQS redrive policy. Dead letters of the group `default` go there, and are not listed here.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_queue: Option<String>,
}

/// One page of a search.
#[derive(Serialize, ToSchema)]
struct DeadLetterMatches<'a> {
    /// Newest first. A page before the last can be short or empty.
    dead_letters: Vec<DeadLetter<'a>>,
    /// The `page_token` of the next page; empty after the last.
    next_page_token: String,
    /// The number of dead letters that were read for this page.
    searched: u64,
    /// The reasons why a match may be missing.
    skipped: Vec<Skipped>,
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
    let letters = described(&node, &view.topic, &view.dead_letters, encoding, preview);

    let catalog = node.queue().catalog();
    let dead_letter_queue = catalog.topic(&topic).and_then(|listing| listing.profile.dead_letter_topic.clone());
    mark.json(&DeadLetters { dead_letters: within_limit(letters)?, dead_letter_queue })
}

/// Search unsettled dead letters
#[utoipa::path(get, path = "/v1/topics/{topic}/dlq/search", tag = "messages",
    params(JobCriteria, ("partition" = Option<u16>, Query), Paging, Encoding, Preview),
    responses((status = 200, description = "One page, of up to 100 by default.", body = DeadLetterMatches)),
)]
pub(crate) async fn search_dead_letters(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    let name = dead_letter_name(&topic);
    let search = search_of(Among::DeadLetters { topic }, &parameters)?;
    let mortarmq_service::Page { size, .. } = Paging::of(&parameters)?.into();
    let (encoding, preview) = (Encoding::of(&parameters)?, Preview::of(&parameters)?);

    let Searched { found, count, next } = node.queue().search_dead_letters(&node.caller, &search, size).await?;
    json(&DeadLetterMatches {
        dead_letters: described(&node, &name, &found, encoding, preview).collect(),
        next_page_token: page_token(next),
        searched: count.searched,
        skipped: count.skipped,
    })
}

/// `topic` is the name of the dead-letter topic.
fn described<'a>(
    node: &Context,
    topic: &'a str,
    dead_letters: &'a [DeadLetterView],
    encoding: Encoding,
    preview: Preview,
) -> impl Iterator<Item = DeadLetter<'a>> + use<'a> {
    let has_priorities = node.queue().catalog().has_priorities(topic);
    dead_letters.iter().map(move |letter| DeadLetter {
        info: letter.info.clone(),
        message: Message::exact(topic, &letter.message, encoding, preview).with_priority(has_priorities),
    })
}
