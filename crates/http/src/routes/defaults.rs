//! `GET /v1/defaults`: the cluster's default settings.

use mortarmq_admin_api::{Committed, DefaultsView};
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::response::{RouteResult, ask, committed};

/// Show the defaults
#[utoipa::path(get, path = "/v1/defaults", operation_id = "defaults", tag = "cluster",
    responses((status = 200, description = "The settings of new topics and groups, and the limits.", body = Committed<DefaultsView>)),
)]
pub(crate) async fn answer(node: Context) -> RouteResult {
    let (mark, view) = ask(&node, queries::Defaults {}).await?;
    mark.json(&committed(mark.position, view))
}
