//! `POST /v1/cluster/leader/transfer`: transfers leadership to another node. Responds once that node is the leader.

use axum::extract::State;
use mortarmq_admin_api::TransferRequest;
use mortarmq_node::{AdminOperation, QueryResponse};
use mortarmq_types::NodeId;

use crate::handle::NodeHandle;
use crate::intake::JsonBody;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, committed, json};

pub(crate) async fn answer<H: NodeHandle>(
    State(node): State<H>,
    JsonBody(request): JsonBody<TransferRequest>,
) -> RouteResult {
    let act = AdminOperation::Transfer { to: NodeId::new(request.to) };
    let (position, QueryResponse::Leader(view)) = change(&node, act).await? else {
        return Err(Refusal::other_answer());
    };
    json(&committed(position, view))
}
