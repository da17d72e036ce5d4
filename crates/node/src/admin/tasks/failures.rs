//! Tells a failing task from the healthy retries of a few jobs, and finds its commonest error.
//!
//! Of each job's failures only the first counts, or a few jobs that fail again and again would outweigh all others.

use std::collections::VecDeque;

use mortarmq_admin_api::{CommonError, JobCounts};
use mortarmq_shard::State;
use mortarmq_shard::ledger::LedgerEvent;
use mortarmq_types::{ClusterTime, Partition, Seq, TopicIncarnation, WallTime};

use super::trend::Trend;
use crate::api::views::trace::message_id;
use crate::search::errors::ErrorLine;

/// The recent failures of one task.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The successes, and the first failure of each job.
    trend: Trend,
    /// The first failed attempt since the last success, and the number of such attempts.
    streak: Option<(ClusterTime, u64)>,
    last_failed_at: ClusterTime,
    /// The latest failures, oldest first.
    errors: VecDeque<Error>,
    /// The latest jobs that have failed [`REPEATED_ATTEMPTS`] times, oldest first. They may have ended since.
    repeaters: VecDeque<(Partition, Seq)>,
}

/// One failure, or several alike that came together.
#[derive(Debug)]
struct Error {
    line: ErrorLine,
    count: u32,
    job: (Partition, Seq),
    at: ClusterTime,
    wall: WallTime,
}

impl Failures {
    #[inline]
    pub(super) fn add_successes(&mut self, count: u32) {
        self.streak = None;
        self.trend.add_successes(count);
    }

    pub(super) fn add_failures(&mut self, now: ClusterTime, count: u32, is_first_attempt: bool) {
        self.last_failed_at = now;
        self.streak.get_or_insert((now, 0)).1 += u64::from(count);
        if is_first_attempt {
            self.trend.add_failures(now, count);
        }
    }

    pub(super) fn add_error(&mut self, state: &State, job: (Partition, Seq), event: &LedgerEvent, text: &str) {
        if self.errors.len() == ERRORS_MAX {
            self.errors.pop_front();
        }
        let line = ErrorLine::of(text);
        self.errors.push_back(Error { line, count: event.count, job, at: state.time, wall: state.wall });

        if event.attempt.get() >= REPEATED_ATTEMPTS && !self.repeaters.contains(&job) {
            if self.repeaters.len() == REPEATERS_MAX {
                self.repeaters.pop_front();
            }
            self.repeaters.push_back(job);
        }
    }

    /// Forgets failures that are over, so that they do not count against later jobs.
    pub(super) fn expire(&mut self, now: ClusterTime, jobs: JobCounts) {
        self.trend.decay();
        if jobs.retrying > 0 || now.since_ms(self.last_failed_at) < QUIET_MS {
            return;
        }

        // A retry that is due, or runs, is not counted as retrying.
        if jobs.pending + jobs.running == 0 {
            self.trend = Trend::default();
            self.streak = None;
            self.repeaters.clear();
        }
        while self.errors.pop_front_if(|error| now.since_ms(error.at) >= ERROR_KEPT_MS).is_some() {}
    }

    /// For how long the task has been failing, if that is a finding. `recently_dead` counts the deaths of the last [`QUIET_MS`].
    pub(super) fn failing_ms(
        &self,
        now: ClusterTime,
        jobs: JobCounts,
        recently_dead: impl FnOnce() -> u64,
    ) -> Option<u64> {
        if jobs.retrying == 0 && now.since_ms(self.last_failed_at) >= QUIET_MS {
            return None;
        }

        let unfinished = jobs.pending + jobs.retrying + jobs.running;
        if let Some(since) = self.trend.failing_since(now)
            && now.since_ms(since) >= FAILING_MS
            && unfinished + recently_dead() >= u64::from(JOBS_MIN)
        {
            return Some(now.since_ms(since));
        }

        // A task with few jobs, such as one with a schedule, shows a bad deploy only by never succeeding.
        let (since, attempts) = self.streak?;
        let is_hopeless = unfinished > 0 && attempts >= u64::from(JOBS_MIN) && now.since_ms(since) >= STREAK_MS;
        is_hopeless.then(|| now.since_ms(since))
    }

    /// The commonest of the latest errors. Of equally common ones, it is the latest.
    pub(super) fn commonest(&self, state: &State, topic: TopicIncarnation) -> Option<CommonError> {
        // The errors from before a bad deploy say nothing about it.
        let since = self.trend.failing_since(state.time);
        let from = since.map_or(0, |since| self.errors.partition_point(|error| error.at < since));
        let errors = || self.errors.range(from.saturating_sub(JOBS_MIN as usize)..);
        let count_of =
            |group: &str| errors().filter(|error| error.line.group == group).map(|error| u64::from(error.count)).sum();

        let latest = errors().max_by_key::<u64, _>(|error| count_of(&error.line.group))?;
        Some(CommonError {
            text: latest.line.text.clone(),
            group: latest.line.group.clone(),
            count: count_of(&latest.line.group),
            of: errors().map(|error| u64::from(error.count)).sum(),
            last_at_ms: latest.wall.get(),
            job_id: message_id(state, topic, latest.job.0, latest.job.1),
        })
    }

    pub(super) fn repeaters(&self) -> impl Iterator<Item = (Partition, Seq)> {
        self.repeaters.iter().copied()
    }
}

/// Fewer jobs than this are "a few".
const JOBS_MIN: u32 = 8;
/// Outlasts a short outage of a service that the jobs call.
const FAILING_MS: u64 = 20_000;
const STREAK_MS: u64 = 600_000;
/// The time after which a task without retries and failures has recovered.
pub(super) const QUIET_MS: u64 = 300_000;
/// The failures from which a job is not expected to succeed soon.
pub(super) const REPEATED_ATTEMPTS: u32 = 4;
const REPEATERS_MAX: usize = 16;
/// Takes at most 18 KiB for a task.
const ERRORS_MAX: usize = 32;
const ERROR_KEPT_MS: u64 = 3_600_000;
