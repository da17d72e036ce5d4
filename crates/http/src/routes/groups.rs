//! `GET /v1/topics/{topic}/groups`: lists a topic's consumer groups.

use mortarmq_admin_api::GroupsView;
use mortarmq_calls::{Query, QueryResponse};

use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

/// List groups
#[utoipa::path(get, path = "/v1/topics/{topic}/groups", operation_id = "list_groups", tag = "groups",
    responses((status = 200, description = "The topic's groups.", body = GroupsView)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>) -> RouteResult {
    let (mark, QueryResponse::Groups(view)) = ask(&node, Query::Groups { topic }).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&view)
}
