//! `POST /v1/topics/{topic}/groups/{group}/pause` and `/resume`: stops and restarts a consumer group's deliveries.

use mortarmq_admin_api::{Committed, GroupView};
use mortarmq_calls::operations;
use serde::Deserialize;

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, change, committed, json};

/// A field such as a duration would show that the caller expects something else.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoFields {}

/// Pause a group
///
/// The group grants no lease until it is resumed. Existing leases can still be settled and renewed. The group `default` is created
/// if the topic has no group.
#[utoipa::path(post, path = "/v1/topics/{topic}/groups/{group}/pause", operation_id = "pause_group", tag = "groups",
    responses((status = 200, description = "The paused group.", body = Committed<GroupView>)),
)]
pub(crate) async fn pause(
    node: Context,
    Segments((topic, group)): Segments<(String, String)>,
    _: JsonBody<NoFields>,
) -> RouteResult {
    respond(&node, operations::SetPaused { topic, group, is_paused: true }).await
}

/// Resume a group
#[utoipa::path(post, path = "/v1/topics/{topic}/groups/{group}/resume", operation_id = "resume_group", tag = "groups",
    responses((status = 200, description = "The resumed group.", body = Committed<GroupView>)),
)]
pub(crate) async fn resume(
    node: Context,
    Segments((topic, group)): Segments<(String, String)>,
    _: JsonBody<NoFields>,
) -> RouteResult {
    respond(&node, operations::SetPaused { topic, group, is_paused: false }).await
}

async fn respond(node: &Context, operation: operations::SetPaused) -> RouteResult {
    let (position, view) = change(node, operation).await?;
    json(&committed(position, view))
}
