//! Lists the jobs of all tasks, state by state and task by task. The counts of the tasks show which lists are worth reading.

use mortarmq_admin_api::JobCounts;
use mortarmq_calls::{ErrorCode, Failure, JobAddress, JobFilter, TaskSelection};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_types::{Partition, Seq};

use super::confirmed;
use super::list::{JobSelection, ListedJob, PAGE_BYTES};
use crate::access::login::Caller;
use crate::queue::Queue;
use crate::tasks::Window;

/// The jobs that a page over several tasks holds.
#[derive(Clone, Debug)]
pub struct TaskJobSelection {
    /// The name of the only task to list.
    pub task: Option<String>,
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
        let TaskJobSelection { task, filters, from, limit, includes_messages } = selection;
        let all = Window { offset: 0, limit: usize::MAX, is_partial: false };
        let mut tasks =
            confirmed(self.tasks(caller, TaskSelection { name: task, ..TaskSelection::default() }, all).await)?;
        // The exclusive queue of another user must not fail the whole list.
        tasks.tasks.retain(|task| caller.check_lock(&self.catalog(), &task.name).is_ok());

        let mut lists = Vec::new();
        for (state, filter) in filters.into_iter().enumerate() {
            for task in tasks.tasks.iter().filter(|task| count_of(task.jobs, filter) > 0) {
                lists.extend(start_of(state, &task.name, from.as_ref()).map(|start| (filter, &task.name, start)));
            }
        }

        let mut page = TaskJobs::default();
        let mut bytes = 0;
        for (number, (filter, name, start)) in lists.into_iter().enumerate() {
            if page.jobs.len() >= limit || bytes >= PAGE_BYTES || number == LISTS_MAX {
                return Ok(TaskJobs { next: Some(start), ..page });
            }

            let JobCursor { partition, seq, .. } = start;
            let group = Some(QUEUE_GROUP.to_owned());
            let first = JobAddress { topic: name.clone(), group, partition, seq, incarnation: None };
            let selection = JobSelection { filter, limit: limit - page.jobs.len(), includes_messages };
            let list = match self.list_jobs(caller, first, selection).await {
                // The task was deleted after it was counted.
                Err(failure) if failure.code == ErrorCode::UnknownTopic => continue,
                list => list?,
            };

            bytes += list.jobs.iter().flat_map(|job| &job.message).map(|it| it.record.body().len()).sum::<usize>();
            page.jobs.extend(list.jobs);
            if let Some((partition, seq)) = list.next {
                return Ok(TaskJobs { next: Some(JobCursor { partition, seq, ..start }), ..page });
            }
        }
        Ok(page)
    }
}

/// The position at which a page starts in the list of one state and task; `None` if that list lies before the page.
fn start_of(state: usize, task: &str, from: Option<&JobCursor>) -> Option<JobCursor> {
    let first = JobCursor { state, task: task.to_ascii_lowercase(), partition: Partition::ZERO, seq: Seq::FIRST };
    match from {
        Some(from) if (from.state, &from.task) == (state, &first.task) => Some(from.clone()),
        Some(from) if *from > first => None,
        Some(_) | None => Some(first),
    }
}

const fn count_of(jobs: JobCounts, filter: JobFilter) -> u64 {
    match filter {
        JobFilter::Pending => jobs.pending,
        JobFilter::Delayed => jobs.delayed,
        JobFilter::Retrying => jobs.retrying,
        JobFilter::Running => jobs.running,
        JobFilter::Dead => jobs.dead,
    }
}

/// The lists that one page reads, one after the other.
const LISTS_MAX: usize = 100;
