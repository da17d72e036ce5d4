//! `GET /v1/topics/{topic}/jobs` and `GET /v1/jobs`: a list of the jobs in one state, or a search, in one group or in all tasks.

use mortarmq_admin_api::{JobCriteria, JobState, JobView, Skipped};
use mortarmq_calls::{JobAddress, JobFilter};
use mortarmq_service::{Among, JobCursor, JobList, JobSelection, Page, Searched, TaskJobSelection, TaskJobs};
use mortarmq_types::{Partition, Seq};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::filter::{
    RangeOptions, StateOption, TaskOptions, invalid_token, needs_search, page_token, search_of, states_of, tasks_of,
};
use super::{GroupOption, group_of};
use crate::intake::Context;
use crate::page::Paging;
use crate::parameters::{Parameters, Segments};
use crate::payload::{Encoding, Message, Preview};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// One page of jobs.
#[derive(Serialize, ToSchema)]
struct JobPage<'a> {
    /// The jobs. A page before the last can be short or empty.
    jobs: Vec<ListedJob<'a>>,
    /// The `page_token` of the next page; empty after the last.
    next_page_token: String,
    /// The number of messages that a search has read for this page.
    #[serde(skip_serializing_if = "Option::is_none")]
    searched: Option<u64>,
    /// The reasons why a search may lack a match.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<Vec<Skipped>>,
}

/// The order of the jobs.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct OrderOption {
    /// `newest` searches, newest first, where the jobs would otherwise be listed by position.
    #[param(pattern = "^newest$")]
    order: Option<String>,
}

/// One job of a list.
#[derive(Serialize, ToSchema)]
struct ListedJob<'a> {
    #[serde(flatten)]
    view: &'a JobView,
    /// The job's message, as in a peek. It needs `include_messages` and the `consume` grant, and is absent if it is unreadable.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<Message<'a>>,
}

/// List or search a group's jobs
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs", tag = "jobs",
    params(
        StateOption,
        JobCriteria,
        RangeOptions,
        OrderOption,
        ("include_messages" = Option<bool>, Query, description = "Adds each job's `message`. By default, only pending jobs and those of a search have it."),
        GroupOption,
        Paging,
        Encoding,
        Preview,
    ),
    responses((status = 200, description = "One page, of up to 100 by default.", body = JobPage)),
)]
pub(crate) async fn list_jobs(node: Context, Segments(topic): Segments<String>, parameters: Parameters) -> RouteResult {
    let group = group_of(&parameters, None)?;
    let has_range = parameters.count("partition") + parameters.count("to_sequence") > 0;
    let (Some(&[filter]), false) = (filters_of(&parameters)?.as_deref(), has_range) else {
        return search(&node, Among::Topic { name: topic, group }, &parameters).await;
    };

    let Page { token, size } = Paging::of(&parameters)?.into();
    let (partition, seq) = parse_token(&token).ok_or_else(invalid_token)?;
    let first = JobAddress { topic, group, partition, seq, incarnation: None };

    let encoding = Encoding::of(&parameters)?;
    let preview = Preview::of(&parameters)?;
    // Only pending jobs have their messages by default, because messages make a page larger and let it hold fewer jobs.
    let includes_messages = includes_messages(&parameters, filter == JobFilter::Pending)?;
    let selection = JobSelection { filter, limit: size, includes_messages };
    let JobList { jobs, next } = node.queue().list_jobs(&node.caller, first, selection).await?;

    let next_page_token = next.map(|(partition, seq)| format!("{partition}-{seq}")).unwrap_or_default();
    json(&JobPage { jobs: listed(&node, &jobs, encoding, preview), next_page_token, searched: None, skipped: None })
}

