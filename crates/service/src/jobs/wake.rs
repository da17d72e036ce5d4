//! Runs a postponed job early, once the jobs that it waits for have ended, or it has got a signal.
//!
//! A wait for jobs of the job's own shard is replicated, and that shard's leader ends it. No leader sees the jobs of another shard, so
//! this node watches those, only in its memory. The delay is then the guarantee and the wake only saves time, so a watch may give up
//! for any reason. An early wake is harmless, because the job checks again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{AdminOperation, Failure, JobAddress, JobChange, JobPositions, Query, Receipt, Settlement};
use mortarmq_shard::command::JobAction;
use mortarmq_shard::family::Key;
use mortarmq_shard::parents::JobRun;
use mortarmq_shard::{Rule, SettleKind};
use mortarmq_types::{Partition, Seq};

use crate::access::login::Caller;
use crate::messages::random_id;
use crate::queue::Queue;
use crate::work::PATIENCE;

/// A postponement.
#[derive(Clone, Copy, Debug)]
pub struct Postponed<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    /// The lease that it ends.
    pub receipt: Receipt,
    /// The settle that [`Queue::wait_for`] has returned.
    pub kind: &'a SettleKind,
}

/// The events that end a postponement early.
#[derive(Clone, Copy, Debug)]
pub struct Wake<'a> {
    /// The end of all the jobs with these ids, unless there are none.
    pub until: &'a [String],
    /// Any signal to the job.
    pub on_signal: bool,
}

/// Jobs of the topic and group of one address.
type Awaited = (JobAddress, Vec<(Partition, Seq)>);

impl Queue {
    /// The settle that postpones a job of `topic` until its wake, for at most `delay_ms`. A job in `until` that is unknown, or hidden
    /// from the caller, counts as ended. [`Self::wake_after`] must follow the settle.
    ///
    /// # Errors
    /// For a wait for a signal, while a node of the previous release could lead.
    pub async fn wait_for(
        &self,
        caller: &Caller,
        topic: &str,
        delay_ms: u64,
        wake: Wake<'_>,
    ) -> Result<SettleKind, Failure> {
        let Wake { until, on_signal } = wake;
        if on_signal {
            self.require(Rule::SignalsAndOutput)?;
        }

        Ok(match self.find_in_shard(caller, topic, until).await {
            // All of the jobs have ended. With `on_signal`, an empty list would mean that there were none.
            Some(jobs) if jobs.is_empty() && on_signal && !until.is_empty() => SettleKind::Release,
            Some(jobs) => SettleKind::Await { delay_ms, jobs: jobs.into(), on_signal },
            None if on_signal => {
                SettleKind::Await { delay_ms: delay_ms.min(CHECK_INTERVAL_MS), jobs: [].into(), on_signal }
            }
            None => SettleKind::Postpone { delay_ms: delay_ms.min(CHECK_INTERVAL_MS) },
        })
    }

    /// The jobs with these ids, if the leader of a topic's shard can watch them all.
    async fn find_in_shard(&self, caller: &Caller, topic: &str, ids: &[String]) -> Option<Vec<JobRun>> {
        let ids = ids.iter().filter_map(|id| MessageId::parse(id)).collect();
        let by_topic = tokio::time::timeout(PATIENCE, self.find_awaited(caller, ids)).await.ok()?.ok()?;

        let placement = self.backend.placement();
        let shard_of = |topic: &str| placement.as_ref().map(|table| table.shard_for(&Key::Name(topic.to_owned())));
        if !self.has(Rule::ParentsKnowChildren) || by_topic.keys().any(|it| shard_of(it) != shard_of(topic)) {
            return None;
        }

        let mut jobs = Vec::new();
        for (of, positions) in by_topic.into_values() {
            let topic = of.incarnation.expect("an id names an incarnation");
            jobs.extend(positions.into_iter().map(|(partition, seq)| (topic, partition, seq)));
        }
        Some(JobRun::covering(jobs))
    }

