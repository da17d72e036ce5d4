//! The flags that select jobs, and the pages of their search and their count.

use std::time::SystemTime;

use mortarmq_admin_api::{JobCount, JobCriteria, JobPage, Skipped};

use crate::admin::{Admin, Route};
use crate::errors::Failure;
use crate::output::{Progress, grouped, one_line, warn};
use crate::values::time_ms;

/// Conditions on a job's message and its last error.
#[derive(Debug, clap::Args)]
pub(crate) struct CriteriaArgs {
    /// Only those with this tag; repeat it to require several
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Only those with exactly this key
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Only those whose arguments or value contain this text, in any case; a number matches only whole
    #[arg(long, value_name = "TEXT")]
    text: Option<String>,
    /// Only those whose last error contains this text
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Only those whose last error is in this group of `jobs count --errors`, or is exactly this text
    #[arg(long, value_name = "GROUP")]
    error_group: Option<String>,
    /// Only those that were enqueued since this time or age, such as 2h; among dead ones, those that have died since then
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Likewise, up to this time or age
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

/// The jobs that a command lists, counts or changes.
#[derive(Debug, clap::Args)]
pub(super) struct FilterArgs {
    /// Only the jobs of this task; repeatable
    #[arg(long = "task", value_name = "TASK")]
    pub(super) tasks: Vec<String>,
    /// Only the jobs in these states, separated by commas
    #[arg(long = "state", value_name = "STATE", value_delimiter = ',', value_parser = STATES)]
    pub(super) states: Vec<String>,
    #[command(flatten)]
    criteria: CriteriaArgs,
}

/// A selection of jobs, as the broker takes it.
#[derive(Clone)]
pub(super) struct Filter<'a> {
    /// A topic and its group, which is empty for the default; `None` for tasks.
    pub(super) topic: Option<(&'a str, &'a str)>,
    pub(super) tasks: &'a [String],
    pub(super) states: Vec<String>,
    pub(super) criteria: JobCriteria,
}

impl CriteriaArgs {
    pub(crate) fn criteria(&self) -> Result<JobCriteria, Failure> {
        let time = |flag: &str, text: &Option<String>| {
            let parsed = text.as_deref().map(|text| time_ms(text, SystemTime::now())).transpose();
            parsed.map_err(|problem| Failure::arguments(format!("invalid {flag}: {problem}"), "correct the time"))
        };

        let criteria = JobCriteria {
            tags: self.tags.clone(),
            key: self.key.clone(),
            text: self.text.clone(),
            error: self.error.clone(),
            error_group: self.error_group.clone(),
            since_ms: time("--since", &self.since)?,
            until_ms: time("--until", &self.until)?,
            ..JobCriteria::default()
        };
        criteria.check().map_err(|problem| Failure::arguments(problem, "correct the filter"))?;
        Ok(criteria)
    }
}

impl FilterArgs {
    pub(super) fn filter<'a>(&'a self, topic: Option<&'a str>, group: Option<&'a str>) -> Result<Filter<'a>, Failure> {
        if self.tasks.iter().any(String::is_empty) {
            return Err(Failure::arguments("--task is empty", "name a task, or omit the flag to select all"));
        }

        let topic = topic.map(|topic| (topic, group.unwrap_or_default()));
        Ok(Filter { topic, tasks: &self.tasks, states: self.states.clone(), criteria: self.criteria.criteria()? })
    }
}

impl Filter<'_> {
    /// One page of a list or, with `order` among the further parameters, of a search.
    pub(super) fn page(&self, admin: &Admin, further: &[(&str, &str)]) -> Result<JobPage, Failure> {
        let page: JobPage = self.get(admin, &["jobs"], further)?;
        if page.searched.is_none() && !self.criteria.is_empty() {
            return Err(Failure::refused("the broker has ignored the filter", "upgrade it to this release"));
        }
        Ok(page)
    }

    /// Adds up all pages of a count.
    pub(super) fn count(&self, admin: &Admin) -> Result<JobCount, Failure> {
        let progress = Progress::of("jobs searched", None);
        let mut count = JobCount::default();
        loop {
            count.add(self.get(admin, &["jobs", "count"], &[("page_token", &count.next_page_token)])?);
            progress.bar().set_position(count.searched);
            if count.next_page_token.is_empty() {
                return Ok(count);
            }
        }
    }

    fn get<T: serde::de::DeserializeOwned>(
        &self,
        admin: &Admin,
        route: &[&str],
        further: &[(&str, &str)],
    ) -> Result<T, Failure> {
        let (states, criteria) = (self.states.join(","), self.criteria.parameters());
        let mut query = [further, &[("state", states.as_str())]].concat();
        query.extend(criteria.iter().map(|(name, value)| (*name, value.as_str())));
        query.extend(self.tasks.iter().map(|task| ("task", task.as_str())));

        let Some((topic, group)) = self.topic else {
            let route = Route { path: &[&["v1"], route].concat(), query: &query };
            return if let [task] = self.tasks { admin.get_of_topic(task, route) } else { admin.get(route) };
        };
        query.push(("group", group));
        admin.get_of_topic(topic, Route { path: &[&["v1", "topics", topic], route].concat(), query: &query })
    }
}

/// Fails if a search has skipped anything, so that a script cannot take its result for complete.
pub(super) fn check_complete(skipped: &[Skipped]) -> Result<(), Failure> {
    for Skipped { topic, count, reason } in skipped {
        let jobs = count.map_or_else(|| "jobs".to_owned(), |count| format!("{} jobs", grouped(count)));
        let of = topic.as_ref().map_or_else(String::new, |topic| format!(" of {topic}"));
        warn(one_line(&format!("{jobs}{of} were not searched: {reason}")));
    }

    if skipped.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(
        "the search is incomplete, so matches may be missing",
        "fix the cause, or narrow it with --task",
    ))
}

const STATES: [&str; 8] = ["running", "retrying", "delayed", "dead", "pending", "done", "canceled", "dropped"];