/// List or search the jobs of all tasks
///
/// Without a filter, it lists the unfinished and dead jobs, by state and then by task. A search goes task by task, each newest first.
#[utoipa::path(get, path = "/v1/jobs", tag = "jobs",
    params(
        TaskOptions,
        StateOption,
        JobCriteria,
        OrderOption,
        ("include_messages" = Option<bool>, Query, description = "Adds each job's `message`, which holds its arguments. It is true by default."),
        Paging,
        Encoding,
        Preview,
    ),
    responses((status = 200, description = "One page, of up to 100 by default.", body = JobPage)),
)]
pub(crate) async fn list_task_jobs(node: Context, parameters: Parameters) -> RouteResult {
    let tasks = tasks_of(&parameters)?;
    let Some(filters) = filters_of(&parameters)? else { return search(&node, Among::Tasks(tasks), &parameters).await };

    let Page { token, size } = Paging::of(&parameters)?.into();
    let from = (!token.is_empty()).then(|| parse_cursor(&token).ok_or_else(invalid_token)).transpose()?;
    let includes_messages = includes_messages(&parameters, true)?;
    let encoding = Encoding::of(&parameters)?;
    let preview = Preview::of(&parameters)?;

    let selection = TaskJobSelection { tasks, filters, from, limit: size, includes_messages };
    let TaskJobs { jobs, next } = node.queue().list_task_jobs(&node.caller, selection).await?;

    let token = next.map(|JobCursor { state, task, partition, seq }| format!("{state}.{partition}-{seq}.{task}"));
    let jobs = listed(&node, &jobs, encoding, preview);
    json(&JobPage { jobs, next_page_token: token.unwrap_or_default(), searched: None, skipped: None })
}

async fn search(node: &Context, among: Among, parameters: &Parameters) -> RouteResult {
    let search = search_of(among, parameters)?;
    let Page { size, .. } = Paging::of(parameters)?.into();
    let includes_messages = includes_messages(parameters, true)?;
    let encoding = Encoding::of(parameters)?;
    let preview = Preview::of(parameters)?;

    let Searched { found, count, next } =
        node.queue().search_jobs(&node.caller, &search, size, includes_messages).await?;
    json(&JobPage {
        jobs: listed(node, &found, encoding, preview),
        next_page_token: page_token(next),
        searched: Some(count.searched),
        skipped: Some(count.skipped),
    })
}

fn listed<'a>(
    node: &Context,
    jobs: &'a [mortarmq_service::ListedJob],
    encoding: Encoding,
    preview: Preview,
) -> Vec<ListedJob<'a>> {
    let catalog = node.queue().catalog();
    let listed = jobs.iter().map(|mortarmq_service::ListedJob { view, message }| {
        let message = message.as_ref().map(|message| Message::exact(&view.topic, message, encoding, preview));
        ListedJob { view, message: message.map(|message| message.with_priority(catalog.has_priorities(&view.topic))) }
    });
    listed.collect()
}

/// The lists that serve a request without reading any other job; `None` if it needs a search.
fn filters_of(parameters: &Parameters) -> Result<Option<Vec<JobFilter>>, Refusal> {
    let states = states_of(parameters)?;
    if needs_search(parameters)? {
        return Ok(None);
    }

    let list_of = |state: &JobState| LISTS.into_iter().find(|filter| filter.state() == *state);
    Ok(match &states[..] {
        [] => Some(LISTS.into()),
        [only] => list_of(only).map(|filter| vec![filter]),
        _ => None,
    })
}

fn includes_messages(parameters: &Parameters, default: bool) -> Result<bool, Refusal> {
    let is_given = parameters.count("include_messages") > 0;
    let includes = if is_given { parameters.flag("include_messages")? } else { default };

    for name in ["payload_encoding", "max_payload_bytes"] {
        if !includes && parameters.count(name) > 0 {
            return Err(Refusal::parameter(format!("{name} needs include_messages=true")));
        }
    }
    Ok(includes)
}

fn parse_token(token: &str) -> Option<(Partition, Seq)> {
    if token.is_empty() {
        return Some((Partition::ZERO, Seq::FIRST));
    }

    let (partition, seq) = token.split_once('-')?;
    Some((Partition::new(partition.parse().ok()?), Seq::new(seq.parse().ok()?)))
}

fn parse_cursor(token: &str) -> Option<JobCursor> {
    let (state, rest) = token.split_once('.')?;
    let (position, task) = rest.split_once('.')?;
    let (partition, seq) = parse_token(position)?;
    Some(JobCursor { state: state.parse().ok()?, task: task.to_owned(), partition, seq })
}

/// The states that can be listed, in the order of a list that has them all.
const LISTS: [JobFilter; 5] =
    [JobFilter::Running, JobFilter::Retrying, JobFilter::Dead, JobFilter::Pending, JobFilter::Delayed];
