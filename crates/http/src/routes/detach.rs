//! `DELETE /v1/topics/{topic}/children/{child}`: ends a link. The child keeps its messages and its schema.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::DROPPED_HEADER;

use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::response::RouteResult;

/// Detach a child
#[utoipa::path(delete, path = "/v1/topics/{topic}/children/{child}", operation_id = "detach_child", tag = "links",
    responses((status = 204, description = "The link has ended.",
        headers(("Mortar-Dropped" = u64, description = "Messages that were not copied yet, and never will be.")))),
)]
pub(crate) async fn answer(
    node: Context,
    Segments((parent, child)): Segments<(String, String)>,
    parameters: Parameters,
) -> RouteResult {
    // Some clients send it. A detach never needs force.
    parameters.flag("force")?;
    let dropped = node.queue().detach(&node.caller, &parent, &child).await?;
    Ok((StatusCode::NO_CONTENT, [(DROPPED_HEADER, dropped)]).into_response())
}