    /// If a postponement has been committed, and the leader does not watch the jobs in `until`, does so for as long as its delay lasts.
    pub fn wake_after(
        self: &Arc<Self>,
        caller: &Caller,
        postponed: Postponed<'_>,
        settlement: Settlement,
        until: &[String],
    ) {
        // The node that got an earlier copy of the request may be gone.
        if !matches!(settlement, Settlement::Done | Settlement::Retried | Settlement::Duplicate) {
            return;
        }

        let Postponed { topic, group, receipt: Receipt { partition, seq, .. }, kind } = postponed;
        let delay_ms = match *kind {
            SettleKind::Postpone { delay_ms } => delay_ms,
            SettleKind::Await { delay_ms, ref jobs, on_signal: true } if jobs.is_empty() => delay_ms,
            _ => return,
        };
        let weight = u32::try_from(until.len()).unwrap_or(u32::MAX).max(WATCH_WEIGHT_MIN);
        let Ok(permit) = Arc::clone(&self.watched_jobs).try_acquire_many_owned(weight) else { return };
        let Some(incarnation) = self.catalog().topic(topic).map(|listing| Some(listing.id)) else { return };

        let job = JobAddress { topic: topic.to_owned(), group: Some(group.to_owned()), partition, seq, incarnation };
        let until = until.iter().filter_map(|id| MessageId::parse(id)).collect();
        let (queue, caller) = (Arc::clone(self), caller.clone());
        tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                _ = tokio::time::timeout(Duration::from_millis(delay_ms), queue.watch(&caller, job, until)) => {}
                () = queue.stop_requested() => {}
            }
        });
    }

    async fn watch(&self, caller: &Caller, job: JobAddress, until: Vec<MessageId>) -> Result<(), Failure> {
        for (of, jobs) in Box::pin(self.find_awaited(caller, until)).await?.into_values() {
            self.await_all(of, jobs).await;
        }

        let action = JobAction::Reschedule { delay_ms: 0 };
        let change = JobChange { job, action, request_id: random_id()?, tree_caller: None };
        Box::pin(self.run_for_worker(AdminOperation::Job(change), None)).await.map(drop)
    }

    async fn find_awaited(&self, caller: &Caller, ids: Vec<MessageId>) -> Result<BTreeMap<String, Awaited>, Failure> {
        let mut by_topic: BTreeMap<String, Awaited> = BTreeMap::new();
        for id in ids {
            match self.find_job(id, None).await {
                Ok(job) if !self.is_hidden(caller, &job.topic) => {
                    let position = (job.partition, job.seq);
                    by_topic.entry(job.topic.clone()).or_insert_with(|| (job, Vec::new())).1.push(position);
                }
                Err(failure) if failure.is_temporary() => return Err(failure),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(by_topic)
    }

    /// Waits for one job at a time, so that the end of any other costs the leader nothing. Jobs tend to end in order, so it takes the last.
    async fn await_all(&self, of: JobAddress, mut open: Vec<(Partition, Seq)>) {
        let ended = |jobs, waits| self.until_confirmed(Query::EndedJobs { of: of.clone(), jobs, waits });

        while let Some(last) = open.pop() {
            let _: Result<JobPositions, _> = ended(vec![last], true).await.result;
            if open.is_empty() {
                return;
            }

            let Ok(JobPositions { mut found, .. }) = ended(open.clone(), false).await.result else { return };
            found.sort_unstable();
            open.retain(|job| found.binary_search(job).is_err());
        }
    }
}

/// How late a job can be whose watch has given up.
const CHECK_INTERVAL_MS: u64 = 5 * 60_000;
/// The jobs that a node watches at once.
pub(crate) const WATCHED_JOBS_MAX: usize = 1_000_000;
/// A watch of fewer jobs counts as this many, because it takes a few kilobytes by itself.
const WATCH_WEIGHT_MIN: u32 = 20;
