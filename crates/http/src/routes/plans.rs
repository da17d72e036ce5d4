//! The routes under `/v1/cluster/shards` that rebalance the shards or remove one.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{PlanSteps, RebalanceRequest};
use mortarmq_calls::{NewPlan, operations};
use mortarmq_shard::placement::plan::Goal;

use super::shards::shard_id;
use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, json_with_status};

/// Even out the replicas and topics of the shards
#[utoipa::path(post, path = "/v1/cluster/shards/rebalance", operation_id = "rebalance_shards", tag = "cluster",
    request_body = RebalanceRequest,
    responses(
        (status = 200, description = "This is a dry run, or nothing needs to move.", body = PlanSteps),
        (status = 202, description = "The plan is recorded, and ends later.", body = PlanSteps),
    ),
)]
pub(crate) async fn rebalance(node: Context, JsonBody(request): JsonBody<RebalanceRequest>) -> RouteResult {
    start(&node, NewPlan::new(Goal::Balance, request.dry_run)).await
}

/// Move all topics out of a shard, and remove it
#[utoipa::path(delete, path = "/v1/cluster/shards/{id}", operation_id = "remove_shard", tag = "cluster",
    responses((status = 202, description = "The plan is recorded, and ends later.", body = PlanSteps)),
)]
pub(crate) async fn remove(node: Context, Segments(id): Segments<String>) -> RouteResult {
    start(&node, NewPlan::new(Goal::Remove(shard_id(&id)?), false)).await
}

/// Stop the running rebalance or removal
#[utoipa::path(delete, path = "/v1/cluster/shards/plan", operation_id = "stop_plan", tag = "cluster",
    responses((status = 202, description = "No further step begins. A move that has begun continues.")),
)]
pub(crate) async fn stop(node: Context) -> RouteResult {
    let (_, response) = change(&node, operations::StopPlan {}).await?;
    response.map_err(Refusal::objections)?;
    Ok(StatusCode::ACCEPTED.into_response())
}

async fn start(node: &Context, request: NewPlan) -> RouteResult {
    let is_dry_run = request.dry_run;
    let plan = node.queue().plan(&node.caller, request).await?.map_err(Refusal::objections)?;

    let status = if is_dry_run || plan.id.is_none() { StatusCode::OK } else { StatusCode::ACCEPTED };
    json_with_status(status, &plan)
}
