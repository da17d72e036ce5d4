//! `POST /v1/topics/{topic}/purge`: drops the unsettled messages of one or all of the topic's consumer groups.

use mortarmq_admin_api::{Committed, Dropped, PurgeRequest};
use mortarmq_calls::operations;

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, change, committed, json};

/// Drop unsettled messages
#[utoipa::path(post, path = "/v1/topics/{topic}/purge", operation_id = "purge", tag = "groups",
    request_body = PurgeRequest,
    responses((status = 200, description = "The number of messages dropped.", body = Committed<Dropped>)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(topic): Segments<String>,
    JsonBody(request): JsonBody<PurgeRequest>,
) -> RouteResult {
    let (position, view) = change(&node, operations::Purge { topic, group: request.group }).await?;
    json(&committed(position, Dropped { dropped: view.dropped }))
}
