//! `GET /v1/broker`: status of the responding process.

use axum::extract::State;

use crate::handle::NodeHandle;
use crate::response::{RouteResult, json};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>) -> RouteResult {
    json(&node.broker())
}
