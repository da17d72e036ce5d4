//! `GET /v1/findings`: what needs an operator now.

use mortarmq_admin_api::FindingsView;
use mortarmq_service::FindingsScope;

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::response::{Partial, RouteResult, marked};

/// List findings
#[utoipa::path(get, path = "/v1/findings", operation_id = "findings", tag = "monitoring",
    params(
        Partial,
        ("tasks" = Option<bool>, Query, description = "Adds the kinds of findings about tasks, and words the others for their users."),
    ),
    responses((status = 200, description = "The findings about the caller's topics and the shards.", body = FindingsView)),
)]
pub(crate) async fn answer(node: Context, parameters: Parameters) -> RouteResult {
    let scope = FindingsScope { is_partial: parameters.flag("partial")?, includes_tasks: parameters.flag("tasks")? };
    let (mark, view) = marked(node.queue().findings(&node.caller, scope).await)?;
    mark.json(&view)
}
