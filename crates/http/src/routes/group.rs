//! `GET /v1/topics/{topic}/groups/{group}`: describes one consumer group.

use mortarmq_admin_api::GroupView;
use mortarmq_calls::{ErrorCode, queries};

use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

/// Describe a group
#[utoipa::path(get, path = "/v1/topics/{topic}/groups/{group}", operation_id = "describe_group", tag = "groups",
    responses((status = 200, description = "The group.", body = GroupView)),
)]
pub(crate) async fn answer(node: Context, Segments((topic, group)): Segments<(String, String)>) -> RouteResult {
    let (mark, view) = ask(&node, queries::Groups { topic: topic.clone() }).await?;
    let Some(found) = view.groups.iter().find(|found| found.stats.group == group) else {
        let text = format!("group \"{group}\" does not exist on topic \"{topic}\"");
        return Err(mark.refuse(Refusal::new(ErrorCode::UnknownGroup, text)));
    };
    mark.json(found)
}
