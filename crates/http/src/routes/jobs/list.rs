//! `GET /v1/topics/{topic}/jobs?state=`: the pending, delayed, retrying, running or dead jobs of a group.

use mortarmq_admin_api::JobView;
use mortarmq_calls::{JobAddress, JobFilter};
use mortarmq_service::{JobList, JobSelection, Page};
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

/// One page of a group's jobs in one state.
#[derive(Serialize, ToSchema)]
struct JobPage<'a> {
    /// The jobs, ordered by partition and sequence. A page before the last can be short or empty.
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
    let filter = match parameters.text("state")?.as_deref() {
        Some("pending") => JobFilter::Pending,
        Some("delayed") => JobFilter::Delayed,
        Some("retrying") => JobFilter::Retrying,
        Some("running") => JobFilter::Running,
        Some("dead") => JobFilter::Dead,
        Some(_) | None => return Err(Refusal::parameter("state must be pending, delayed, retrying, running or dead")),
    };

    let Page { token, size } = Paging::of(&parameters)?.into();
    let (partition, seq) = parse_token(&token)
        .ok_or_else(|| Refusal::parameter("page_token must be the next_page_token of an earlier response"))?;
    let first = JobAddress { topic, group: group_of(&parameters, None)?, partition, seq, incarnation: None };

    let encoding = Encoding::of(&parameters)?;
    let preview = Preview::of(&parameters)?;
    let selection = JobSelection { filter, limit: size, includes_messages: includes_messages(&parameters, filter)? };
    let JobList { jobs, next } = node.queue().list_jobs(&node.caller, first.clone(), selection).await?;

    let has_priorities = node.queue().catalog().has_priorities(&first.topic);
    let listed = jobs.iter().map(|job| {
        let message = job.message.as_ref().map(|message| Message::exact(&first.topic, message, encoding, preview));
        ListedJob { view: &job.view, message: message.map(|message| message.with_priority(has_priorities)) }
    });
    json(&JobPage {
        jobs: listed.collect(),
        next_page_token: next.map(|(partition, seq)| format!("{partition}-{seq}")).unwrap_or_default(),
    })
}

/// The lists of release 0.4.0 have no messages by default, because those would make their pages larger and hold fewer jobs.
fn includes_messages(parameters: &Parameters, filter: JobFilter) -> Result<bool, Refusal> {
    let is_given = parameters.count("include_messages") > 0;
    let includes = if is_given { parameters.flag("include_messages")? } else { filter == JobFilter::Pending };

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
