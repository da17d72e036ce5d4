//! `PATCH /v1/topics/{topic}/groups/{group}`: changes a consumer group's settings.

use mortarmq_admin_api::{Committed, GroupView, UniqueKeys};
use mortarmq_calls::operations;
use mortarmq_service::{attempts_warning, backoff_warning, fairness_warning};
use mortarmq_shard::settings::Scope;

use super::topic_fields::{documented_body, parse_units, settings_schema};
use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, change, committed, json};

documented_body!(GroupSettings, settings_schema(Scope::Group));

/// Change a group
///
/// `null` unsets a setting, so that the group follows its topic.
#[utoipa::path(patch, path = "/v1/topics/{topic}/groups/{group}", operation_id = "change_group", tag = "groups",
    request_body = GroupSettings,
    responses((status = 200, description = "The group after the change.", body = Committed<GroupView>)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments((topic, group)): Segments<(String, String)>,
    JsonBody(settings): JsonBody<UniqueKeys>,
) -> RouteResult {
    let settings = parse_units(settings)?;
    let (position, view) =
        change(&node, operations::ChangeGroup { topic: topic.clone(), group, settings: settings.clone() }).await?;
    let mut warnings = Vec::from_iter(backoff_warning(&settings, &view.settings));
    warnings.extend(attempts_warning(&settings, &view.settings, &view.sources));
    warnings.extend(fairness_warning(&settings, &view.settings, node.queue().catalog().has_priorities(&topic)));
    json(&Committed { warnings, ..committed(position, view) })
}
