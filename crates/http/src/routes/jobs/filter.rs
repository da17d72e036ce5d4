//! The query parameters of a search, and its page token.

use mortarmq_admin_api::{JobCriteria, JobState};
use mortarmq_calls::{SearchCursor, SearchStart};
use mortarmq_service::{Among, JobSearch, SearchPosition, TaskChoice};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use utoipa::IntoParams;

use crate::parameters::{Parameters, given_twice};
use crate::refusal::Refusal;

/// The states of the jobs.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub(super) struct StateOption {
    /// Separated by commas: `pending`, `delayed`, `retrying`, `running`, `unreadable`, `done`, `dead`, `canceled`, `dropped` or `ended`.
    state: Option<String>,
}

/// The tasks of the jobs.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub(super) struct TaskOptions {
    /// Selects the jobs of this task. It can be repeated.
    task: Option<Vec<String>>,
}

/// The part of a topic that a search reads.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameters")]
pub(super) struct RangeOptions {
    /// Searches only this partition.
    partition: Option<u16>,
    /// Starts the search at this sequence, in each partition.
    to_sequence: Option<u64>,
}

/// The search that a request describes.
pub(crate) fn search_of(among: Among, parameters: &Parameters) -> Result<JobSearch, Refusal> {
    let foreign: &[&str] = match among {
        Among::Topic { .. } => &["task"],
        Among::DeadLetters { .. } => &["task", "state", "to_sequence"],
        Among::Tasks(_) => &["group", "partition", "to_sequence"],
    };
    // The command line sends an empty value for an absent option.
    for name in foreign {
        if parameters.texts(name)?.iter().any(|value| !value.is_empty()) {
            return Err(Refusal::parameter(format!("this search does not take {name}")));
        }
    }

    let token = parameters.text("page_token")?.filter(|token| !token.is_empty());
    let from = token.map(|token| parse_token(&token).ok_or_else(invalid_token)).transpose()?;
    Ok(JobSearch {
        among,
        states: states_of(parameters)?,
        criteria: criteria_of(parameters)?,
        start: start_of(parameters)?,
        from,
    })
}

/// Whether a request asks for anything that only a search has, apart from its states.
pub(super) fn needs_search(parameters: &Parameters) -> Result<bool, Refusal> {
    let is_newest_first = match parameters.text("order")?.as_deref() {
        None | Some("") => false,
        Some("newest") => true,
        Some(_) => return Err(Refusal::parameter("order must be newest or absent")),
    };
    Ok(is_newest_first || !criteria_of(parameters)?.is_empty())
}

pub(super) fn states_of(parameters: &Parameters) -> Result<Vec<JobState>, Refusal> {
    let mut states = Vec::new();
    for name in parameters.texts("state")?.iter().flat_map(|names| names.split(',')).filter(|name| !name.is_empty()) {
        let Some(state) = STATES.iter().find(|state| state.as_ref() == name.trim()) else {
            let names = STATES.each_ref().map(JobState::as_ref).join(", ");
            return Err(Refusal::parameter(format!("state must be one or more of {names}")));
        };
        if !states.contains(state) {
            states.push(state.clone());
        }
    }
    Ok(states)
}

pub(super) fn tasks_of(parameters: &Parameters) -> Result<TaskChoice, Refusal> {
    let names = parameters.texts("task")?.into_iter().filter(|name| !name.is_empty()).collect();
    Ok(TaskChoice { names })
}

pub(crate) fn criteria_of(parameters: &Parameters) -> Result<JobCriteria, Refusal> {
    Ok(JobCriteria {
        tags: parameters.texts("tag")?,
        key: single(parameters, "key")?,
        text: single(parameters, "text")?,
        search: single(parameters, "search")?,
        header: single(parameters, "header")?,
        error: single(parameters, "error")?,
        error_group: single(parameters, "error_group")?,
        since_ms: time_of(parameters, "since_ms")?,
        until_ms: time_of(parameters, "until_ms")?,
    })
}

/// Ignoring a second condition would select more than the caller meant.
fn single(parameters: &Parameters, name: &str) -> Result<Option<String>, Refusal> {
    if parameters.is_ambiguous(name) { Err(given_twice(name)) } else { parameters.text(name) }
}

/// Unlike other parameters in milliseconds, it takes no unit: `2h` would be a time in 1970.
fn time_of(parameters: &Parameters, name: &str) -> Result<Option<u64>, Refusal> {
    let invalid = |_| Refusal::parameter(format!("{name} must be a whole number of milliseconds since 1970"));
    single(parameters, name)?.map(|text| text.parse().map_err(invalid)).transpose()
}

fn start_of(parameters: &Parameters) -> Result<SearchStart, Refusal> {
    let partition = parameters.number("partition", 0..=u16::MAX.into())?.and_then(|number| number.try_into().ok());
    let to_inclusive = parameters.number("to_sequence", 0..=u64::MAX)?.map(Seq::new);
    Ok(SearchStart::Newest { partition: partition.map(Partition::new), to_inclusive })
}

/// `INCARNATION_MESSAGES_DEAD-LETTERS_TOPIC`, with a sequence for each partition; empty after the last page.
pub(crate) fn page_token(next: Option<SearchPosition>) -> String {
    let Some(SearchPosition { topic, cursor }) = next else { return String::new() };
    let Some(SearchCursor { topic: id, messages, dead_letters }) = cursor else { return format!("___{topic}") };

    let list = |seqs: Vec<Seq>| seqs.iter().map(Seq::to_string).collect::<Vec<_>>().join("-");
    format!("{}_{}_{}_{topic}", id.get(), list(messages), list(dead_letters))
}

fn parse_token(token: &str) -> Option<SearchPosition> {
    let [id, messages, dead_letters, topic] = token.splitn(4, '_').collect::<Vec<_>>().try_into().ok()?;
    let topic = topic.to_owned();
    if id.is_empty() {
        return Some(SearchPosition { topic, cursor: None });
    }

    let list = |text: &str| text.split_terminator('-').map(|seq| seq.parse().ok().map(Seq::new)).collect::<Option<_>>();
    let id = TopicIncarnation::new(id.parse().ok()?);
    let cursor = SearchCursor { topic: id, messages: list(messages)?, dead_letters: list(dead_letters)? };
    Some(SearchPosition { topic, cursor: Some(cursor) })
}

pub(super) fn invalid_token() -> Refusal {
    Refusal::parameter("page_token must be the next_page_token of an earlier response")
}

const STATES: [JobState; 10] = [
    JobState::Pending,
    JobState::Delayed,
    JobState::Retrying,
    JobState::Running,
    JobState::Unreadable,
    JobState::Done,
    JobState::Dead,
    JobState::Canceled,
    JobState::Dropped,
    JobState::Ended,
];
