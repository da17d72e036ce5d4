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
        selection: JobSelection,
    ) -> Result<JobList, Failure> {
        let (found, next) = self.find_positions(caller, first, selection).await?;
        let positions: Vec<_> = found.into_iter().map(|job| (selection.filter, job)).collect();

        let (jobs, described) = self.describe_page(caller, &positions, selection.includes_messages).await?;
        let cut = positions.get(described).map(|(_, job)| (job.partition, job.seq));
        Ok(JobList { jobs, next: cut.or(next) })
    }

    /// The addresses of a page's jobs, and the position after them.
    pub(super) async fn find_positions(
        &self,
        caller: &Caller,
        first: JobAddress,
        JobSelection { filter, limit, .. }: JobSelection,
    ) -> Result<(Vec<JobAddress>, Option<(Partition, Seq)>), Failure> {
        let mut all = confirmed(self.query(caller, queries::JobList { first: first.clone(), filter, limit }).await)?;

        for _ in 1..SEARCHES_MAX {
            let Some((partition, seq)) = all.next.filter(|_| all.found.len() < limit) else { break };
            let first = JobAddress { partition, seq, incarnation: Some(all.topic), ..first.clone() };
            let query = queries::JobList { first, filter, limit: limit - all.found.len() };

            let more = confirmed(self.query(caller, query).await)?;
            all.found.extend(more.found);
            all.next = more.next;
        }

        let JobPositions { topic, group, found, next } = all;
        let first = JobAddress { group: Some(group), incarnation: Some(topic), ..first };
        Ok((found.into_iter().map(|(partition, seq)| JobAddress { partition, seq, ..first.clone() }).collect(), next))
    }

    /// Describes jobs until their messages fill a page. Also returns the number of positions that it has covered.
    pub(super) async fn describe_page(
        &self,
        caller: &Caller,
        positions: &[(JobFilter, JobAddress)],
        includes_messages: bool,
    ) -> Result<(Vec<ListedJob>, usize), Failure> {
        let mut jobs = Vec::new();
        let (mut covered, mut bytes) = (0, 0);
        while covered < positions.len() {
            // Start small and follow the sizes so far, to read few large messages that the page cannot hold.
            let fitting = ((PAGE_BYTES - bytes) * jobs.len() / bytes.max(1)).clamp(2, JOBS_AT_ONCE);
            let width = if includes_messages { fitting } else { JOBS_AT_ONCE };
            let chunk = positions[covered..].iter().take(width);

            let described = chunk.map(|(filter, job)| self.describe_listed(caller, *filter, job, includes_messages));
            for job in join_all(described).await {
                covered += 1;
                let Some(job) = job? else { continue };
                bytes += job.message.as_ref().map_or(0, |message| message.record.body().len());
                jobs.push(job);

                if bytes >= PAGE_BYTES {
                    return Ok((jobs, covered));
                }
            }
        }
        Ok((jobs, covered))
    }

    /// Describes a job, unless it no longer belongs to the list.
    async fn describe_listed(
        &self,
        caller: &Caller,
        filter: JobFilter,
        job: &JobAddress,
        includes_messages: bool,
    ) -> Result<Option<ListedJob>, Failure> {
        let found = match filter {
            JobFilter::Dead => self.describe_dead(caller, job.clone()).await?.map(|view| (view, Some(job.seq))),
            JobFilter::Pending | JobFilter::Delayed | JobFilter::Retrying | JobFilter::Running => {
                self.status_in_list(caller, job.clone()).await?.filter(|(view, _)| view.state == filter.state())
            }
        };
        let Some((view, dead_letter)) = found else { return Ok(None) };
        self.listed(caller, view, dead_letter, includes_messages).await.map(Some)
    }

    /// A job as the caller may see it. `dead_letter` holds its message, if retention has removed the original.
    pub(super) async fn listed(
        &self,
        caller: &Caller,
        mut view: JobView,
        dead_letter: Option<Seq>,
        includes_message: bool,
    ) -> Result<ListedJob, Failure> {
        // The address names the topic's incarnation, as that of an id does, although the caller has no id.
        if !caller.rights.may(Action::Read, &view.topic) {
            hide_ids(&mut view);
            return Ok(ListedJob { view, message: None });
        }

        let message = if includes_message { self.message_of(&view, dead_letter).await? } else { None };
        Ok(ListedJob { view, message })
    }

    /// A job's status, and the dead letter that it has become or was redriven from; `None` if the job has gone.
    pub(super) async fn status_in_list(
        &self,
        caller: &Caller,
        job: JobAddress,
    ) -> Result<Option<(JobView, Option<Seq>)>, Failure> {
        match confirmed(self.query(caller, queries::Job { job }).await) {
            Ok(job) => {
                let dead_letter = job.dead_letter();
                Ok(Some((job.view, dead_letter)))
            }
            // Retention has removed the job since it was found, or its topic was deleted.
            Err(failure) if matches!(failure.code, ErrorCode::UnknownJob | ErrorCode::UnknownTopic) => Ok(None),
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
