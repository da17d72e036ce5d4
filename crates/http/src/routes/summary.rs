//! `GET /v1/summary[?search=&sort=&offset=&limit=]`: totals over the caller's topics, and one page of them.

use mortarmq_admin_api::{Committed, SummaryView, TopicOrder};
use mortarmq_calls::{TopicSelection, queries};
use mortarmq_service::Window;

use super::tasks::{search_of, window_of};
use crate::intake::Context;
use crate::parameters::Parameters;
use crate::refusal::Refusal;
use crate::response::{Partial, RouteResult, committed, survey};

/// Summarize topics
#[utoipa::path(get, path = "/v1/summary", operation_id = "summary", tag = "monitoring",
    params(
        Partial,
        ("search" = Option<String>, Query, description = "Selects the topics whose name contains this text, in any case."),
        ("sort" = inline(Option<TopicOrder>), Query),
        ("offset" = Option<u32>, Query, description = "The number of topics to skip."),
        ("limit" = Option<u32>, Query, description = "At most 1000; 0 for only the totals."),
    ),
    responses((status = 200, description = "The totals and one page, from one snapshot.", body = Committed<SummaryView>)),
)]
pub(crate) async fn answer(node: Context, parameters: Parameters) -> RouteResult {
    let search = search_of(&parameters)?;
    let order = parameters.text("sort")?.map(|word| word.parse()).transpose();
    let order = order.map_err(|_| Refusal::parameter("sort must be name, depth, dead_letters or bytes"))?;
    let Window { offset, limit, .. } = window_of(&parameters)?;
    let selection = TopicSelection { visible: None, search, order: order.unwrap_or_default(), offset, limit };
    let (mark, view) = survey(&node, &parameters, queries::Summary { selection }).await?;
    mark.json(&committed(mark.position, view))
}
