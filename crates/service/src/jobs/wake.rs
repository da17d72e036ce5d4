//! Runs a postponed job early, once the jobs that it waits for have ended.
//!
//! A watch is only in this node's memory. The delay is the guarantee and the wake only saves time, so a watch may give up for any
//! reason. An early wake is as harmless, because the job checks again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{AdminOperation, Failure, JobAddress, JobChange, JobPositions, Query, Receipt, Settlement};
use mortarmq_shard::command::JobAction;
use mortarmq_types::{Partition, Seq};

use crate::access::login::Caller;
use crate::messages::random_id;
use crate::queue::Queue;

/// A postponement.
#[derive(Clone, Copy, Debug)]
pub struct Postponed<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    /// The lease that it ends.
    pub receipt: Receipt,
    pub delay_ms: u64,
}

/// Jobs of the topic and group of one address.
type Awaited = (JobAddress, Vec<(Partition, Seq)>);

impl Queue {
    /// If a postponement has been committed, watches the jobs in `until` for as long as its delay lasts. One that is unknown, or hidden
    /// from the caller, counts as ended.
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

        let Postponed { topic, group, receipt: Receipt { partition, seq, .. }, delay_ms } = postponed;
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

        let change = JobChange { job, action: JobAction::Reschedule { delay_ms: 0 }, request_id: random_id()? };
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

/// The jobs that a node watches at once.
pub(crate) const WATCHED_JOBS_MAX: usize = 1_000_000;
/// A watch of fewer jobs counts as this many, because it takes a few kilobytes by itself.
const WATCH_WEIGHT_MIN: u32 = 20;
