//! Searches and counts the jobs of one topic or of many tasks, and dead letters. A page takes the leaders' steps until it is full or
//! its time is up.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mortarmq_admin_api::{JobCount, JobCriteria, JobState, JobView, Skipped};
use mortarmq_calls::{
    DeadLetterView, ErrorCode, Failure, JobAddress, Search, SearchCursor, SearchGoal, SearchMatch, SearchScope,
    SearchStart, TaskWalk, queries,
};
use mortarmq_shard::Rule;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_types::Seq;

use super::list::{ListedJob, PAGE_BYTES};
use super::of_tasks::TaskChoice;
use super::{JOBS_AT_ONCE, confirmed};
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;

/// One page of a search.
#[derive(Clone, Debug)]
pub struct JobSearch {
    pub among: Among,
    /// The states of the jobs; empty for any.
    pub states: Vec<JobState>,
    pub criteria: JobCriteria,
    /// The position at which each topic starts.
    pub start: SearchStart,
    /// The end of the previous page.
    pub from: Option<SearchPosition>,
}

/// The topics that a search reads.
#[derive(Clone, Debug)]
pub enum Among {
    /// The jobs of one group.
    Topic { name: String, group: Option<String> },
    /// The unsettled dead letters of a topic.
    DeadLetters { topic: String },
    /// The jobs of the chosen tasks on which the caller has any grant.
    Tasks(TaskChoice),
}

/// The position at which a search continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchPosition {
    pub topic: String,
    /// `None` at the start of the topic.
    pub cursor: Option<SearchCursor>,
}

/// The result of one page.
#[derive(Debug)]
pub struct Searched<T> {
    pub found: Vec<T>,
    /// The number of matches, and what was read and skipped.
    pub count: JobCount,
    /// `None` if the search is complete.
    pub next: Option<SearchPosition>,
}

impl Queue {
    /// Finds up to `limit` jobs, each with its message if `includes_messages` and the caller may read.
    ///
    /// # Errors
    /// As [`Self::count_jobs`].
    pub async fn search_jobs(
        &self,
        caller: &Caller,
        search: &JobSearch,
        limit: usize,
        includes_messages: bool,
    ) -> Result<Searched<ListedJob>, Failure> {
        let Searched { found, count, next } = self.search(caller, search, Some(limit)).await?;

        let mut jobs = Vec::new();
        for chunk in found.chunks(JOBS_AT_ONCE) {
            let described = chunk.iter().map(async |found| {
                let Some((view, dead_letter)) = self.status_of_match(caller, found).await? else { return Ok(None) };
                if !search.states.is_empty() && !search.states.contains(&listed_state(&view)) {
                    return Ok(None);
                }
                self.listed(caller, view, dead_letter, includes_messages).await.map(Some)
            });
            for job in join_all(described).await {
                jobs.extend(job?);
            }
        }
        Ok(Searched { found: jobs, count, next })
    }

    /// Finds up to `limit` dead letters.
    ///
    /// # Errors
    /// As [`Self::count_jobs`].
    pub async fn search_dead_letters(
        &self,
        caller: &Caller,
        search: &JobSearch,
        limit: usize,
    ) -> Result<Searched<DeadLetterView>, Failure> {
        let Searched { found, count, next } = self.search(caller, search, Some(limit)).await?;

        let mut dead_letters = Vec::new();
        for chunk in found.chunks(JOBS_AT_ONCE) {
            let peeks =
                chunk.iter().map(|SearchMatch { address: JobAddress { topic, partition, seq, .. }, .. }| {
                    self.query(
                        caller,
                        queries::DeadLetters { topic: topic.clone(), partition: *partition, from: *seq, max: 1 },
                    )
                });
            for (found, reply) in chunk.iter().zip(join_all(peeks).await) {
                // A peek skips a dead letter that was trimmed in the meantime.
                let page = confirmed(reply)?.dead_letters.into_iter();
                dead_letters.extend(page.filter(|letter| letter.message.sequence == found.address.seq.get()));
            }
        }
        Ok(Searched { found: dead_letters, count, next })
    }

    /// Counts matches, and groups their errors where the caller may read.
    ///
    /// # Errors
    /// If the criteria are invalid, or a topic that the search names is unknown, forbidden or without a leader. Among several tasks,
    /// such a task is skipped.
    pub async fn count_jobs(&self, caller: &Caller, search: &JobSearch) -> Result<Searched<SearchMatch>, Failure> {
        self.search(caller, search, None).await
    }

