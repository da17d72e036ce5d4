//! `GET /v1/topics/{topic}/jobs?state=`: the pending, delayed, retrying, running or dead jobs of a group. `GET /v1/jobs`: those of
//! all tasks.

use mortarmq_admin_api::JobView;
use mortarmq_calls::{JobAddress, JobFilter};
use mortarmq_service::{JobCursor, JobList, JobSelection, Page, TaskJobSelection, TaskJobs};
use mortarmq_types::{Partition, Seq};
use serde::Serialize;
use utoipa::ToSchema;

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
    /// The jobs. Those of one state and topic are ordered by partition and sequence. A page before the last can be short or empty.
    jobs: Vec<ListedJob<'a>>,
    /// The `page_token` of the next page; empty after the last.
    next_page_token: String,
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

/// List jobs by state
#[utoipa::path(get, path = "/v1/topics/{topic}/jobs", tag = "jobs",
    params(
        ("state" = String, Query, pattern = "^(pending|delayed|retrying|running|dead)$"),
        ("include_messages" = Option<bool>, Query, description = "Adds each job's `message`. By default, only pending jobs have it."),
        GroupOption,
        Paging,
        Encoding,
        Preview,
    ),
    responses((status = 200, description = "One page, of up to 100 by default.", body = JobPage)),
)]
pub(crate) async fn list_jobs(node: Context, Segments(topic): Segments<String>, parameters: Parameters) -> RouteResult {
    let filter = filter_of(&parameters.text("state")?.unwrap_or_default())?;

    let Page { token, size } = Paging::of(&parameters)?.into();
    let (partition, seq) = parse_token(&token).ok_or_else(invalid_token)?;
    let first = JobAddress { topic, group: group_of(&parameters, None)?, partition, seq, incarnation: None };

    let encoding = Encoding::of(&parameters)?;
    let preview = Preview::of(&parameters)?;
    // Only pending jobs have their messages by default, because messages make a page larger and let it hold fewer jobs.
    let includes_messages = includes_messages(&parameters, filter == JobFilter::Pending)?;
    let selection = JobSelection { filter, limit: size, includes_messages };
    let JobList { jobs, next } = node.queue().list_jobs(&node.caller, first, selection).await?;

    let next_page_token = next.map(|(partition, seq)| format!("{partition}-{seq}")).unwrap_or_default();
    json(&JobPage { jobs: listed(&node, &jobs, encoding, preview), next_page_token })
}

/// List the jobs of all tasks
///
/// The jobs are ordered by state and then by task. Jobs that are done, canceled or dropped cannot be listed.
#[utoipa::path(get, path = "/v1/jobs", tag = "jobs",
    params(
        ("task" = Option<String>, Query, description = "Selects the jobs of this task."),
        ("state" = Option<String>, Query, pattern = "^(pending|delayed|retrying|running|dead)$"),
        ("include_messages" = Option<bool>, Query, description = "Adds each job's `message`, which holds its arguments. It is true by default."),
        Paging,
        Encoding,
        Preview,
    ),
    responses((status = 200, description = "One page, of up to 100 by default.", body = JobPage)),
)]
pub(crate) async fn list_task_jobs(node: Context, parameters: Parameters) -> RouteResult {
    let filters = match parameters.text("state")?.filter(|state| !state.is_empty()) {
        Some(state) => vec![filter_of(&state)?],
        None => STATES.map(|(_, filter)| filter).into(),
    };

    let Page { token, size } = Paging::of(&parameters)?.into();
    let from = (!token.is_empty()).then(|| parse_cursor(&token).ok_or_else(invalid_token)).transpose()?;
    let task = parameters.text("task")?.filter(|task| !task.is_empty());
    let includes_messages = includes_messages(&parameters, true)?;
    let encoding = Encoding::of(&parameters)?;
    let preview = Preview::of(&parameters)?;

    let selection = TaskJobSelection { task, filters, from, limit: size, includes_messages };
    let TaskJobs { jobs, next } = node.queue().list_task_jobs(&node.caller, selection).await?;

    let token = next.map(|JobCursor { state, task, partition, seq }| format!("{state}.{partition}-{seq}.{task}"));
    json(&JobPage { jobs: listed(&node, &jobs, encoding, preview), next_page_token: token.unwrap_or_default() })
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

fn filter_of(state: &str) -> Result<JobFilter, Refusal> {
    let found = STATES.into_iter().find(|(name, _)| *name == state).map(|(_, filter)| filter);
    found.ok_or_else(|| Refusal::parameter("state must be pending, delayed, retrying, running or dead"))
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

fn invalid_token() -> Refusal {
    Refusal::parameter("page_token must be the next_page_token of an earlier response")
}

/// The states that can be listed, in the order of a list that has them all.
const STATES: [(&str, JobFilter); 5] = [
    ("running", JobFilter::Running),
    ("retrying", JobFilter::Retrying),
    ("dead", JobFilter::Dead),
    ("pending", JobFilter::Pending),
    ("delayed", JobFilter::Delayed),
];
