//! `GET /v1/topics/{topic}/children`: lists a topic's children with their lag.

use mortarmq_admin_api::ChildrenView;
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, ask};

/// List children
#[utoipa::path(get, path = "/v1/topics/{topic}/children", operation_id = "list_children", tag = "links",
    responses((status = 200, description = "The topic's children, in attach order.", body = ChildrenView)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>) -> RouteResult {
    let (mark, view) = ask(&node, queries::Children { topic }).await?;
    mark.json(&view)
}
