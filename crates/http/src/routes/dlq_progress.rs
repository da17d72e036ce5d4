//! `GET /v1/topics/{topic}/dlq/progress`: reports on the redrive or purge that is running.

use mortarmq_admin_api::DeadLetterProgress;
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, ask};

/// Show the progress of a redrive or purge
#[utoipa::path(get, path = "/v1/topics/{topic}/dlq/progress", operation_id = "dead_letter_progress", tag = "messages",
    responses((status = 200, description = "The running operation, if any.", body = DeadLetterProgress)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>) -> RouteResult {
    let (mark, view) = ask(&node, queries::DeadLetterProgress { topic }).await?;
    mark.json(&view)
}
