//! `GET /stats[?topic=]`: counters of topics and groups, from one snapshot.

use mortarmq_admin_api::StatsView;
use mortarmq_calls::queries;

use crate::intake::Context;
use crate::parameters::Parameters;
use crate::response::{Partial, RouteResult, json, survey};

/// Show counters
#[utoipa::path(get, path = "/stats", operation_id = "stats", tag = "monitoring",
    params(
        Partial,
        ("topic" = Option<String>, Query),
    ),
    responses((status = 200, description = "The counters of topics and groups, from one snapshot.", body = StatsView)),
)]
pub(crate) async fn answer(node: Context, parameters: Parameters) -> RouteResult {
    let topic = parameters.text("topic")?;
    let (_, view) = survey(&node, &parameters, queries::Stats { topic }).await?;
    json(&view)
}
