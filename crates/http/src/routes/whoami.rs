//! `GET /v1/whoami`: the caller's name and grants.

use mortarmq_admin_api::Identity;

use crate::intake::Context;
use crate::response::{RouteResult, json};

/// Describe the caller
#[utoipa::path(get, path = "/v1/whoami", operation_id = "whoami", tag = "users",
    responses((status = 200, description = "The caller's name and grants.", body = Identity)),
)]
pub(crate) async fn answer(node: Context) -> RouteResult {
    let rights = &node.caller.rights;
    json(&Identity {
        name: rights.name().map(str::to_owned),
        admin: rights.is_admin(),
        grants: rights.grants().to_vec(),
    })
}
