//! `GET /v1/topics/{topic}/groups`: lists a topic's consumer groups.

use mortarmq_admin_api::GroupsView;
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, ask};

/// List groups
#[utoipa::path(get, path = "/v1/topics/{topic}/groups", operation_id = "list_groups", tag = "groups",
    responses((status = 200, description = "The topic's groups.", body = GroupsView)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>) -> RouteResult {
    let (mark, view) = ask(&node, queries::Groups { topic }).await?;
    mark.json(&view)
}
