//! Searches and counts of jobs and dead letters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Conditions on a job's message and its last error. A job must meet all that are given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct JobCriteria {
    /// Tags that it must all have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[param(rename = "tag", required = false)]
    pub tags: Vec<String>,
    /// Its exact key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Text in its arguments, or payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Text in its arguments, key or tags.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
    /// Text in one of its headers or AMQP properties, written as `NAME: VALUE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// Text in its last error, outside the indented lines of a stack trace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The group of its last error, or one exact text of a group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_group: Option<String>,
    /// The earliest time of its enqueue or, among dead ones, of its death, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// The latest such time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

/// One page of a count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct JobCount {
    /// The number of matches.
    pub count: u64,
    /// Their number in each state that has any.
    pub states: BTreeMap<String, u64>,
    /// The latest of their times, as `until_ms` compares them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_at_ms: Option<u64>,
    /// The groups of their last errors, the largest first. It needs the `read` grant, and leaves out done jobs.
    pub errors: Vec<ErrorGroup>,
    /// The matches whose group is not listed. Unless it is 0, the counts of the groups can be too low.
    pub other_errors: u64,
    /// The number of messages that were read.
    pub searched: u64,
    /// The reasons why a match may be missing.
    pub skipped: Vec<Skipped>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
}

/// The errors that differ only in ids, numbers and times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ErrorGroup {
    /// Their text, with `#` for each part that varies.
    pub group: String,
    /// The number of jobs.
    pub count: u64,
    /// The exact texts, the commonest first.
    pub texts: Vec<ErrorText>,
    /// Whether some texts are not listed. The counts of the others can then be too low.
    pub more_texts: bool,
}

/// One exact text of a group of errors.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ErrorText {
    /// The first line of the error, or the exception that ends a Python traceback.
    pub text: String,
    /// The number of jobs.
    pub count: u64,
}

/// Jobs that a search could not examine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Skipped {
    /// Their topic, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Their number, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The cause.
    pub reason: String,
}

impl JobCriteria {
    /// Whether there is no condition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a match reveals anything of a message or its error.
    #[must_use]
    pub fn needs_read(&self) -> bool {
        self.texts().next().is_some()
    }

    /// The conditions as query parameters.
    #[must_use]
    pub fn parameters(&self) -> Vec<(&'static str, String)> {
        let times = [("since_ms", self.since_ms), ("until_ms", self.until_ms)];
        let times = times.into_iter().filter_map(|(name, time)| Some((name, time?.to_string())));
        self.texts().map(|(name, text)| (name, text.to_owned())).chain(times).collect()
    }

    /// Checks the limits. An empty text is refused, because an unset variable must not select every job for a purge.
    ///
    /// # Errors
    /// A message that names the condition.
    pub fn check(&self) -> Result<(), String> {
        if self.tags.len() > TAGS_MAX {
            return Err(format!("too many tags: a job has at most {TAGS_MAX}"));
        }

        for (name, text) in self.texts() {
            let is_exact = matches!(name, "tag" | "key" | "error_group");
            if text.is_empty() || (!is_exact && text.trim().is_empty()) {
                return Err(format!("{name} is empty; omit it to select all jobs"));
            }
            if !is_exact && text.len() > TEXT_BYTES_MAX {
                return Err(format!("{name} has {} bytes, and the limit is {TEXT_BYTES_MAX}", text.len()));
            }
        }
        Ok(())
    }

    fn texts(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let Self { tags, key, text, search, header, error, error_group, since_ms: _, until_ms: _ } = self;
        let named = [
            ("key", key),
            ("text", text),
            ("search", search),
            ("header", header),
            ("error", error),
            ("error_group", error_group),
        ];

        let named = named.into_iter().filter_map(|(name, text)| Some((name, text.as_deref()?)));
        tags.iter().map(|tag| ("tag", tag.as_str())).chain(named)
    }
}

impl JobCount {
    /// Adds a later page.
    pub fn add(&mut self, more: Self) {
        self.count += more.count;
        for (state, count) in more.states {
            *self.states.entry(state).or_default() += count;
        }
        self.newest_at_ms = self.newest_at_ms.max(more.newest_at_ms);
        self.other_errors += more.other_errors;
        self.add_errors(more.errors);

        self.searched += more.searched;
        Skipped::merge(&mut self.skipped, more.skipped);
        self.next_page_token = more.next_page_token;
    }

    /// Adds groups of errors, which may repeat, and keeps the largest.
    pub fn add_errors(&mut self, more: impl IntoIterator<Item = ErrorGroup>) {
        let mut groups = BTreeMap::<String, ErrorGroup>::new();
        for ErrorGroup { group, count, texts, more_texts } in self.errors.drain(..).chain(more) {
            let sum = groups.entry(group).or_default();
            sum.count += count;
            sum.texts.extend(texts);
            sum.more_texts |= more_texts;
        }

        self.errors = groups.into_iter().map(|(group, sum)| ErrorGroup { group, ..sum }).collect();
        self.errors.sort_by_key(|group| Reverse(group.count));
        self.other_errors += self.errors.iter().skip(GROUPS_MAX).map(|group| group.count).sum::<u64>();
        self.errors.truncate(GROUPS_MAX);
        self.errors.iter_mut().for_each(ErrorGroup::keep_commonest_texts);
    }
}

impl ErrorGroup {
    fn keep_commonest_texts(&mut self) {
        let mut counts = BTreeMap::<String, u64>::new();
        for ErrorText { text, count } in self.texts.drain(..) {
            *counts.entry(text).or_default() += count;
        }

        self.texts = counts.into_iter().map(|(text, count)| ErrorText { text, count }).collect();
        self.texts.sort_by_key(|text| Reverse(text.count));
        self.more_texts |= self.texts.len() > TEXTS_MAX;
        self.texts.truncate(TEXTS_MAX);
    }
}

impl Skipped {
    /// Adds to a list that has each topic and reason once.
    pub fn merge(all: &mut Vec<Self>, more: impl IntoIterator<Item = Self>) {
        for skipped in more {
            match all.iter_mut().find(|known| (&known.topic, &known.reason) == (&skipped.topic, &skipped.reason)) {
                Some(known) => known.count = known.count.zip(skipped.count).map(|(known, more)| known + more),
                None => all.push(skipped),
            }
        }
    }
}

/// The tags in the value of [`TAGS_HEADER`]. A malformed one has none.
#[must_use]
pub fn parse_tags(header: &[u8]) -> Vec<String> {
    let tags: Vec<String> = serde_json::from_slice(header).unwrap_or_default();
    let is_valid = tags.len() <= TAGS_MAX && tags.iter().all(|tag| (1..=TAG_BYTES_MAX).contains(&tag.len()));
    if is_valid { tags } else { Vec::new() }
}

/// The header that holds a job's tags, as a JSON list of strings.
pub const TAGS_HEADER: &str = "mortarmq-tags";
const TAGS_MAX: usize = 10;
const TAG_BYTES_MAX: usize = 128;
/// Bounds the size of the pattern that a text becomes.
const TEXT_BYTES_MAX: usize = 256;
const GROUPS_MAX: usize = 100;
const TEXTS_MAX: usize = 10;
