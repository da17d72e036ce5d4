//! Lists the jobs of a group that are in one state.
//!
//! The leader finds their positions, and each is then described like a single job. A list is no snapshot: a job whose state changes
//! between the two steps is left out.

use futures_util::future::join_all;
use mortarmq_admin_api::{JobState, JobView, MessageLocation};
use mortarmq_calls::{ErrorCode, Failure, JobAddress, JobFilter, JobPositions, PeekedMessage, queries};
use mortarmq_types::{Partition, Seq};

use super::{JOBS_AT_ONCE, confirmed, hide_ids};
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;

/// The jobs that a page holds.
#[derive(Clone, Copy, Debug)]
pub struct JobSelection {
    pub filter: JobFilter,
    /// The most jobs on the page.
    pub limit: usize,
    /// Whether to read the message of each job, if the caller may consume.
    pub includes_messages: bool,
}

/// One job of a page.
#[derive(Debug)]
pub struct ListedJob {
    pub view: JobView,
    pub message: Option<PeekedMessage>,
}

/// One page of jobs.
#[derive(Debug, Default)]
pub struct JobList {
    pub jobs: Vec<ListedJob>,
    /// The position at which the list continues, if it does.
    pub next: Option<(Partition, Seq)>,
}

impl Queue {
    /// One page of jobs, from the position of `first` on. It needs any grant on the topic, and `read` for their ids.
    ///
    /// # Errors
    /// If the topic or group does not exist, or no leader can confirm the list.
    pub async fn list_jobs(
        &self,
        caller: &Caller,
        first: JobAddress,
        mut selection: JobSelection,
    ) -> Result<JobList, Failure> {
        selection.includes_messages &= caller.rights.may(Action::Read, &first.topic);
        let JobSelection { filter, limit, .. } = selection;
        let JobPositions { topic, group, found, next } = self.find_positions(caller, &first, filter, limit).await?;
        let first = JobAddress { group: Some(group), incarnation: Some(topic), ..first };

        let mut list = JobList { jobs: Vec::new(), next };
        let mut rest = &found[..];
        let mut bytes = 0;
        while !rest.is_empty() {
            // Start small and follow the sizes so far, to read few large messages that the page cannot hold.
            let count = list.jobs.len();
            let fitting = (PAGE_BYTES.saturating_sub(bytes) * count / bytes.max(1)).clamp(2, JOBS_AT_ONCE);
            let width = if selection.includes_messages { fitting } else { JOBS_AT_ONCE };
            let (chunk, later) = rest.split_at(width.min(rest.len()));
            rest = later;

            let jobs = chunk.iter().map(|&(partition, seq)| JobAddress { partition, seq, ..first.clone() });
            let described = join_all(jobs.map(|job| self.describe_listed(caller, job, selection))).await;
            for (&(partition, seq), job) in chunk.iter().zip(described) {
                let Some(job) = job? else { continue };
                bytes += job.message.as_ref().map_or(0, |message| message.record.body().len());
                list.jobs.push(job);

                if bytes >= PAGE_BYTES {
                    return Ok(JobList { next: Some((partition, seq.next())), ..list });
                }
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
        selection: JobSelection,
    ) -> Result<Option<ListedJob>, Failure> {
        let found = match selection.filter {
            JobFilter::Pending => self.describe_in(caller, job, JobState::Pending).await?,
            JobFilter::Delayed => self.describe_in(caller, job, JobState::Delayed).await?,
            JobFilter::Retrying => self.describe_in(caller, job, JobState::Retrying).await?,
            JobFilter::Running => self.describe_in(caller, job, JobState::Running).await?,
            JobFilter::Dead => self.describe_dead(caller, job.clone()).await?.map(|view| (view, Some(job.seq))),
        };
        let Some((mut view, dead_letter)) = found else { return Ok(None) };
        // The address names the topic's incarnation, as that of an id does, although the caller has no id.
        if !caller.rights.may(Action::Read, &view.topic) {
            hide_ids(&mut view);
        }

        let message = if selection.includes_messages { self.message_of(&view, dead_letter).await? } else { None };
        Ok(Some(ListedJob { view, message }))
    }

    /// Describes a job that is in `state`, with the dead letter from which it was redriven.
    async fn describe_in(
        &self,
        caller: &Caller,
        job: JobAddress,
        state: JobState,
    ) -> Result<Option<(JobView, Option<Seq>)>, Failure> {
        let reply = self.query(caller, queries::Job { job }).await;
        match confirmed(reply) {
            Ok(job) => Ok((job.view.state == state).then_some((job.view, job.redriven_from))),
            // In a topic without groups, retention has removed the job since the search.
            Err(failure) if failure.code == ErrorCode::UnknownJob => Ok(None),
            Err(failure) => Err(failure),
        }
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
        if view.state == JobState::Ended {
            // The job died in a deleted group of the same name.
            let cause = Some(info.reason);
            return Ok(Some(JobView { attempts: info.attempts, cause, dead_letter: Some(location), ..view }));
        }
        Ok((view.dead_letter == Some(location)).then_some(view))
    }
}

/// The queries that one page may take. Each examines a few thousand messages.
const SEARCHES_MAX: usize = 64;
/// A page ends with the message that reaches this size, as a peek does.
pub(super) const PAGE_BYTES: usize = 4 << 20;
