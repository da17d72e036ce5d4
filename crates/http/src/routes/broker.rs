//! `GET /v1/broker`: the process that answers.

use axum::extract::State;

use crate::handle::NodeHandle;
use crate::response::{Answer, json};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>) -> Answer {
    json(&node.broker())
}
