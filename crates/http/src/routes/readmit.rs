//! `POST /v1/cluster/members/{id}/readmit`: readmits a node that lost its data, under the incarnation that it requested.
//! Responds once the node is admitted as a learner; the member list shows when it has been promoted.

use mortarmq_admin_api::{ClusterView, Committed, ReadmitRequest};
use mortarmq_calls::operations;

use super::change_members::node_id;
use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, change, committed, json};

/// Readmit a node that lost its data
#[utoipa::path(post, path = "/v1/cluster/members/{id}/readmit", operation_id = "readmit", tag = "cluster",
    request_body = ReadmitRequest,
    responses((status = 200, description = "The node is a learner.", body = Committed<ClusterView>)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments(id): Segments<String>,
    JsonBody(ReadmitRequest {}): JsonBody<ReadmitRequest>,
) -> RouteResult {
    let (position, view) = change(&node, operations::Readmit { node: node_id(&id)? }).await?;
    json(&committed(position, view))
}
