//! `POST /v1/cluster/members` and `PATCH /v1/cluster/members/{id}`: add, remove and move nodes. Both respond once the goal is in
//! the log; the member list shows the progress.

use mortarmq_admin_api::{AddressRequest, ClusterView, Committed, MembersRequest, NewNode, Objection};
use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{NodeChange, NodeEdit, SizeRule, operations};
use mortarmq_shard::NodeAddresses;
use mortarmq_types::NodeId;

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, committed, json};

/// Add and remove nodes
///
/// Repeating a request changes nothing.
#[utoipa::path(post, path = "/v1/cluster/members", operation_id = "change_members", tag = "cluster",
    request_body = MembersRequest,
    responses((status = 200, description = "The change has begun.", body = Committed<ClusterView>)),
)]
pub(crate) async fn resize(node: Context, JsonBody(request): JsonBody<MembersRequest>) -> RouteResult {
    node.caller.require_admin()?;
    if !(1..=NODES_MAX).contains(&(request.add.len() + request.remove.len())) {
        return Err(Refusal::parameter(format!("add and remove must name from 1 to {NODES_MAX} nodes in total")));
    }
    if request.no_replica && request.voter {
        return Err(Refusal::parameter("a voter has a replica; set either voter or no_replica"));
    }
    if request.no_replica && !request.remove.is_empty() {
        return Err(Refusal::parameter(
            "a node without a replica replaces none; remove nodes in a request of their own",
        ));
    }

    let known = node.api.process.addresses();
    let needs_config = |new: &NewNode| known.is_empty() || new.peer.is_none() || new.client.is_none();
    if request.add.iter().any(needs_config)
        && let Some(reason) = node.api.process.reload_error()
    {
        let message = format!("this node failed to reload its configuration on SIGHUP: {reason}");
        return Err(Refusal::objections(vec![Objection { code: "reload_failed".to_owned(), message }]));
    }

    let add = request.add.into_iter().map(|new| with_addresses(new, &known)).collect::<Result<_, _>>()?;
    if request.no_replica {
        return json(&edit(&node, NodeEdit::Invite(add)).await?);
    }

    let remove = request.remove.into_iter().map(NodeId::new).collect();
    let sizes = if request.force { SizeRule::Any } else { SizeRule::Odd };
    json(&edit(&node, NodeEdit::Resize { add, remove, sizes, are_voters: request.voter }).await?)
}

/// Change a node's addresses
#[utoipa::path(patch, path = "/v1/cluster/members/{id}", operation_id = "change_address", tag = "cluster",
    request_body = AddressRequest,
    responses((status = 200, description = "The addresses are changed.", body = Committed<ClusterView>)),
)]
pub(crate) async fn readdress(
    node: Context,
    Segments(id): Segments<String>,
    JsonBody(addresses): JsonBody<AddressRequest>,
) -> RouteResult {
    json(&edit(&node, NodeEdit::Address { node: node_id(&id)?, addresses }).await?)
}

/// Parses the id in a path.
pub(super) fn node_id(text: &str) -> Result<NodeId, Refusal> {
    text.parse().map(NodeId::new).map_err(|_| Refusal::parameter(format!("{text} is not a valid node id")))
}

/// Changes the node table.
pub(super) async fn edit(node: &Context, edit: NodeEdit) -> Result<Committed<ClusterView>, Refusal> {
    let (position, response) = change(node, operation(node, edit, false).await).await?;
    Ok(committed(position, response.map_err(Refusal::objections)?))
}

/// The reasons for which [`edit`] would fail.
pub(super) async fn objections(node: &Context, edit: NodeEdit) -> Result<Vec<Objection>, Refusal> {
    let (_, response) = change(node, operation(node, edit, true).await).await?;
    response.err().ok_or_else(|| unexpected_response().into())
}

async fn operation(node: &Context, edit: NodeEdit, dry_run: bool) -> operations::Nodes {
    let moves_replicas = match &edit {
        NodeEdit::Resize { remove, .. } => !remove.is_empty(),
        NodeEdit::Forget { .. } | NodeEdit::Keep { .. } => true,
        NodeEdit::Invite(_) | NodeEdit::Address { .. } => false,
    };
    let shards = if moves_replicas { node.queue().shards_for_checks(&node.caller).await } else { Vec::new() };
    operations::Nodes { change: NodeChange { edit, configured: node.api.process.addresses(), dry_run, shards } }
}

/// Fills in the addresses that a request omits.
fn with_addresses(new: NewNode, known: &[(NodeId, NodeAddresses)]) -> Result<(NodeId, NodeAddresses), Refusal> {
    let id = NodeId::new(new.id);
    let known = known.iter().find(|(node, _)| *node == id).map(|(_, addresses)| addresses);
    let missing =
        |name| Refusal::parameter(format!("node {id} is not in this node's peers, so give its {name} address"));
    let peer = new.peer.or_else(|| Some(known?.peer.clone())).ok_or_else(|| missing("peer"))?;
    let client = new.client.or_else(|| Some(known?.client.clone())).ok_or_else(|| missing("client"))?;
    Ok((id, NodeAddresses { peer, client, http: new.http.or_else(|| known?.http.clone()) }))
}

/// Enough to replace every node of the largest cluster.
const NODES_MAX: usize = 2 * mortarmq_calls::PEERS_MAX;
