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
    topics.retain(|topic| topic.name.as_str() > after);
    topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let has_more = topics.len() > limit;
    topics.truncate(limit);
    let next_page_token = topics.last().filter(|_| has_more).map_or_else(String::new, |last| last.name.clone());
    // Filter after truncating, so that a client with few grants cannot make the node check every topic for one page.
    topics.retain(|topic| may_see(&topic.name));
    TopicPage { topics, next_page_token, missing_shards: Vec::new() }
}
