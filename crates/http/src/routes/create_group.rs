//! `PUT /v1/topics/{topic}/groups/{group}`: creates a consumer group with its settings and start position.

use axum::http::StatusCode;
use mortarmq_admin_api::{Committed, GroupView, UniqueKeys};
use mortarmq_calls::{FromResponse as _, QueryResponse};
use mortarmq_service::{attempts_warning, backoff_warning, fairness_warning};
use mortarmq_shard::settings::Scope;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

use super::topic_fields::{documented_body, parse_units, settings_schema};
use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, committed, json_with_status};

documented_body!(CreateGroup, settings_schema(Scope::Group).property("start", start_schema()));

fn start_schema() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::String, Type::Object])).description(Some(
        r#"`earliest` (the default), `latest`, or first sequences by partition, such as `{"0":41}`."#,
    ))
}

/// Create a group
///
/// The request is safe to repeat. An existing group keeps its position; if it has other settings, the status is 409.
#[utoipa::path(put, path = "/v1/topics/{topic}/groups/{group}", operation_id = "create_group", tag = "groups",
    request_body = CreateGroup,
    responses(
        (status = 201, description = "The new group.", body = Committed<GroupView>),
        (status = 200, description = "The group already has these settings.", body = Committed<GroupView>),
    ),
)]
pub(crate) async fn answer(
    node: Context,
    Segments((topic, group)): Segments<(String, String)>,
    JsonBody(options): JsonBody<UniqueKeys>,
) -> RouteResult {
    let options = parse_units(options)?;
    let (position, response) = node.queue().create_group(&node.caller, &topic, group, options.clone()).await?;
    let (status, view) = match response {
        QueryResponse::NewGroup(view) => (StatusCode::CREATED, view),
        existing => (StatusCode::OK, GroupView::from_response(existing)?),
    };

    let mut warnings = Vec::from_iter(backoff_warning(&options, &view.settings));
    warnings.extend(attempts_warning(&options, &view.settings, &view.sources));
    warnings.extend(fairness_warning(&options, &view.settings, node.queue().catalog().has_priorities(&topic)));
    if status == StatusCode::OK && options.contains_key("start") {
        warnings.push("the group already exists and keeps its position; to move it, use seek".to_owned());
    }
    json_with_status(status, &Committed { warnings, ..committed(position, view) })
}
