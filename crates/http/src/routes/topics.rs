//! `GET /v1/topics[?limit=&page_token=]`: lists topics, sorted by name and paginated.

use mortarmq_admin_api::{TopicPage, TopicSummary};
use mortarmq_calls::queries;
use mortarmq_service::Page;

use crate::intake::Context;
use crate::page::Paging;
use crate::parameters::Parameters;
use crate::response::{Partial, RouteResult, survey};

/// List topics
#[utoipa::path(get, path = "/v1/topics", operation_id = "list_topics", tag = "topics",
    params(Paging, Partial),
    responses((status = 200, description = "One page, ordered by name.", body = TopicPage)),
)]
pub(crate) async fn answer(node: Context, parameters: Parameters) -> RouteResult {
    let Page { token, size } = Paging::of(&parameters)?.into();
    let (mark, view) = survey(&node, &parameters, queries::Topics {}).await?;
    let page = page(view.topics, &token, size, |name| node.caller.rights.may_see(name));
    mark.json(&TopicPage { missing_shards: view.missing_shards, ..page })
}

fn page(mut topics: Vec<TopicSummary>, after: &str, limit: usize, may_see: impl Fn(&str) -> bool) -> TopicPage {
    // The token of the next page is a name, so it must be one that the caller may see.
    topics.retain(|topic| topic.name.as_str() > after && may_see(&topic.name));
    topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let has_more = topics.len() > limit;
    topics.truncate(limit);
    let next_page_token = topics.last().filter(|_| has_more).map_or_else(String::new, |last| last.name.clone());
    TopicPage { topics, next_page_token, missing_shards: Vec::new() }
}
