//! `PATCH /v1/defaults`: changes the cluster's default settings.

use mortarmq_admin_api::{Committed, DefaultsView, UniqueKeys};
use mortarmq_calls::operations;
use mortarmq_service::backoff_warning;

use super::topic_fields::parse_units;
use crate::body::JsonBody;
use crate::intake::Context;
use crate::response::{RouteResult, change, committed, json};

/// Change the defaults
#[utoipa::path(patch, path = "/v1/defaults", operation_id = "change_defaults", tag = "cluster",
    request_body = Object,
    responses((status = 200, description = "The defaults after the change.", body = Committed<DefaultsView>)),
)]
pub(crate) async fn answer(node: Context, JsonBody(values): JsonBody<UniqueKeys>) -> RouteResult {
    let values = parse_units(values)?;
    let operation = operations::ChangeDefaults { values: values.clone() };
    let (position, view) = change(&node, operation).await?;
    let warnings = Vec::from_iter(backoff_warning(&values, &view.defaults));
    json(&Committed { warnings, ..committed(position, view) })
}
