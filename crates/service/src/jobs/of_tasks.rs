//! Lists the jobs of all tasks, state by state and task by task. A page visits only tasks that have a job in its state.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use mortarmq_calls::{ErrorCode, Failure, JobAddress, JobFilter, QueryReply, TaskSelection, TaskWalk};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_types::{Partition, Seq};

use super::list::{JobSelection, ListedJob};
use super::{JOBS_AT_ONCE, confirmed};
use crate::access::login::Caller;
use crate::queue::Queue;
use crate::tasks::Window;

/// The tasks whose jobs a list or a search has.
#[derive(Clone, Debug, Default)]
pub struct TaskChoice {
    /// Their names; empty for any. A single name must be that of a task.
    pub names: BTreeSet<String>,
}

/// The jobs that a page over several tasks holds.
#[derive(Clone, Debug)]
pub struct TaskJobSelection {
    pub tasks: TaskChoice,
    /// The states, in the order of the list.
    pub filters: Vec<JobFilter>,
    /// The position at which the page starts; `None` for the first page.
    pub from: Option<JobCursor>,
    /// The most jobs on the page.
    pub limit: usize,
    /// Whether to read the message of each job that the caller may consume.
    pub includes_messages: bool,
}

/// A position in the list of all jobs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobCursor {
    /// The index of the state among the selected ones.
    pub state: usize,
    /// The name of the task, in lower case.
    pub task: String,
    pub partition: Partition,
    pub seq: Seq,
}

/// One page of the jobs of several tasks.
#[derive(Debug, Default)]
pub struct TaskJobs {
    pub jobs: Vec<ListedJob>,
    /// The position at which the list continues, if it does.
    pub next: Option<JobCursor>,
}

impl Queue {
    /// One page of the jobs of the tasks on which the caller has any grant.
    ///
    /// # Errors
    /// If the selected task does not exist, or no leader can confirm the list.
    pub async fn list_task_jobs(&self, caller: &Caller, selection: TaskJobSelection) -> Result<TaskJobs, Failure> {
        let (found, next) = self.find_task_jobs(caller, &selection).await?;
        let positions: Vec<_> = found.iter().map(|(state, job)| (selection.filters[*state], job.clone())).collect();

        let (jobs, described) = self.describe_page(caller, &positions, selection.includes_messages).await?;
        let cut = found.get(described).map(|(state, job)| JobCursor {
            partition: job.partition,
            seq: job.seq,
            ..JobCursor::first_of(*state, &job.topic)
        });
        Ok(TaskJobs { jobs, next: cut.or(next) })
    }

    /// The positions of a page's jobs, each with the index of its state, and the position after them.
    async fn find_task_jobs(
        &self,
        caller: &Caller,
        TaskJobSelection { tasks, filters, from, limit, .. }: &TaskJobSelection,
    ) -> Result<(Vec<(usize, JobAddress)>, Option<JobCursor>), Failure> {
        let mut found = Vec::new();
        let mut lists_left = LISTS_MAX;
        for (state, &filter) in filters.iter().enumerate().skip(from.as_ref().map_or(0, |from| from.state)) {
            let from = from.as_ref().filter(|from| from.state == state);
            let first_task = from.map(|from| from.task.clone()).unwrap_or_default();
            let walk = TaskWalk { from: first_task, having: Some(filter), limit: lists_left + 1, ..tasks.walk() };

            let names = confirmed(self.walk_tasks(caller, tasks, walk, false).await)?;
            let start_of = |name: &String| {
                let first = JobCursor::first_of(state, name);
                from.filter(|from| from.task == first.task).cloned().unwrap_or(first)
            };

            let mut rest = &names[..];
            while let Some(name) = rest.first() {
                if found.len() >= *limit || lists_left == 0 {
                    return Ok((found, Some(start_of(name))));
                }

                // One task may fill the page, so more are asked at once only after some have not.
                let width = (LISTS_MAX - lists_left).clamp(1, JOBS_AT_ONCE).min(lists_left).min(rest.len());
                let (chunk, later) = rest.split_at(width);
                rest = later;
                lists_left -= width;

                let selection = JobSelection { filter, limit: limit - found.len(), includes_messages: false };
                let lists = chunk.iter().map(|name| self.positions_in_task(caller, name, start_of(name), selection));
                for (name, list) in chunk.iter().zip(join_all(lists).await) {
                    let (jobs, next) = list?;
                    let room = limit - found.len();
                    let next = jobs.get(room).map(|job| (job.partition, job.seq)).or(next);

                    found.extend(jobs.into_iter().take(room).map(|job| (state, job)));
                    if let Some((partition, seq)) = next {
                        return Ok((found, Some(JobCursor { partition, seq, ..start_of(name) })));
                    }
                }
            }
        }
        Ok((found, None))
    }

    async fn positions_in_task(
        &self,
        caller: &Caller,
        name: &str,
        JobCursor { partition, seq, .. }: JobCursor,
        selection: JobSelection,
    ) -> Result<(Vec<JobAddress>, Option<(Partition, Seq)>), Failure> {
        // The exclusive queue of another user must not fail the whole list.
        if caller.check_lock(&self.catalog(), name).is_err() {
            return Ok(Default::default());
        }

        let (topic, group) = (name.to_owned(), Some(QUEUE_GROUP.to_owned()));
        match self
            .find_positions(caller, JobAddress { topic, group, partition, seq, incarnation: None }, selection)
            .await
        {
            // The task was deleted after it was counted.
            Err(failure) if failure.code == ErrorCode::UnknownTopic => Ok(Default::default()),
            positions => positions,
        }
    }

    /// The names of the tasks that a walk visits. With `is_partial`, it leaves out the shards without a leader, and is then stale.
    pub(super) async fn walk_tasks(
        &self,
        caller: &Caller,
        choice: &TaskChoice,
        walk: TaskWalk,
        is_partial: bool,
    ) -> QueryReply<Vec<String>> {
        // A task that is named alone is looked up, so that a mistyped name is an error.
        let name = choice.only().cloned();
        let selection = TaskSelection { walk: name.is_none().then(|| walk.clone()), name, ..TaskSelection::default() };
        let all = Window { offset: 0, limit: usize::MAX, is_partial };
        let QueryReply { position, is_stale, result } = self.tasks(caller, selection, all).await;

        let result = result.map(|view| {
            let included = view.tasks.into_iter().filter(|task| walk.includes(&task.name, || task.jobs));
            let mut names: Vec<_> = included.map(|task| task.name).collect();
            names.sort_by_cached_key(|name| (name.to_ascii_lowercase(), name.clone()));
            names.truncate(walk.limit);
            names
        });
        QueryReply { position, is_stale, result }
    }
}

impl TaskChoice {
    pub(super) fn only(&self) -> Option<&String> {
        if self.names.len() == 1 { self.names.first() } else { None }
    }

    /// A walk over these tasks, which still needs its start and its limit.
    pub(super) fn walk(&self) -> TaskWalk {
        TaskWalk { names: self.names.clone(), ..TaskWalk::default() }
    }
}

impl JobCursor {
    fn first_of(state: usize, task: &str) -> Self {
        Self { state, task: task.to_ascii_lowercase(), partition: Partition::ZERO, seq: Seq::FIRST }
    }
}

/// The lists that one page reads.
const LISTS_MAX: usize = 100;
