//! `/v1/exchanges`: the routes that manage exchanges and their bindings.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{Binding, BindingPage, ExchangePage, ExchangeRequest, ExchangeView, IncomingBindingPage};

use super::queue::with_position;
use crate::body::JsonBody;
use crate::intake::Context;
use crate::page::Paging;
use crate::parameters::{Parameters, Segments};
use crate::response::{RouteResult, json, json_with_status};

/// Create an exchange
///
/// The request is safe to repeat: an identical exchange stays as it is.
#[utoipa::path(post, path = "/v1/exchanges", tag = "exchanges", request_body = ExchangeRequest,
    responses(
        (status = 201, description = "The new exchange.", body = ExchangeView),
        (status = 200, description = "The exchange existed.", body = ExchangeView),
    ),
)]
pub(crate) async fn create_exchange(node: Context, JsonBody(request): JsonBody<ExchangeRequest>) -> RouteResult {
    let (position, created) = node.queue().create_exchange(&node.caller, request, BTreeMap::new()).await?;
    let status = if created.existed { StatusCode::OK } else { StatusCode::CREATED };
    Ok(with_position(json_with_status(status, &created.view)?, position))
}

/// List exchanges
#[utoipa::path(get, path = "/v1/exchanges", tag = "exchanges", params(Paging),
    responses((status = 200, description = "One page, ordered by name.", body = ExchangePage)),
)]
pub(crate) async fn list_exchanges(node: Context, parameters: Parameters) -> RouteResult {
    let (position, page) = node.queue().list_exchanges(&node.caller, Paging::of(&parameters)?.into()).await?;
    Ok(with_position(json(&page)?, position))
}

/// Describe an exchange
#[utoipa::path(get, path = "/v1/exchanges/{name}", tag = "exchanges",
    responses((status = 200, description = "The exchange and its counters.", body = ExchangeView)),
)]
pub(crate) async fn describe_exchange(node: Context, Segments(name): Segments<String>) -> RouteResult {
    let (position, view) = node.queue().describe_exchange(&node.caller, &name).await?;
    Ok(with_position(json(&view)?, position))
}

/// Delete an exchange
#[utoipa::path(delete, path = "/v1/exchanges/{name}", tag = "exchanges",
    params(("if_unused" = Option<bool>, Query, description = "Refuses if a binding leads from it.")),
    responses((status = 204, description = "It is deleted, with the bindings that lead from or to it.")),
)]
pub(crate) async fn delete_exchange(
    node: Context,
    Segments(name): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    let (position, ()) = node.queue().delete_exchange(&node.caller, &name, parameters.flag("if_unused")?).await?;
    Ok(with_position(StatusCode::NO_CONTENT.into_response(), position))
}

/// Add a binding
#[utoipa::path(post, path = "/v1/exchanges/{name}/bind", tag = "exchanges", request_body = Binding,
    responses((status = 204, description = "The binding exists, and applies to every later publish.")),
)]
pub(crate) async fn bind(
    node: Context,
    Segments(name): Segments<String>,
    JsonBody(binding): JsonBody<Binding>,
) -> RouteResult {
    let (position, ()) = node.queue().bind(&node.caller, &name, binding, None).await?;
    Ok(with_position(StatusCode::NO_CONTENT.into_response(), position))
}

/// Remove a binding
#[utoipa::path(post, path = "/v1/exchanges/{name}/unbind", tag = "exchanges", request_body = Binding,
    responses((status = 204, description = "The binding is removed, or did not exist.")),
)]
pub(crate) async fn unbind(
    node: Context,
    Segments(name): Segments<String>,
    JsonBody(binding): JsonBody<Binding>,
) -> RouteResult {
    let (position, ()) = node.queue().unbind(&node.caller, &name, binding, None).await?;
    Ok(with_position(StatusCode::NO_CONTENT.into_response(), position))
}

/// List an exchange's bindings
#[utoipa::path(get, path = "/v1/exchanges/{name}/bindings", tag = "exchanges", params(Paging),
    responses((status = 200, description = "One page of the bindings that lead from it.", body = BindingPage)),
)]
pub(crate) async fn list_bindings(
    node: Context,
    Segments(name): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    let (position, page) = node.queue().list_bindings(&node.caller, &name, Paging::of(&parameters)?.into()).await?;
    Ok(with_position(json(&page)?, position))
}

/// List the bindings that lead to a topic
#[utoipa::path(get, path = "/v1/topics/{topic}/bindings", tag = "exchanges", params(Paging),
    responses((status = 200, description = "One page of those from the caller's exchanges.", body = IncomingBindingPage)),
)]
pub(crate) async fn list_incoming_bindings(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    json(&node.queue().list_incoming_bindings(&node.caller, &topic, Paging::of(&parameters)?.into()).await?)
}
