//! Finishes the cancels of [children](super::children) whose node has stopped. The shard of each canceled parent remembers them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_calls::{AdminOperation, FromResponse, JobAddress, OpenCancel, Query};
use mortarmq_shard::Rule;
use mortarmq_shard::command::JobAction;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::TreeCancel;
use crate::access::login::Caller;
use crate::queue::Queue;

/// An open cancel, as the node that finishes them sees it.
enum Progress {
    /// Its own node has until this time.
    Awaited(Instant),
    Running(JoinHandle<()>),
}

impl Queue {
    /// Finishes open cancels whenever this node `leads` the cluster, until it stops. Two nodes may safely work on one, but each then counts
    /// only its own part. So a cancel is left to its node until that has responded, unless this node has only just begun to lead.
    pub async fn finish_cancels(self: Arc<Self>, leads: impl Fn() -> bool) {
        let mut known = BTreeMap::new();
        let mut grace = Duration::ZERO;
        while self.refuse_if_stopping().is_ok() {
            tokio::time::sleep(PERIOD).await;
            if !leads() || !self.has(Rule::ParentsKnowChildren) {
                grace = Duration::ZERO;
                continue;
            }

            let reply = self.run_survey(Query::OpenCancels, true).await;
            let Ok(open) = reply.result.and_then(Vec::<OpenCancel>::from_response) else { continue };
            known = BTreeMap::from_iter(open.into_iter().map(|cancel| {
                let job = cancel.job.clone();
                let progress = match known.remove(&job).unwrap_or(Progress::Awaited(Instant::now() + grace)) {
                    Progress::Awaited(until) if until <= Instant::now() => {
                        Progress::Running(tokio::spawn(Arc::clone(&self).finish_cancel(cancel)))
                    }
                    Progress::Running(task) if task.is_finished() => Progress::Awaited(Instant::now()),
                    unchanged => unchanged,
                };
                (job, progress)
            }));
            if !reply.is_stale {
                grace = TreeCancel::RESPONSE_TIME_MAX;
            }
        }
    }

    async fn finish_cancel(self: Arc<Self>, OpenCancel { job, terms }: OpenCancel) {
        let _permit = self.tree_changes.acquire().await;
        let caller = Caller { rights: self.rights_named(&terms.caller), address: Ipv4Addr::UNSPECIFIED.into() };
        let action = if terms.stops_running { JobAction::CancelRunning } else { JobAction::Cancel };

        let terms = TreeCancel { action, is_requested: false };
        if let Err(failure) = self.cancel_tree(&caller, job.clone(), terms, &watch::Sender::new(None)).await
            && !failure.is_temporary()
        {
            let JobAddress { topic, partition, seq, .. } = &job;
            tracing::warn!(topic, %partition, %seq, error = failure.message, "a cancel cannot reach the job's children");
            self.close_cancel(job).await;
        }
    }

    /// If this fails, the cancel is only repeated.
    pub(super) async fn close_cancel(&self, job: JobAddress) {
        _ = self.run_operation(AdminOperation::CloseCancel(job), None).await;
    }
}

const PERIOD: Duration = Duration::from_secs(1);
