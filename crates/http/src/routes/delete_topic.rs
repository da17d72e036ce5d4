//! `DELETE /v1/topics/{topic}`: deletes a topic with its consumer groups and dead letters.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;

use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::response::RouteResult;

/// Delete a topic
#[utoipa::path(delete, path = "/v1/topics/{topic}", operation_id = "delete_topic", tag = "topics",
    responses((status = 204, description = "The topic is deleted, with its groups and dead letters.")),
)]
pub(crate) async fn answer(node: Context, Segments(name): Segments<String>, parameters: Parameters) -> RouteResult {
    // Some clients send it. A delete never needs force.
    parameters.flag("force")?;
    node.queue().delete_topic(&node.caller, name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
