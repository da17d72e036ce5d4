//! `/v1/connections`: the open connections of every node.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{ConnectionPage, ConnectionView};

use crate::intake::Context;
use crate::page::Paging;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// List connections
#[utoipa::path(get, path = "/v1/connections", tag = "monitoring",
    params(
        Paging,
        ("search" = Option<String>, Query, description = "Text in a connection's id, protocol, address, user, client or vhost, or in a consumer's topic or member id."),
    ),
    responses((status = 200, description = "One page of the connections of all nodes.", body = ConnectionPage)),
)]
pub(crate) async fn list_connections(node: Context, parameters: Parameters) -> RouteResult {
    let search = parameters.text("search")?.unwrap_or_default();
    json(&node.queue().list_connections(&node.caller, search, Paging::of(&parameters)?.into()).await?)
}

/// Describe a connection
#[utoipa::path(get, path = "/v1/connections/{id}", tag = "monitoring",
    responses((status = 200, description = "The connection, with its channels and consumers.", body = ConnectionView)),
)]
pub(crate) async fn describe_connection(node: Context, Segments(id): Segments<String>) -> RouteResult {
    json(&node.queue().describe_connection(&node.caller, &id).await?.ok_or_else(|| Refusal::unknown_connection(&id))?)
}

/// Close a connection
#[utoipa::path(delete, path = "/v1/connections/{id}", tag = "monitoring",
    responses((status = 204, description = "The connection is closing.")),
)]
pub(crate) async fn close_connection(node: Context, Segments(id): Segments<String>) -> RouteResult {
    node.queue().close_connection(&node.caller, &id).await?.ok_or_else(|| Refusal::unknown_connection(&id))?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
