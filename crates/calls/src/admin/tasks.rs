//! The queries about tasks and their workers.

use std::collections::BTreeSet;

use mortarmq_admin_api::{FindingsView, JobCounts, TaskOrder, TaskWorker};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

use crate::JobFilter;

/// The tasks that a query covers, and those that it lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TaskSelection {
    /// The name of the only task to cover.
    pub name: Option<String>,
    /// The topics that the caller may see; `None` for all.
    pub visible: Option<BTreeSet<TopicIncarnation>>,
    /// Text that the name of a task or of its app must contain, in any case.
    pub search: String,
    pub order: TaskOrder,
    /// The most tasks that each shard lists.
    pub limit: usize,
    pub includes_history: bool,
    /// Asks only for the names and job counts of some tasks, without totals. A leader of 0.5.0 ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub walk: Option<TaskWalk>,
}

/// The next tasks that a list or a search of jobs visits, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TaskWalk {
    /// The lowest name, in lower case.
    pub from: String,
    /// The only names; empty for any.
    pub names: BTreeSet<String>,
    /// A state in which each task must have a job.
    pub having: Option<JobFilter>,
    /// The most tasks that each shard lists.
    pub limit: usize,
}

impl TaskWalk {
    /// Whether the walk visits a task, apart from its limit.
    #[must_use]
    pub fn includes(&self, name: &str, jobs: impl FnOnce() -> JobCounts) -> bool {
        (self.names.is_empty() || self.names.contains(name))
            && name.to_ascii_lowercase() >= self.from
            && self.having.is_none_or(|filter| count_of(jobs(), filter) > 0)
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

/// What one shard knows of a worker.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WorkerPart {
    pub worker: TaskWorker,
    /// Whether the worker serves the task that the query names.
    pub serves_task: bool,
}

/// The findings of all kinds that one shard can tell by itself.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TaskFindings {
    pub view: FindingsView,
    /// The jobs for which a parent would wait in vain. It can be in another shard.
    pub stalls: Vec<Stall>,
}

/// A job, or all jobs of a task, that will not end without an operator.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stall {
    pub topic: TopicIncarnation,
    /// The name of the topic.
    pub task: String,
    /// The job; `None` for all.
    pub job: Option<(Partition, Seq)>,
    /// The end of a sentence about such a job, such as "has no worker".
    pub cause: String,
}

/// A job that waits for children of a [`Stall`]. They may have ended, because only their own shard knows.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WaitingParent {
    /// The name of its topic.
    pub task: String,
    /// Its job id.
    pub id: Option<String>,
    pub waited_s: u64,
    /// The index of the stall in the query.
    pub stall: usize,
    /// The ids of some of those children.
    pub children: Vec<String>,
    /// The number of jobs of its task that wait for children of this stall.
    pub parents: u64,
}
