//! `GET /v1/jobs/count`, `T/jobs/count` and `T/dlq/count`: the number of matches of a search, by state and by error.

use mortarmq_admin_api::{JobCount, JobCriteria};
use mortarmq_service::{Among, Searched};

use super::filter::{RangeOptions, StateOption, TaskOptions, page_token, search_of, tasks_of};
use super::{GroupOption, group_of};
use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::response::{RouteResult, json};

/// Count the jobs of all tasks
#[utoipa::path(get, path = "/v1/jobs/count", tag = "jobs",
    params(TaskOptions, StateOption, JobCriteria, ("page_token" = Option<String>, Query)),
    responses((status = 200, description = "One page. Add the pages up.", body = JobCount)),
)]
pub(crate) async fn count_task_jobs(node: Context, parameters: Parameters) -> RouteResult {
    count(&node, Among::Tasks(tasks_of(&parameters)?), &parameters).await
}

/// Count a group's jobs
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs/count", tag = "jobs",
    params(GroupOption, StateOption, JobCriteria, RangeOptions, ("page_token" = Option<String>, Query)),
    responses((status = 200, description = "One page. Add the pages up.", body = JobCount)),
)]
pub(crate) async fn count_jobs(node: Context, Segments(name): Segments<String>, parameters: Parameters) -> RouteResult {
    count(&node, Among::Topic { name, group: group_of(&parameters, None)? }, &parameters).await
}

/// Count unsettled dead letters
#[utoipa::path(get, path = "/v1/topics/{topic}/dlq/count", tag = "messages",
    params(JobCriteria, ("partition" = Option<u16>, Query), ("page_token" = Option<String>, Query)),
    responses((status = 200, description = "One page. Add the pages up.", body = JobCount)),
)]
pub(crate) async fn count_dead_letters(
    node: Context,
    Segments(topic): Segments<String>,
    parameters: Parameters,
) -> RouteResult {
    count(&node, Among::DeadLetters { topic }, &parameters).await
}

async fn count(node: &Context, among: Among, parameters: &Parameters) -> RouteResult {
    let Searched { count, next, .. } = node.queue().count_jobs(&node.caller, &search_of(among, parameters)?).await?;
    json(&JobCount { next_page_token: page_token(next), ..count })
}
