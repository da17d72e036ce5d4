//! `GET /v1/defaults`: the cluster's default settings.

use mortarmq_admin_api::{Committed, DefaultsView};
use mortarmq_calls::{Query, QueryResponse};

use crate::intake::Context;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask_with_position, committed};

/// Show the defaults
#[utoipa::path(get, path = "/v1/defaults", operation_id = "defaults", tag = "cluster",
    responses((status = 200, description = "The settings of new topics and groups, and the limits.", body = Committed<DefaultsView>)),
)]
pub(crate) async fn answer(node: Context) -> RouteResult {
    let (mark, position, QueryResponse::Defaults(view)) = ask_with_position(&node, Query::Defaults).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&committed(position, view))
}
