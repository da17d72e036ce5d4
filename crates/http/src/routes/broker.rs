//! `GET /v1/broker`: status of the responding process.

use mortarmq_admin_api::BrokerStatus;

use crate::intake::Context;
use crate::response::{RouteResult, json};

/// Describe this node
#[utoipa::path(get, path = "/v1/broker", operation_id = "broker", tag = "monitoring",
    responses((status = 200, description = "The status of the responding process.", body = BrokerStatus)),
)]
pub(crate) async fn answer(node: Context) -> RouteResult {
    json(&node.api.process.broker())
}