    /// Lists up to `limit` matches, or without it counts them.
    async fn search(
        &self,
        caller: &Caller,
        search: &JobSearch,
        limit: Option<usize>,
    ) -> Result<Searched<SearchMatch>, Failure> {
        search.criteria.check().map_err(|text| Failure::new(ErrorCode::MalformedPayload, text))?;
        self.require(Rule::Searches)?;
        let deadline = Instant::now() + PAGE_TIME;
        let mut page = Searched::<SearchMatch> { found: Vec::new(), count: JobCount::default(), next: None };

        let (topics, beyond) = self.topics_to_search(caller, search, &mut page.count.skipped).await?;
        let mut has_stepped = false;
        for topic in topics {
            let mut cursor =
                search.from.as_ref().filter(|from| from.topic == topic).and_then(|from| from.cursor.clone());
            loop {
                let bytes: usize = page.found.iter().map(|found| found.bytes).sum();
                let is_full = limit.is_some_and(|limit| page.found.len() >= limit || bytes >= PAGE_BYTES);
                if is_full || (has_stepped && Instant::now() >= deadline) {
                    return Ok(Searched { next: Some(SearchPosition { topic, cursor }), ..page });
                }
                has_stepped = true;

                let goal = match limit {
                    Some(limit) => SearchGoal::List { limit: limit - page.found.len(), max_bytes: PAGE_BYTES - bytes },
                    None => SearchGoal::Count { groups_errors: caller.rights.may(Action::Read, &topic) },
                };
                let query = queries::Search { search: search.step(&topic, cursor, goal).into() };
                let step = match confirmed(self.query(caller, query).await) {
                    Ok(step) => step,
                    Err(failure) if search.has_one_topic() => return Err(failure),
                    Err(failure) => break page.count.skipped.extend(self.skipped(topic, &failure)),
                };

                page.found.extend(step.found);
                page.count.add(step.count);
                cursor = step.next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Ok(Searched { next: beyond.map(|topic| SearchPosition { topic, cursor: None }), ..page })
    }

    /// The topics that one page may read, and the one after them.
    async fn topics_to_search(
        &self,
        caller: &Caller,
        search: &JobSearch,
        skipped: &mut Vec<Skipped>,
    ) -> Result<(Vec<String>, Option<String>), Failure> {
        let choice = match &search.among {
            Among::Topic { name: topic, .. } | Among::DeadLetters { topic } => return Ok((vec![topic.clone()], None)),
            Among::Tasks(choice) => choice,
        };

        let first = search.from.as_ref().map_or("", |from| from.topic.as_str());
        let walk = TaskWalk { from: first.to_ascii_lowercase(), limit: TASKS_MAX + 1, ..choice.walk() };
        let reply = self.walk_tasks(caller, choice, walk, !search.has_one_topic()).await;
        if reply.is_stale {
            skipped.push(Skipped { topic: None, count: None, reason: "a shard has no leader".to_owned() });
        }

        let mut topics = reply.result?;
        if search.from.is_none() {
            let catalog = self.catalog();
            let is_unknown = |name: &&String| {
                !topics.contains(name) && catalog.topic(name).is_none_or(|_| !caller.rights.may_see(name))
            };
            skipped.extend(choice.names.iter().filter(is_unknown).map(|name| Skipped {
                topic: Some(name.clone()),
                count: None,
                reason: "no task has this name, or the caller has no grant on it".to_owned(),
            }));
        }
        let beyond = topics.split_off(topics.len().min(TASKS_MAX)).pop();
        // Two vhosts can differ only in case, and the walk starts at both.
        topics.retain(|name| !name.eq_ignore_ascii_case(first) || name.as_str() >= first);
        Ok((topics, beyond))
    }

    /// A task that was deleted during the search has no job left to miss.
    fn skipped(&self, topic: String, failure: &Failure) -> Option<Skipped> {
        let reason = match failure.code {
            ErrorCode::UnknownTopic if self.catalog().topic(&topic).is_none() => return None,
            ErrorCode::UnknownGroup => return None,
            ErrorCode::Forbidden => "searching its messages and errors needs the read grant".to_owned(),
            _ => failure.message.clone(),
        };
        Some(Skipped { topic: Some(topic), count: None, reason })
    }

    /// The status of a match, with the dead letter that holds its message; `None` if it has gone.
    async fn status_of_match(
        &self,
        caller: &Caller,
        found: &SearchMatch,
    ) -> Result<Option<(JobView, Option<Seq>)>, Failure> {
        let JobAddress { topic, group, partition, seq, .. } = found.address.clone();
        if found.is_owed {
            return self.status_in_list(caller, found.address.clone()).await;
        }

        let view = JobView {
            id: found.unowed_id.clone(),
            topic,
            group: group.unwrap_or_default(),
            partition: partition.get(),
            offset: seq.get() - 1,
            sequence: seq.get(),
            state: JobState::NotOwed,
            ..JobView::default()
        };
        Ok(Some((view, None)))
    }
}

impl JobSearch {
    fn step(&self, topic: &str, cursor: Option<SearchCursor>, goal: SearchGoal) -> Search {
        let states = self.states.clone();
        let scope = match &self.among {
            Among::Topic { group, .. } => SearchScope::Jobs { group: group.clone(), states },
            Among::Tasks(_) => SearchScope::Jobs { group: Some(QUEUE_GROUP.to_owned()), states },
            Among::DeadLetters { .. } => SearchScope::DeadLetters,
        };
        let from = cursor.map_or_else(|| self.start.clone(), SearchStart::At);
        Search { topic: topic.to_owned(), scope, criteria: self.criteria.clone(), from, goal }
    }

    fn has_one_topic(&self) -> bool {
        !matches!(&self.among, Among::Tasks(choice) if choice.only().is_none())
    }
}

/// The state under which a search has a job.
fn listed_state(job: &JobView) -> JobState {
    if job.purged { JobState::Dropped } else { job.state.clone() }
}

/// No step starts after this time, so that a caller can show progress, and stop.
const PAGE_TIME: Duration = Duration::from_millis(500);
/// The tasks that one page reads, one after the other.
const TASKS_MAX: usize = 100;
