//! `GET /v1/cluster/members[?detail=]`: lists the cluster's nodes and their status.

use axum::Extension;
use axum::http::HeaderMap;
use axum::http::header::HOST;
use mortarmq_admin_api::{ListedNode, NodeList, NodeView};
use mortarmq_calls::queries;

use crate::api::Listener;
use crate::intake::Context;
use crate::parameters::Parameters;
use crate::response::{RouteResult, ask};

/// List nodes
#[utoipa::path(get, path = "/v1/cluster/members", operation_id = "list_members", tag = "cluster",
    params(
        ("detail" = Option<bool>, Query),
    ),
    responses((status = 200, description = "The cluster's nodes.", body = NodeList)),
)]
pub(crate) async fn answer(
    node: Context,
    Extension(listener): Extension<Listener>,
    headers: HeaderMap,
    parameters: Parameters,
) -> RouteResult {
    let detail = parameters.flag("detail")?;
    let (mark, cluster) = ask(&node, queries::Nodes {}).await?;
    let (broker, addresses) = (node.api.process.broker(), node.api.process.addresses());
    let here = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let member = |view: NodeView| {
        let peer = broker.peers.iter().find(|peer| peer.id == view.id).and_then(|peer| peer.link.as_ref());
        let addr = match listener {
            Listener::Admin => peer.map_or(here, |link| &link.address).to_owned(),
            Listener::Http => {
                let listed =
                    addresses.iter().find(|(id, _)| id.get() == view.id).and_then(|(_, it)| it.http.as_deref());
                listed.unwrap_or(if view.id == broker.node_id { here } else { "" }).to_owned()
            }
        };
        ListedNode {
            id: view.id,
            addr,
            status: if view.reached { "alive" } else { "dead" }.to_owned(),
            draining: cluster.changes.iter().any(|change| change.id == view.id && change.leaving),
            owned_partitions: if view.leads { cluster.partitions } else { 0 },
            outbound_moves: 0,
            voter: view.is_voter(),
            leader: view.leads,
            heartbeat_age_seconds: view.silent_ms.unwrap_or_default() / 1000,
            incarnation: view.incarnation,
            role: view.role,
            state: view.state,
            lag_entries: view.lag_entries,
            lag_bytes: view.lag_bytes,
            status_error: detail.then(|| "node_status is not implemented in this version".to_owned()),
        }
    };
    let members = cluster.members.into_iter().map(member).collect();
    let list = NodeList { members, asking: cluster.asking, changes: cluster.changes };
    if listener == Listener::Admin {
        return mark.json(&list);
    }
    // Work queue clients read an id as text, and the command line as a number.
    let mut list = serde_json::json!(list);
    for member in list["members"].as_array_mut().into_iter().flatten() {
        member["id"] = member["id"].to_string().into();
    }
    mark.json(&list)
}
