//! Lists the jobs of a group that are in one state.
//!
//! The leader finds their positions, and each is then described like a single job. A list is no snapshot: a job whose state changes
//! between the two steps is left out.

use futures_util::future::join_all;
use mortarmq_admin_api::{JobState, JobView, MessageLocation};
use mortarmq_calls::{ErrorCode, Failure, JobAddress, JobFilter, JobPositions, queries};
use mortarmq_types::{Partition, Seq};

use super::{JOBS_AT_ONCE, confirmed};
use crate::access::login::Caller;
use crate::queue::Queue;

/// One page of jobs.
#[derive(Debug, Default)]
pub struct JobList {
    pub jobs: Vec<JobView>,
    /// The position at which the list continues, if it does.
    pub next: Option<(Partition, Seq)>,
}

impl Queue {
    /// Up to `limit` jobs, from the position of `first` on. It needs any grant on the topic.
    ///
    /// # Errors
    /// If the topic or group does not exist, or no leader can confirm the list.
    pub async fn list_jobs(
        &self,
        caller: &Caller,
        first: JobAddress,
        filter: JobFilter,
        limit: usize,
    ) -> Result<JobList, Failure> {
        let JobPositions { topic, group, found, next } = self.find_positions(caller, &first, filter, limit).await?;
        let first = JobAddress { group: Some(group), incarnation: Some(topic), ..first };

        let mut list = JobList { jobs: Vec::new(), next };
        for chunk in found.chunks(JOBS_AT_ONCE) {
            let jobs = chunk.iter().map(|&(partition, seq)| JobAddress { partition, seq, ..first.clone() });
            for view in join_all(jobs.map(|job| self.describe_listed(caller, job, filter))).await {
                list.jobs.extend(view?);
            }
        }
        Ok(list)
    }

    async fn find_positions(
        &self,
        caller: &Caller,
        first: &JobAddress,
        filter: JobFilter,
        limit: usize,
    ) -> Result<JobPositions, Failure> {
        let mut all = confirmed(self.query(caller, queries::JobList { first: first.clone(), filter, limit }).await)?;

        for _ in 1..SEARCHES_MAX {
            let Some((partition, seq)) = all.next.filter(|_| all.found.len() < limit) else { break };
            let first = JobAddress { partition, seq, incarnation: Some(all.topic), ..first.clone() };
            let query = queries::JobList { first, filter, limit: limit - all.found.len() };

            let more = confirmed(self.query(caller, query).await)?;
            all.found.extend(more.found);
            all.next = more.next;
        }
        Ok(all)
    }

    /// Describes a job, unless it no longer belongs to the list.
    async fn describe_listed(
        &self,
        caller: &Caller,
        job: JobAddress,
        filter: JobFilter,
    ) -> Result<Option<JobView>, Failure> {
        let state = match filter {
            JobFilter::Delayed | JobFilter::Retrying => JobState::Scheduled,
            JobFilter::Running => JobState::Leased,
            JobFilter::Dead => return self.describe_dead(caller, job).await,
        };

        let view = confirmed(self.query(caller, queries::Job { job }).await)?.view;
        Ok((view.state == state).then_some(view))
    }

    /// Describes the job of a dead letter, unless it failed in another group or has run again.
    async fn describe_dead(&self, caller: &Caller, dead_letter: JobAddress) -> Result<Option<JobView>, Failure> {
        let JobAddress { ref topic, ref group, partition, seq, .. } = dead_letter;
        let page = confirmed(
            self.run_query(queries::DeadLetters { topic: topic.clone(), partition, from: seq, max: 1 }).await,
        )?;

        let path = format!("{topic}/{}", group.as_deref().unwrap_or_default());
        let Some(info) = page.dead_letters.into_iter().next().map(|found| found.info) else { return Ok(None) };
        if info.origin.path != path {
            return Ok(None);
        }

        let job = JobAddress { seq: Seq::new(info.origin.sequence), ..dead_letter };
        let view = match self.query(caller, queries::Job { job }).await.result {
            Ok(job) => job.view,
            // The group was created again, and starts after the message.
            Err(failure) if failure.code == ErrorCode::UnknownJob => return Ok(None),
            Err(failure) => return Err(failure),
        };

        let location = MessageLocation { topic: page.topic, partition: partition.get(), sequence: seq.get() };
        if view.state == JobState::Settled {
            // The dead letter has outlived the job's history.
            let cause = Some(info.reason);
            return Ok(Some(JobView { attempts: info.attempts, cause, dead_letter: Some(location), ..view }));
        }
        Ok((view.dead_letter == Some(location)).then_some(view))
    }
}

/// The queries that one page may take. Each examines a few thousand messages.
const SEARCHES_MAX: usize = 64;
