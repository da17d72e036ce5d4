//! `POST /v1/topics/{topic}/groups/{group}/pause` and `/resume`: stops and restarts a consumer group's deliveries.

use mortarmq_admin_api::{Committed, GroupView};
use mortarmq_calls::{Operation, operations};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, change, committed, json};

/// A field such as a delay would show that the caller expects something else.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoFields {}

/// The length of a pause.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pause {
    /// Ends the pause after this time, of at most 31 days, unless the group is already paused for longer.
    duration_ms: Option<u64>,
}

/// Pause a group
///
/// The group grants no lease until it is resumed, or until the duration is over. Existing leases can still be settled and renewed.
/// The group `default` is created if the topic has no group.
#[utoipa::path(post, path = "/v1/topics/{topic}/groups/{group}/pause", operation_id = "pause_group", tag = "groups",
    request_body = Option<Pause>,
    responses((status = 200, description = "The paused group.", body = Committed<GroupView>)),
)]
pub(crate) async fn pause(
    node: Context,
    Segments((topic, group)): Segments<(String, String)>,
    JsonBody(Pause { duration_ms }): JsonBody<Pause>,
) -> RouteResult {
    match duration_ms {
        Some(duration_ms) => respond(&node, operations::PauseFor { topic, group, duration_ms }).await,
        None => respond(&node, operations::SetPaused { topic, group, is_paused: true }).await,
    }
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

async fn respond(node: &Context, operation: impl Operation<Response = GroupView>) -> RouteResult {
    let (position, view) = change(node, operation).await?;
    json(&committed(position, view))
}
