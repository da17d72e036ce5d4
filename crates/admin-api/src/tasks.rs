//! `GET /v1/tasks`: tasks with their jobs, failures and times. A task is a topic that a task worker has declared, or that has the
//! preset `jobs`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Totals over the selected tasks, and one page of them.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TasksView {
    /// The number of selected tasks.
    pub total: u64,
    /// The jobs of all selected tasks.
    pub jobs: JobCounts,
    /// The number of selected tasks that are failing.
    pub failing: u64,
    /// The page.
    pub tasks: Vec<TaskView>,
    /// The history of all selected tasks together, if it was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<TaskHistory>,
}

/// One task.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TaskView {
    /// The name of its topic.
    pub name: String,
    /// The name of the app that declared it last, if that has one.
    pub app: Option<String>,
    /// The number of live task workers that serve it.
    pub workers: u64,
    /// Whether it is paused.
    pub paused: bool,
    /// Whether it has the finding `failing_task`.
    pub failing: bool,
    /// Its jobs.
    pub jobs: JobCounts,
    /// The age of its oldest pending job; 0 if none. It is sampled, and can be low by a quarter or three seconds.
    pub oldest_pending_ms: u64,
    /// Its attempts in the last hour.
    pub last_hour: TaskActivity,
    /// The commonest error among its recent failures. It needs the `consume` grant.
    pub error: Option<CommonError>,
    /// The schedule that its code declares.
    pub schedule: Option<TaskSchedule>,
}

/// The number of jobs in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct JobCounts {
    /// Jobs that are due, and wait for a worker or for their turn.
    pub pending: u64,
    /// Jobs that are not due yet, including those that sleep or wait for children.
    pub delayed: u64,
    /// Jobs that have failed, and wait for their next attempt.
    pub retrying: u64,
    /// Jobs that a worker holds.
    pub running: u64,
    /// Jobs that have succeeded since the task exists.
    pub done: u64,
    /// Dead jobs that can still be retried.
    pub dead: u64,
    /// Jobs that were canceled since the task exists.
    pub canceled: u64,
    /// Jobs that were dropped for another reason since the task exists, including dead ones that were purged.
    pub dropped: u64,
}

/// The attempts of a task in some period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct TaskActivity {
    /// Attempts that succeeded.
    pub done: u64,
    /// Attempts that failed, including the last one of each dead job.
    pub failed: u64,
    /// Jobs that died.
    pub dead: u64,
    /// The share of the attempts that failed, from 0 to 1; `null` without an attempt.
    pub failure_share: Option<f64>,
    /// The mean duration of an attempt.
    pub run_mean_ms: Option<u64>,
    /// The duration of the longest attempt.
    pub run_max_ms: Option<u64>,
    /// The mean time from when a job was due to its first start.
    pub wait_mean_ms: Option<u64>,
    /// The longest time from when a job was due to its first start.
    pub wait_max_ms: Option<u64>,
}

/// The commonest error among the recent failures of a task. Errors that differ only in numbers and ids count as one.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct CommonError {
    /// The line that names its latest occurrence.
    pub text: String,
    /// Its group, as the filter `error_group` takes it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub group: String,
    /// The number of recent failures with this error.
    pub count: u64,
    /// The number of recent failures that were compared.
    pub of: u64,
    /// When it last occurred, in milliseconds since 1970.
    pub last_at_ms: u64,
    /// The job that last failed with it.
    pub job_id: Option<String>,
}

/// The timing of a task's schedule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TaskSchedule {
    /// Its cron expression.
    pub cron: Option<String>,
    /// The zone of the expression.
    pub time_zone: Option<String>,
    /// Its interval, if it has no expression.
    pub interval_ms: Option<u64>,
    /// Its next occurrence, in milliseconds since 1970.
    pub next_at_ms: u64,
    /// Whether it is paused. `next_at_ms` then has no meaning.
    pub paused: bool,
}

/// The activity of the last hours. Its times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TaskHistory {
    /// The length of a point's period.
    pub step_ms: u64,
    /// The time before which nothing is known.
    pub from_ms: u64,
    /// The current time.
    pub to_ms: u64,
    /// The periods, ascending. One in which nothing happened and no job was pending is left out.
    pub points: Vec<HistoryPoint>,
}

/// One period of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct HistoryPoint {
    /// The start of the period.
    pub at_ms: u64,
    /// Attempts that succeeded.
    pub done: u64,
    /// Attempts that failed.
    pub failed: u64,
    /// Jobs that died.
    pub dead: u64,
    /// The highest sampled number of pending jobs, summed over the tasks.
    pub pending: u64,
    /// The mean duration of an attempt.
    pub run_mean_ms: Option<u64>,
    /// The mean time from when a job was due to its first start.
    pub wait_mean_ms: Option<u64>,
    /// The number of jobs that `wait_mean_ms` covers.
    pub waits: u64,
}

/// The order of a list of tasks. All but `name` descend, and ties are ordered by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, strum::EnumString, ToSchema)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum TaskOrder {
    /// By name.
    #[default]
    Name,
    /// Failing tasks, then those with pending jobs and no worker, then by retrying and dead jobs, and then by pending jobs.
    Attention,
    /// By pending jobs.
    Pending,
    /// By running jobs.
    Running,
    /// By retrying jobs.
    Retrying,
    /// By dead jobs.
    Dead,
    /// By the share of failures in the last hour.
    Failures,
    /// By the mean run time in the last hour.
    RunTime,
    /// By the mean waiting time in the last hour.
    WaitTime,
}

