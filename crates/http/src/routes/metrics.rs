//! `GET /metrics`: counters for Prometheus.

use axum::http::StatusCode;
use axum::response::Response;

use crate::intake::Context;
use crate::response::text;

/// Export metrics
#[utoipa::path(get, path = "/metrics", operation_id = "metrics", tag = "monitoring",
    responses((status = 200, description = "The Prometheus text format.", body = String, content_type = "text/plain")),
)]
pub(crate) async fn answer(node: Context) -> Response {
    text(
        StatusCode::OK,
        "text/plain; version=0.0.4; charset=utf-8",
        node.api.process.metrics(node.caller.clone()).await,
    )
}
