//! `/v1/users`: the six routes that manage users. The service holds all of their rules.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{GrantsRequest, PasswordRequest, UserRequest, UserView};

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, json, json_with_status};

/// List users
#[utoipa::path(get, path = "/v1/users", tag = "users",
    responses((status = 200, description = "The users, ordered by name.", body = Vec<UserView>)),
)]
pub(crate) async fn list_users(node: Context) -> RouteResult {
    json(&node.queue().users(&node.caller).await?)
}

/// Create a user
#[utoipa::path(post, path = "/v1/users", tag = "users", request_body = UserRequest,
    responses((status = 201, description = "The new user.", body = UserView)),
)]
pub(crate) async fn create_user(node: Context, JsonBody(user): JsonBody<UserRequest>) -> RouteResult {
    json_with_status(StatusCode::CREATED, &node.queue().create_user(&node.caller, user).await?)
}

/// Describe a user
#[utoipa::path(get, path = "/v1/users/{username}", tag = "users",
    responses((status = 200, description = "The user.", body = UserView)),
)]
pub(crate) async fn describe_user(node: Context, Segments(name): Segments<String>) -> RouteResult {
    json(&node.queue().user(&node.caller, &name).await?)
}

/// Delete a user
#[utoipa::path(delete, path = "/v1/users/{username}", tag = "users",
    responses((status = 204, description = "No node accepts the user after one second.")),
)]
pub(crate) async fn delete_user(node: Context, Segments(name): Segments<String>) -> RouteResult {
    node.queue().delete_user(&node.caller, name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Replace a user's grants
#[utoipa::path(put, path = "/v1/users/{username}/grants", tag = "users", request_body = GrantsRequest,
    responses((status = 200, description = "The user after the change.", body = UserView)),
)]
pub(crate) async fn set_grants(
    node: Context,
    Segments(name): Segments<String>,
    JsonBody(request): JsonBody<GrantsRequest>,
) -> RouteResult {
    json(&node.queue().set_grants(&node.caller, name, request).await?)
}

/// Change a user's password
#[utoipa::path(put, path = "/v1/users/{username}/password", tag = "users", request_body = PasswordRequest,
    responses((status = 204, description = "No node accepts the old password after one second.")),
)]
pub(crate) async fn set_password(
    node: Context,
    Segments(name): Segments<String>,
    JsonBody(request): JsonBody<PasswordRequest>,
) -> RouteResult {
    node.queue().set_password(&node.caller, name, request).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
