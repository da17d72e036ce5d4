//! `DELETE /v1/topics/{topic}/groups/{group}`: deletes a consumer group and drops its unsettled messages.

use mortarmq_admin_api::{Committed, Dropped};
use mortarmq_calls::operations;

use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, change, committed, json};

/// Delete a group
#[utoipa::path(delete, path = "/v1/topics/{topic}/groups/{group}", operation_id = "delete_group", tag = "groups",
    responses((status = 200, description = "The number of unsettled messages dropped.", body = Committed<Dropped>)),
)]
pub(crate) async fn answer(node: Context, Segments((topic, group)): Segments<(String, String)>) -> RouteResult {
    let (position, view) = change(&node, operations::DeleteGroup { topic, group }).await?;
    json(&committed(position, Dropped { dropped: view.dropped }))
}
