//! The progress of a job, from its saved values `progress` and `waiting_for`.

use std::time::Duration;

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{Failure, JobAddress};
use mortarmq_shard::ledger::PROGRESS;
use mortarmq_types::Position;

use super::confirmed;
use super::saved::{WAITING_FOR, named};
use crate::access::login::Caller;
use crate::queue::Queue;

/// How far a job has come.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The JSON text of its value `progress`, if it has saved one.
    pub value: Option<String>,
    /// The number of jobs of its latest wait that have ended, are unknown, or are hidden from the caller.
    pub ended: usize,
    /// The number of all jobs of that wait.
    pub total: usize,
}

impl Queue {
    /// The progress of a job. It reads no result.
    ///
    /// # Errors
    /// Unless the caller may produce or read.
    pub async fn progress(&self, caller: &Caller, job: JobAddress) -> Result<(Position, Progress), Failure> {
        let (_, value) = self.saved_value(caller, job.clone(), PROGRESS).await?;
        let (position, awaited) = self.saved_value(caller, job, WAITING_FOR).await?;
        let ids: Vec<String> = awaited.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();

        let mut known = Vec::new();
        for id in ids.iter().filter_map(|id| MessageId::parse(id)) {
            match self.find_job(id, None).await {
                Ok(job) => known.push(job),
                Err(failure) if failure.is_temporary() => return Err(failure),
                Err(_) => {}
            }
        }

        known.retain(|job| !self.is_hidden(caller, &job.topic));
        let unfinished = known.len() - self.await_jobs(caller, &known, Duration::ZERO).await?.len();
        Ok((position, Progress { value, ended: ids.len() - unfinished, total: ids.len() }))
    }

    async fn saved_value(
        &self,
        caller: &Caller,
        job: JobAddress,
        name: &str,
    ) -> Result<(Position, Option<String>), Failure> {
        let reply = self.saved_values(caller, named(job, name)).await?;
        Ok((reply.position, confirmed(reply)?.values.pop().map(|(_, json)| json)))
    }
}
