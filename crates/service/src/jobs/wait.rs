//! Waits for the end of a job, or of any of many.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use mortarmq_calls::{Call, Failure, FromResponse, JobAddress, JobPositions, JobResponse, Query, QueryReply, queries};
use mortarmq_wire::{ErrorCode, Outcome};

use super::hide_texts;
use crate::access::login::Caller;
use crate::admin::as_query_reply;
use crate::queue::{Queue, stopping};
use crate::work::PATIENCE;

impl Queue {
    /// The status of a job, as soon as it has ended or else after `wait`. The wait continues through a change of leader or a move.
    ///
    /// # Errors
    /// If the caller may not see the job, or has too many such requests in flight.
    pub async fn await_job(
        &self,
        caller: &Caller,
        job: JobAddress,
        wait: Duration,
    ) -> Result<QueryReply<Box<JobResponse>>, Failure> {
        let (caller, ended) = self.park(caller, &job.topic, Query::JobEnd(job.clone()), wait).await?;
        let Some(mut reply): Option<QueryReply<Box<JobResponse>>> = ended else {
            return Ok(self.query(&caller, queries::Job { job }).await);
        };

        if let Ok(response) = &mut reply.result {
            hide_texts(&caller, &self.catalog(), response, job.is_from_id());
        }
        Ok(reply)
    }

    /// Runs a query that the leader holds, for at most `wait`. The credential may be changed meanwhile, so this also returns the
    /// caller as it is afterwards.
    pub(super) async fn park<R: FromResponse>(
        &self,
        caller: &Caller,
        topic: &str,
        query: Query,
        wait: Duration,
    ) -> Result<(Caller, Option<QueryReply<R>>), Failure> {
        caller.require_visible(topic)?;
        self.check_lock(caller, topic).await?;
        let _permit = self.job_waits.admit(caller, 1)?;

        let reply = tokio::select! {
            biased;
            reply = tokio::time::timeout(wait, self.until_confirmed(query)) => reply.ok(),
            () = self.stop_requested() => return Err(stopping(Outcome::Refused)),
        };

        let caller = self.refresh(caller).await?;
        if reply.is_some() {
            caller.require_visible(topic)?;
            caller.check_lock(&self.catalog(), topic)?;
        }
        Ok((caller, reply))
    }

    /// The indexes of those jobs whose status is final, as soon as there is one or else after `wait`. An error counts as final unless
    /// it is temporary. This reads nothing from disk, and continues through a change of leader or a move.
    ///
    /// # Errors
    /// If the caller has too many such requests in flight, or the node is stopping.
    pub async fn await_jobs(
        &self,
        caller: &Caller,
        jobs: &[JobAddress],
        wait: Duration,
    ) -> Result<Vec<usize>, Failure> {
        let _permit = self.job_waits.admit(caller, jobs.len().div_ceil(JOBS_PER_PERMIT))?;

        let mut by_topic: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (index, job) in jobs.iter().enumerate() {
            by_topic.entry((&job.topic, job.incarnation, &job.group)).or_default().push(index);
        }

        let hidden = by_topic.extract_if(.., |(topic, ..), _| self.is_hidden(caller, topic));
        let mut ended: Vec<_> = hidden.flat_map(|(_, indexes)| indexes).collect();

        if ended.is_empty() && !wait.is_zero() {
            let mut waits: FuturesUnordered<_> =
                by_topic.values().map(|some| self.find_ended(jobs, some, true)).collect();
            ended = tokio::select! {
                biased;
                first = tokio::time::timeout(wait, waits.next()) => first.ok().flatten().unwrap_or_default(),
                () = self.stop_requested() => return Err(stopping(Outcome::Refused)),
            };
            while let Some(Some(more)) = waits.next().now_or_never() {
                ended.extend(more);
            }
        }

        // A short wait may have ended before the leader could respond.
        if ended.is_empty() {
            let checks =
                by_topic.values().map(|some| tokio::time::timeout(PATIENCE, self.find_ended(jobs, some, false)));
            ended.extend(join_all(checks).await.into_iter().flatten().flatten());
        }
        Ok(ended)
    }

    pub(super) fn is_hidden(&self, caller: &Caller, topic: &str) -> bool {
        caller.require_visible(topic).and_then(|()| caller.check_lock(&self.catalog(), topic)).is_err()
    }

    /// Those of the jobs at `indexes`, which share their topic and group, whose status is final.
    async fn find_ended(&self, jobs: &[JobAddress], indexes: &[usize], waits: bool) -> Vec<usize> {
        let position = |index: &usize| (jobs[*index].partition, jobs[*index].seq);
        let query =
            Query::EndedJobs { of: jobs[indexes[0]].clone(), jobs: indexes.iter().map(position).collect(), waits };

        let Ok(JobPositions { found, .. }) = self.until_confirmed(query).await.result else { return indexes.to_vec() };
        let found = BTreeSet::from_iter(found);
        indexes.iter().copied().filter(|index| found.contains(&position(index))).collect()
    }

    /// Repeats a query until a leader with a majority has responded. It takes no slot, because it can wait for long. The limit
    /// on waits bounds the memory of the responses.
    pub(super) async fn until_confirmed<R: FromResponse>(&self, query: Query) -> QueryReply<R> {
        loop {
            let reply: QueryReply<R> =
                as_query_reply(self.call(Call::Query(query.clone()), Outcome::Refused).await).typed();
            if !reply.is_stale && !reply.result.as_ref().is_err_and(is_interruption) {
                return reply;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Whether a change of leader or a move has interrupted the query.
fn is_interruption(failure: &Failure) -> bool {
    failure.lacks_leader() || failure.code == ErrorCode::Backpressure
}

/// The time between two attempts while no leader serves the topic.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// This many awaited jobs take about as much memory as one waiting request, and count as one toward its limit.
const JOBS_PER_PERMIT: usize = 250;
