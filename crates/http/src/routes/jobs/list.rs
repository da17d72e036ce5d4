//! `GET /v1/topics/{topic}/jobs?state=`: the delayed, retrying, running or dead jobs of a group.

use mortarmq_admin_api::JobPage;
use mortarmq_calls::{JobAddress, JobFilter};
use mortarmq_service::{JobList, Page};
use mortarmq_types::{Partition, Seq};

use super::{GroupOption, group_of};
use crate::intake::Context;
use crate::page::Paging;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// List jobs by state
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs", tag = "jobs",
    params(("state" = String, Query, pattern = "^(delayed|retrying|running|dead)$"), GroupOption, Paging),
    responses((status = 200, description = "One page, of up to 100 by default.", body = JobPage)),
)]
pub(crate) async fn list_jobs(node: Context, Segments(topic): Segments<String>, parameters: Parameters) -> RouteResult {
    let filter = match parameters.text("state")?.as_deref() {
        Some("delayed") => JobFilter::Delayed,
        Some("retrying") => JobFilter::Retrying,
        Some("running") => JobFilter::Running,
        Some("dead") => JobFilter::Dead,
        Some(_) | None => return Err(Refusal::parameter("state must be delayed, retrying, running or dead")),
    };

    let Page { token, size } = Paging::of(&parameters)?.into();
    let (partition, seq) = parse_token(&token)
        .ok_or_else(|| Refusal::parameter("page_token must be the next_page_token of an earlier response"))?;
    let first = JobAddress { topic, group: group_of(&parameters, None)?, partition, seq, incarnation: None };

    let JobList { jobs, next } = node.queue().list_jobs(&node.caller, first, filter, size).await?;
    json(&JobPage {
        jobs,
        next_page_token: next.map(|(partition, seq)| format!("{partition}-{seq}")).unwrap_or_default(),
    })
}

fn parse_token(token: &str) -> Option<(Partition, Seq)> {
    if token.is_empty() {
        return Some((Partition::ZERO, Seq::FIRST));
    }

    let (partition, seq) = token.split_once('-')?;
    Some((Partition::new(partition.parse().ok()?), Seq::new(seq.parse().ok()?)))
}
