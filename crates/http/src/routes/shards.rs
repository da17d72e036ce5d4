//! `/v1/cluster/shards`: list the shards, add some, and move their replicas.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use mortarmq_admin_api::{AddShardsRequest, Committed, MoveReplicaRequest, Objection, ShardsView};
use mortarmq_node::{AdminOperation, NewShards, Query, QueryResponse};
use mortarmq_types::{NodeId, ShardId};

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask, change, committed, json};

/// List shards
#[utoipa::path(get, path = "/v1/cluster/shards", operation_id = "list_shards", tag = "cluster",
    responses((status = 200, description = "The cluster's shards.", body = ShardsView)),
)]
pub(crate) async fn list(node: Context) -> RouteResult {
    let (mark, QueryResponse::Shards(view)) = ask(&node, Query::Shards).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&view)
}

/// Add shards (experimental)
#[utoipa::path(post, path = "/v1/cluster/shards", operation_id = "add_shards", tag = "cluster",
    request_body = AddShardsRequest,
    responses((status = 202, description = "The shards are recorded, and open later.", body = Committed<ShardsView>)),
)]
pub(crate) async fn add(node: Context, JsonBody(request): JsonBody<AddShardsRequest>) -> RouteResult {
    node.caller.require_admin()?;
    if !request.experimental {
        let message = "a cluster with several shards cannot move topics, remove shards or take backups yet; to add one \
                       anyway, set experimental";
        return Err(Refusal::objections(vec![Objection {
            code: "experimental".to_owned(),
            message: message.to_owned(),
        }]));
    }

    let nodes = request.nodes.into_iter().map(NodeId::new).collect();
    let shards = NewShards { count: request.count.unwrap_or(1), nodes };
    let mut response = match change(&node, AdminOperation::AddShards(shards)).await? {
        (position, QueryResponse::Shards(view)) => json(&committed(position, view))?,
        (_, QueryResponse::Objections(reasons)) => return Err(Refusal::objections(reasons)),
        _ => return Err(Refusal::other_answer()),
    };

    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// Move a replica of a shard to another node
#[utoipa::path(post, path = "/v1/cluster/shards/{id}/move", operation_id = "move_replica", tag = "cluster",
    request_body = MoveReplicaRequest,
    responses((status = 202, description = "The move is recorded, and ends later.")),
)]
pub(crate) async fn move_replica(
    node: Context,
    Segments(id): Segments<String>,
    JsonBody(MoveReplicaRequest { from, to }): JsonBody<MoveReplicaRequest>,
) -> RouteResult {
    let shard =
        id.parse().map(ShardId::new).map_err(|_| Refusal::parameter(format!("{id} is not a valid shard id")))?;

    match change(&node, AdminOperation::MoveReplica { shard, from: NodeId::new(from), to: NodeId::new(to) }).await? {
        (_, QueryResponse::Done) => Ok(StatusCode::ACCEPTED.into_response()),
        (_, QueryResponse::Objections(reasons)) => Err(Refusal::objections(reasons)),
        _ => Err(Refusal::other_answer()),
    }
}
