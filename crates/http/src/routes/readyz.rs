//! `GET /readyz[?role=leader]`: readiness probe. Reports whether this node serves requests, and anything that is degraded.
//!
//! Any node in contact with a leader serves any client, so a load balancer may use every ready node. To avoid the extra hop to
//! the leader, probe with `role=leader`.

use std::sync::Arc;

use axum::extract::State;
use mortarmq_admin_api::{Ready, Role};
use mortarmq_calls::ErrorCode;

use crate::api::Api;
use crate::parameters::Parameters;
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// Probe readiness
#[utoipa::path(get, path = "/readyz", operation_id = "readyz", tag = "monitoring",
    params(
        ("role" = Option<String>, Query, description = "With `leader`, only the leader is ready."),
    ),
    responses((status = 200, description = "The node serves requests.", body = Ready)),
)]
pub(crate) async fn answer(State(api): State<Arc<Api>>, parameters: Parameters) -> RouteResult {
    let wants_leader = match parameters.text("role")?.as_deref() {
        None => false,
        Some("leader") => true,
        Some(other) => return Err(Refusal::parameter(format!("role={other} is invalid: use role=leader or omit it"))),
    };
    let readiness = api.process.readiness();
    if readiness.stopping {
        return Err(Refusal::stopping());
    }
    if !readiness.ready {
        return Err(Refusal::new(ErrorCode::ReadOnlyDegraded, readiness.why));
    }
    if wants_leader && readiness.role != Role::Leader {
        return Err(Refusal::new(ErrorCode::ReadOnlyDegraded, "this node is ready but is not the leader"));
    }
    json(&Ready { status: "ready".to_owned(), role: readiness.role, degraded: readiness.degraded })
}
