//! `POST /v1/topics/{topic}/dlq`: redrives dead letters to their source, or drops them.
//!
//! Responds when all are processed, however long the requested rate and the groups' capacity make that take. The operation
//! stops if the client disconnects.

use mortarmq_admin_api::{Committed, DeadLetterCounts, DeadLetterRequest};
use mortarmq_calls::{DeadLetterOperation, operations};
use mortarmq_types::{Partition, Seq};

use super::jobs::filter::criteria_of;
use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, committed, json};

/// Redrive or purge dead letters
#[utoipa::path(post, path = "/v1/topics/{topic}/dlq", operation_id = "settle_dead_letters", tag = "messages",
    request_body = DeadLetterRequest,
    responses((status = 200, description = "All selected dead letters are processed.", body = Committed<DeadLetterCounts>)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
    JsonBody(request): JsonBody<DeadLetterRequest>,
) -> RouteResult {
    if !criteria_of(&parameters)?.is_empty() {
        return Err(Refusal::parameter("send the filter in the body, as the object `filter`; nothing was changed"));
    }

    let (position, view) = change(&node, operations::DeadLetters { selection: selection(request, topic)? }).await?;
    json(&committed(position, view))
}

fn selection(request: DeadLetterRequest, topic: String) -> Result<DeadLetterOperation, Refusal> {
    let sequences = match request.sequences {
        None => Vec::new(),
        // Reject an empty list: passed on, it would select every dead letter.
        Some(none) if none.is_empty() => {
            return Err(Refusal::parameter("sequences is empty; omit it to select all dead letters"));
        }
        Some(many) if many.len() > SEQUENCES_MAX => {
            let text = format!("too many sequences: {}, and the limit is {SEQUENCES_MAX}", many.len());
            return Err(Refusal::parameter(text));
        }
        Some(some) => some.into_iter().map(Seq::new).collect(),
    };
    if request.rate == Some(0) {
        return Err(Refusal::parameter("rate=0 is out of range: omit it for no limit"));
    }
    Ok(DeadLetterOperation {
        topic,
        action: request.action,
        partition: request.partition.map(Partition::new),
        sequences,
        reason: request
            .reason
            .as_deref()
            .map(DeadLetterRequest::parse_reason)
            .transpose()
            .map_err(Refusal::parameter)?,
        criteria: request.filter.into(),
        limit: request.limit,
        rate: request.rate,
        wait_ms: request.wait_ms,
        dry_run: request.dry_run,
    })
}

/// The maximum number of sequences in one command.
const SEQUENCES_MAX: usize = 1024;
