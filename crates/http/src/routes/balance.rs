//! `GET /v1/balance[?topic=]`: the balance counters of every consumer group. They add up in every response (P9).

use mortarmq_admin_api::BalanceView;
use mortarmq_calls::{Query, QueryResponse};

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::refusal::Refusal;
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
    let (mark, QueryResponse::Balance(view)) = survey(&node, &parameters, Query::Balance { topic }).await? else {
        return Err(Refusal::other_answer());
    };
    mark.json(&view)
}
