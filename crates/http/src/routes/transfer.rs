//! `POST /v1/cluster/leader/transfer`: transfers leadership to another node. Responds once that node is the leader.

use mortarmq_admin_api::{Committed, LeaderView, TransferRequest};
use mortarmq_calls::operations;
use mortarmq_types::NodeId;

use crate::body::JsonBody;
use crate::intake::Context;
use crate::response::{RouteResult, change, committed, json};

/// Transfer leadership
#[utoipa::path(post, path = "/v1/cluster/leader/transfer", operation_id = "transfer_leadership", tag = "cluster",
    request_body = TransferRequest,
    responses((status = 200, description = "That node is the leader.", body = Committed<LeaderView>)),
)]
pub(crate) async fn answer(node: Context, JsonBody(request): JsonBody<TransferRequest>) -> RouteResult {
    let to = NodeId::new(request.to);
    let (position, view) = match request.shard {
        None | Some(0) => change(&node, operations::Transfer { to }).await?,
        Some(shard) => change(&node, operations::TransferShard { shard: shard.into(), to }).await?,
    };
    json(&committed(position, view))
}
