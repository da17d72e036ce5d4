//! `GET /v1/topics/{topic}/schema`: all versions of a topic's JSON Schema.

use mortarmq_admin_api::SchemaHistory;

use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, json};

/// List a topic's schemas
#[utoipa::path(get, path = "/v1/topics/{topic}/schema", operation_id = "schema_history", tag = "topics",
    responses((status = 200, description = "The versions, oldest first.", body = SchemaHistory)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>) -> RouteResult {
    json(&node.queue().schema_history(&node.caller, topic).await?)
}
