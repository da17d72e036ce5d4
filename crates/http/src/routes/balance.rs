//! `GET /v1/balance[?topic=]`: the balance counters of every consumer group. They add up in every response (P9).

use mortarmq_admin_api::BalanceView;
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::response::{Partial, RouteResult, survey};

/// Show the balance
#[utoipa::path(get, path = "/v1/balance", operation_id = "balance", tag = "monitoring",
    params(
        Partial,
        ("topic" = Option<String>, Query),
    ),
    responses((status = 200, description = "The counters of every group, from one snapshot.", body = BalanceView)),
)]
pub(crate) async fn answer(node: Context, parameters: Parameters) -> RouteResult {
    let topic = parameters.text("topic")?;
    let (mark, view) = survey(&node, &parameters, queries::Balance { topic }).await?;
    mark.json(&view)
}
