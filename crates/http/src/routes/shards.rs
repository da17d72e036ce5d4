//! `/v1/cluster/shards`: list the shards, add or recover some, and move their replicas and topics.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{
    AddShardsRequest, Committed, MoveReplicaRequest, MoveTopicRequest, RecoverShardRequest, ShardView, ShardsView,
    TopicMoveView,
};
use mortarmq_calls::{NewShards, Operation, OrObjections, operations, queries};
use mortarmq_shard::family::Key;
use mortarmq_shard::names::source_name;
use mortarmq_shard::placement::{MoveTarget, NewMove};
use mortarmq_types::{MoveId, NodeId, ShardId};

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask, change, committed, json_with_status};

/// List shards
#[utoipa::path(get, path = "/v1/cluster/shards", operation_id = "list_shards", tag = "cluster",
    responses((status = 200, description = "The cluster's shards.", body = ShardsView)),
)]
pub(crate) async fn list(node: Context) -> RouteResult {
    let (mark, view) = ask(&node, queries::Shards {}).await?;
    mark.json(&view)
}

/// Add shards
#[utoipa::path(post, path = "/v1/cluster/shards", operation_id = "add_shards", tag = "cluster",
    request_body = AddShardsRequest,
    responses((status = 202, description = "The shards are recorded, and open later.", body = Committed<ShardsView>)),
)]
pub(crate) async fn add(node: Context, JsonBody(request): JsonBody<AddShardsRequest>) -> RouteResult {
    let nodes = request.nodes.into_iter().map(NodeId::new).collect();
    let shards = NewShards { count: request.count.unwrap_or(1), nodes };
    let (position, response) = change(&node, operations::AddShards { shards }).await?;
    json_with_status(StatusCode::ACCEPTED, &committed(position, response.map_err(Refusal::objections)?))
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
    let shard = shard_id(&id)?;
    let shards = node.queue().shards_for_checks(&node.caller).await;
    change_replicas(&node, operations::MoveReplica { shard, from: NodeId::new(from), to: NodeId::new(to), shards })
        .await
}

/// Abandon the replicas of a shard that has lost its majority for good
#[utoipa::path(post, path = "/v1/cluster/shards/{id}/recover", operation_id = "recover_shard", tag = "cluster",
    request_body = RecoverShardRequest,
    responses((status = 202, description = "The shard waits to be restored on that node.")),
)]
pub(crate) async fn recover(
    node: Context,
    Segments(id): Segments<String>,
    JsonBody(request): JsonBody<RecoverShardRequest>,
) -> RouteResult {
    change_replicas(&node, operations::RecoverShard { shard: shard_id(&id)?, node: NodeId::new(request.node) }).await
}

async fn change_replicas(node: &Context, operation: impl Operation<Response = OrObjections<()>>) -> RouteResult {
    let (_, response) = change(node, operation).await?;
    response.map_err(Refusal::objections)?;
    Ok(StatusCode::ACCEPTED.into_response())
}

/// Move a topic and its family to another shard
#[utoipa::path(post, path = "/v1/cluster/shards/moves", operation_id = "move_topic", tag = "cluster",
    request_body = MoveTopicRequest,
    responses((status = 202, description = "The move is recorded, and ends later.", body = Committed<TopicMoveView>)),
)]
pub(crate) async fn move_topic(node: Context, JsonBody(request): JsonBody<MoveTopicRequest>) -> RouteResult {
    node.caller.require_admin()?;
    let to = match (request.shard, request.beside) {
        (Some(shard), None) => MoveTarget::Shard(working_shard(&node, shard).await?),
        (None, Some(other)) => MoveTarget::Beside(topic_key(&node, other).await?),
        _ => return Err(Refusal::parameter("set exactly one of shard and beside".to_owned())),
    };

    if request.untie {
        node.queue().check_untie(&node.caller, &request.topic).await?;
    }

    let key = topic_key(&node, request.topic).await?;
    change_move(&node, operations::MoveTopic { request: NewMove { key, to, unties: request.untie } }).await
}

/// Abort the move of a topic
#[utoipa::path(delete, path = "/v1/cluster/shards/moves/{id}", operation_id = "cancel_move", tag = "cluster",
    responses((status = 202, description = "The topic stays in its shard.", body = Committed<TopicMoveView>)),
)]
pub(crate) async fn cancel_move(node: Context, Segments(id): Segments<String>) -> RouteResult {
    let id = id.parse().map(MoveId::new).map_err(|_| Refusal::parameter(format!("{id} is not a valid move id")))?;
    change_move(&node, operations::CancelMove { id }).await
}

pub(super) fn shard_id(text: &str) -> Result<ShardId, Refusal> {
    text.parse().map(ShardId::new).map_err(|_| Refusal::parameter(format!("{text} is not a valid shard id")))
}

/// A move to a shard without a majority would only wait, and then abort.
async fn working_shard(node: &Context, id: u32) -> Result<ShardId, Refusal> {
    let shards = node.queue().shards_for_checks(&node.caller).await;
    let checked = shards.iter().filter(|shard| shard.id == id).try_for_each(ShardView::check_majority);
    checked.map_err(|objection| Refusal::objections(vec![objection]))?;
    Ok(ShardId::new(id))
}

/// The table ignores case, and would not say which of two names it lacks. The lookup also needs the topic's shard to work.
async fn topic_key(node: &Context, name: String) -> Result<Key, Refusal> {
    if let Some(source) = source_name(&name) {
        return Err(Refusal::parameter(format!("dead letters move with their topic: name {source:?} instead")));
    }
    node.queue().current_listing(&name).await?;
    Ok(Key::Name(name))
}

async fn change_move(node: &Context, operation: impl Operation<Response = OrObjections<TopicMoveView>>) -> RouteResult {
    let (position, response) = change(node, operation).await?;
    json_with_status(StatusCode::ACCEPTED, &committed(position, response.map_err(Refusal::objections)?))
}
