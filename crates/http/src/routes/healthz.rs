//! `GET /healthz`: liveness probe. Succeeds unless the process is shutting down.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::CLUSTER_ID_HEADER;
use serde_json::json;

use crate::api::Api;
use crate::response::{RouteResult, json_with_status};

/// Probe liveness
#[utoipa::path(get, path = "/healthz", operation_id = "healthz", tag = "monitoring",
    responses((status = 200, description = "The process is not shutting down.", body = Object),
        (status = 503, description = "The process is shutting down.", body = Object)),
)]
pub(crate) async fn answer(State(api): State<Arc<Api>>) -> RouteResult {
    let response = if api.process.readiness().stopping {
        json_with_status(StatusCode::SERVICE_UNAVAILABLE, &json!({"status": "shutting down"}))
    } else {
        json_with_status(StatusCode::OK, &json!({"status": "ok"}))
    };

    let cluster_id = format!("{:032x}", u128::from_be_bytes(api.process.cluster_id()));
    Ok(([(CLUSTER_ID_HEADER, cluster_id)], response?).into_response())
}
