//! Waits for the end of a job.

use std::time::Duration;

use mortarmq_calls::{Call, Failure, JobAddress, JobResponse, Query, QueryReply, queries};
use mortarmq_wire::{ErrorCode, Outcome};

use super::hide_texts;
use crate::access::login::Caller;
use crate::admin::as_query_reply;
use crate::queue::{Queue, stopping};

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
        caller.require_visible(&job.topic)?;
        self.check_lock(caller, &job.topic).await?;
        let _permit = self.job_waits.admit(caller, 1)?;

        let ended = tokio::select! {
            biased;
            ended = tokio::time::timeout(wait, self.job_end(&job)) => ended.ok(),
            () = self.stop_requested() => return Err(stopping(Outcome::Refused)),
        };

        // The credential may have been revoked during the wait.
        let caller = &self.refresh(caller).await?;
        let Some(mut reply) = ended else { return Ok(self.query(caller, queries::Job { job }).await) };
        caller.require_visible(&job.topic)?;
        caller.check_lock(&self.catalog(), &job.topic)?;

        if let Ok(response) = &mut reply.result {
            hide_texts(caller, &self.catalog(), response);
        }
        Ok(reply)
    }

    /// The query takes no slot, because it can wait for long and its response is small.
    async fn job_end(&self, job: &JobAddress) -> QueryReply<Box<JobResponse>> {
        loop {
            let call = Call::Query(Query::JobEnd(job.clone()));
            let reply: QueryReply<Box<JobResponse>> = as_query_reply(self.call(call, Outcome::Refused).await).typed();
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
