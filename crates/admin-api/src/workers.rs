//! `GET /v1/workers`: the live task workers.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Totals over the selected workers, and one page of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct WorkersView {
    /// The number of selected workers.
    pub total: u64,
    /// The slots of those that report them.
    pub slots: u64,
    /// The jobs that they run.
    pub running: u64,
    /// The page, ordered by app, host and id.
    pub workers: Vec<TaskWorker>,
}

/// One run of a task worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TaskWorker {
    /// The id that it chose at its start.
    pub id: String,
    /// The host name in `client`, or else its address.
    pub host: String,
    /// The process id in `client`.
    pub pid: Option<u32>,
    /// The IP address of the worker, or of its proxy.
    pub address: String,
    /// The name of its credential; empty without one.
    pub user: String,
    /// The start of its `X-Narad-Client` header.
    pub client: String,
    /// The name of its app.
    pub app: Option<String>,
    /// The time since its last heartbeat.
    pub last_seen_ms: u64,
    /// The number of jobs that it can run at once, if it reports that.
    pub slots: Option<u64>,
    /// `slots` minus `running`.
    pub free_slots: Option<u64>,
    /// The number of tasks that it serves.
    pub task_count: u64,
    /// The first 20 of its tasks, by name.
    pub tasks: Vec<String>,
    /// The number of jobs that it runs.
    pub running: u64,
    /// The 20 of its jobs that have run longest, oldest first.
    pub jobs: Vec<RunningJob>,
}

/// A job that a worker runs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct RunningJob {
    /// The job's id.
    pub id: Option<String>,
    /// The job's task.
    pub task: String,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// The time since this attempt started; `null` if that was before the node's start.
    pub running_ms: Option<u64>,
}

impl TaskWorker {
    /// The most tasks, and the most jobs, that one worker lists.
    pub const LISTED_MAX: usize = 20;

    /// Adds what another shard knows of the same worker.
    pub fn add(&mut self, more: Self) {
        self.last_seen_ms = self.last_seen_ms.min(more.last_seen_ms);
        self.task_count += more.task_count;
        self.running += more.running;
        self.free_slots = self.slots.map(|slots| slots.saturating_sub(self.running));

        self.tasks.extend(more.tasks);
        self.tasks.sort();
        self.tasks.truncate(Self::LISTED_MAX);

        self.jobs.extend(more.jobs);
        self.jobs.sort_by_key(|job| Reverse(job.running_ms.unwrap_or(u64::MAX)));
        self.jobs.truncate(Self::LISTED_MAX);
    }
}