/// The counters of a task since the node started. For metrics only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskMetrics {
    /// Whether it has the finding `failing_task`.
    pub is_failing: bool,
    /// The number of live task workers that serve it.
    pub workers: u64,
    /// Its jobs that wait for their next attempt.
    pub retrying: u64,
    /// Its attempts that failed.
    pub failed: u64,
    /// The durations of its attempts.
    pub runs: Durations,
    /// The times from when its jobs were due to their first start.
    pub waits: Durations,
}

/// A histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// The count for each of [`Self::BOUNDS_MS`], and last that of the longer durations. The counts are not cumulative.
    pub buckets: [u64; Self::BOUNDS_MS.len() + 1],
    /// The sum of all durations.
    pub sum_ms: u64,
}

impl TasksView {
    /// Adds the tasks of another shard, in no particular order.
    pub fn add(&mut self, more: Self) {
        self.total += more.total;
        self.jobs += more.jobs;
        self.failing += more.failing;
        self.tasks.extend(more.tasks);

        if let (Some(history), Some(more)) = (&mut self.history, more.history) {
            history.add(more);
        }
    }
}

impl AddAssign for JobCounts {
    fn add_assign(&mut self, more: Self) {
        self.pending += more.pending;
        self.delayed += more.delayed;
        self.retrying += more.retrying;
        self.running += more.running;
        self.done += more.done;
        self.dead += more.dead;
        self.canceled += more.canceled;
        self.dropped += more.dropped;
    }
}

impl TaskActivity {
    /// Sets `failure_share` from the counts.
    #[must_use]
    pub fn with_failure_share(self) -> Self {
        let share = self.failures_per_mille().and_then(|share| u32::try_from(share).ok());
        Self { failure_share: share.map(|share| f64::from(share) / 1000.0), ..self }
    }

    /// The failures among 1,000 attempts, rounded up so that a single one shows.
    #[must_use]
    pub const fn failures_per_mille(&self) -> Option<u64> {
        match self.done + self.failed {
            0 => None,
            attempts => Some((self.failed * 1000).div_ceil(attempts)),
        }
    }
}

impl TaskHistory {
    fn add(&mut self, more: Self) {
        self.from_ms = self.from_ms.min(more.from_ms);
        self.to_ms = self.to_ms.max(more.to_ms);

        let mut points: BTreeMap<_, _> = self.points.iter().map(|point| (point.at_ms, *point)).collect();
        for point in more.points {
            points.entry(point.at_ms).and_modify(|known| known.add(&point)).or_insert(point);
        }
        self.points = points.into_values().collect();
    }
}

impl HistoryPoint {
    fn add(&mut self, more: &Self) {
        let runs = |point: &Self| (point.run_mean_ms, point.done + point.failed);
        self.run_mean_ms = weighted_mean([runs(self), runs(more)]);
        self.wait_mean_ms = weighted_mean([(self.wait_mean_ms, self.waits), (more.wait_mean_ms, more.waits)]);

        self.done += more.done;
        self.failed += more.failed;
        self.dead += more.dead;
        self.pending += more.pending;
        self.waits += more.waits;
    }
}

impl TaskOrder {
    /// The key by which a task is sorted.
    #[must_use]
    pub fn key(self, task: &TaskView) -> (Reverse<[u64; 4]>, String) {
        let TaskView { jobs, last_hour, .. } = task;
        let by = |value| [value, 0, 0, 0];
        let lacks_worker = jobs.pending > 0 && jobs.running == 0 && task.workers == 0;

        let rank = match self {
            Self::Name => by(0),
            Self::Attention => [task.failing.into(), lacks_worker.into(), jobs.retrying + jobs.dead, jobs.pending],
            Self::Pending => by(jobs.pending),
            Self::Running => by(jobs.running),
            Self::Retrying => by(jobs.retrying),
            Self::Dead => by(jobs.dead),
            Self::Failures => by(last_hour.failures_per_mille().unwrap_or(0)),
            Self::RunTime => by(last_hour.run_mean_ms.unwrap_or(0)),
            Self::WaitTime => by(last_hour.wait_mean_ms.unwrap_or(0)),
        };
        (Reverse(rank), task.name.to_ascii_lowercase())
    }
}

impl Durations {
    /// The inclusive upper bounds of the buckets.
    pub const BOUNDS_MS: [u64; 9] = [10, 50, 250, 1000, 5000, 30_000, 120_000, 600_000, 3_600_000];

    /// Counts one duration.
    pub fn add(&mut self, ms: u64) {
        self.buckets[Self::BOUNDS_MS.partition_point(|bound| *bound < ms)] += 1;
        self.sum_ms = self.sum_ms.saturating_add(ms);
    }
}

/// The mean of several means, each with its number of values.
fn weighted_mean(parts: [(Option<u64>, u64); 2]) -> Option<u64> {
    let known = || parts.into_iter().filter_map(|(mean, count)| Some((mean?, count)));
    let sum = known().map(|(mean, count)| mean.saturating_mul(count)).fold(0, u64::saturating_add);
    sum.checked_div(known().map(|(_, count)| count).sum())
}
