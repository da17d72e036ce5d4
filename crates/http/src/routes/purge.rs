//! `POST /v1/topics/{topic}/purge`: drops the unsettled messages of one or all of the topic's consumer groups.

use axum::extract::State;
use mortarmq_admin_api::{Dropped, PurgeRequest};
use mortarmq_node::AdminOperation;

use crate::handle::NodeHandle;
use crate::intake::JsonBody;
use crate::parameters::Segments;
use crate::response::{RouteResult, act, committed, json};

pub(crate) async fn answer<H: NodeHandle>(
    State(node): State<H>,
    Segments(topic): Segments<String>,
    JsonBody(request): JsonBody<PurgeRequest>,
) -> RouteResult {
    let (position, view) = act(&node, AdminOperation::Purge { topic, group: request.group }).await?;
    json(&committed(position, Dropped { dropped: view.dropped }))
}
