//! `DELETE /v1/topics/{topic}/groups/{group}`: deletes a consumer group and drops its unsettled messages.

use axum::extract::State;
use mortarmq_admin_api::Dropped;
use mortarmq_node::AdminOperation;

use crate::handle::NodeHandle;
use crate::parameters::Segments;
use crate::response::{RouteResult, act, committed, json};

pub(crate) async fn answer<H: NodeHandle>(
    State(node): State<H>,
    Segments((topic, group)): Segments<(String, String)>,
) -> RouteResult {
    let (position, view) = act(&node, AdminOperation::DeleteGroup { topic, group }).await?;
    json(&committed(position, Dropped { dropped: view.dropped }))
}
