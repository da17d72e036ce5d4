//! `GET /v1/findings`: what needs an operator now.

use mortarmq_admin_api::FindingsView;

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::response::{Partial, RouteResult, marked};

/// List findings
#[utoipa::path(get, path = "/v1/findings", operation_id = "findings", tag = "monitoring",
    params(Partial),
    responses((status = 200, description = "The findings about the caller's topics and the shards.", body = FindingsView)),
)]
pub(crate) async fn answer(node: Context, parameters: Parameters) -> RouteResult {
    let (mark, view) = marked(node.queue().findings(&node.caller, parameters.flag("partial")?).await)?;
    mark.json(&view)
}
