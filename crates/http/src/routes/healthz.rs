//! `GET /healthz`: liveness probe. Succeeds unless the process is shutting down.

use axum::extract::State;
use axum::http::StatusCode;
use serde_json::json;

use crate::handle::NodeHandle;
use crate::response::{RouteResult, json_with_status};

pub(crate) async fn answer<H: NodeHandle>(State(node): State<H>) -> RouteResult {
    if node.readiness().stopping {
        json_with_status(StatusCode::SERVICE_UNAVAILABLE, &json!({"status": "shutting down"}))
    } else {
        json_with_status(StatusCode::OK, &json!({"status": "ok"}))
    }
}
