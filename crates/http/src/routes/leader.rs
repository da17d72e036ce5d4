//! `GET /v1/cluster/leader`: the current leader.

use mortarmq_admin_api::LeaderView;
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::response::{RouteResult, ask};

/// Show the leader
#[utoipa::path(get, path = "/v1/cluster/leader", operation_id = "leader", tag = "cluster",
    responses((status = 200, description = "The current leader.", body = LeaderView)),
)]
pub(crate) async fn answer(node: Context) -> RouteResult {
    let (mark, view) = ask(&node, queries::Leader {}).await?;
    mark.json(&view)
}
