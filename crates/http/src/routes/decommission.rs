//! The routes with which work queue tools remove a node: decommission, forget, and the list of moves.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::Objection;
use mortarmq_calls::{NodeEdit, SizeRule, queries};
use mortarmq_types::NodeId;
use serde::Serialize;
use utoipa::ToSchema;

use super::change_members::{edit, node_id, objections};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask, json};

/// What a decommission would do.
#[derive(Serialize, ToSchema)]
struct DecommissionCheck {
    member: String,
    would_decommission: bool,
    reasons: Vec<Objection>,
    voter: bool,
    /// Partitions that the node leads.
    owned_partitions: u64,
    /// Always 0.
    inbound_moves: u64,
}

/// A node that is being removed.
#[derive(Serialize, ToSchema)]
struct Forgotten {
    id: String,
    /// Whether it was a voter.
    voter: bool,
}

/// The partitions that are moving between nodes.
#[derive(Serialize, ToSchema)]
struct Moves {
    /// Always empty, because every node has every partition.
    moves: Vec<serde_json::Value>,
}

/// Remove a node
#[utoipa::path(post, path = "/v1/cluster/members/{id}/decommission", operation_id = "decommission", tag = "cluster",
    params(
        ("dry_run" = Option<bool>, Query),
        ("force" = Option<bool>, Query, description = "Allows fewer than three nodes to remain."),
    ),
    responses(
        (status = 204, description = "The removal has begun."),
        (status = 200, description = "The result of a dry run.", body = DecommissionCheck),
    ),
)]
pub(crate) async fn start(node: Context, Segments(id): Segments<String>, parameters: Parameters) -> RouteResult {
    let removed = node_id(&id)?;
    let removal =
        NodeEdit::Resize { add: Vec::new(), remove: vec![removed], sizes: sizes(&parameters)?, are_voters: false };
    if !parameters.flag("dry_run")? {
        return edit(&node, removal).await.map(|_| StatusCode::NO_CONTENT.into_response());
    }
    let reasons = objections(&node, removal).await?;
    let ((voter, owned_partitions), would_decommission) = (role(&node, removed).await?, reasons.is_empty());
    json(&DecommissionCheck { member: id, would_decommission, reasons, voter, owned_partitions, inbound_moves: 0 })
}

/// Cancel the removal of a node
#[utoipa::path(delete, path = "/v1/cluster/members/{id}/decommission", operation_id = "cancel_decommission", tag = "cluster",
    responses((status = 204, description = "The node stays.")),
)]
pub(crate) async fn cancel(node: Context, Segments(id): Segments<String>) -> RouteResult {
    edit(&node, NodeEdit::Keep { node: node_id(&id)? }).await.map(|_| StatusCode::NO_CONTENT.into_response())
}

/// Remove a node that is down
#[utoipa::path(post, path = "/v1/cluster/members/{id}/forget", operation_id = "forget", tag = "cluster",
    params(("force" = Option<bool>, Query, description = "Allows fewer than three nodes to remain.")),
    responses((status = 200, description = "The removal has begun.", body = Forgotten)),
)]
pub(crate) async fn forget(node: Context, Segments(id): Segments<String>, parameters: Parameters) -> RouteResult {
    let forgotten = node_id(&id)?;
    let (voter, _) = role(&node, forgotten).await?;
    edit(&node, NodeEdit::Forget { node: forgotten, sizes: sizes(&parameters)? }).await?;
    json(&Forgotten { id, voter })
}

/// List partition moves
#[utoipa::path(get, path = "/v1/cluster/moves", operation_id = "list_moves", tag = "cluster",
    responses((status = 200, description = "The moves.", body = Moves)),
)]
pub(crate) async fn moves(node: Context) -> RouteResult {
    node.caller.require_admin()?;
    json(&Moves { moves: Vec::new() })
}

fn sizes(parameters: &Parameters) -> Result<SizeRule, Refusal> {
    Ok(if parameters.flag("force")? { SizeRule::Any } else { SizeRule::AtLeastThree })
}

/// Whether a node is a voter, and the number of partitions that it leads.
async fn role(node: &Context, id: NodeId) -> Result<(bool, u64), Refusal> {
    let (_, cluster) = ask(node, queries::Nodes {}).await?;
    let member = cluster.members.iter().find(|member| member.id == id.get());
    Ok(member.map_or((false, 0), |it| (it.is_voter(), if it.leads { cluster.partitions } else { 0 })))
}
