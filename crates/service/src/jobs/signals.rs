//! Sends a signal to a job, and reads its signals.
//!
//! Only a read of the ledger knows which signal of a name is the first. So a sender reads after its commit to learn the winner, and also
//! before it, so that a repeat or a flood writes nothing.

use mortarmq_admin_api::JobView;
use mortarmq_calls::{AdminOperation, Failure, JobAddress, JobSignals, SignalsClosed, queries};
use mortarmq_shard::Rule;
use mortarmq_shard::ledger::{SaveError, Signal, UNUSED_SIGNALS_MAX};
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};
use serde_json::Value;

use super::{confirmed, require_producer_or_reader};
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;

/// What has become of a signal.
#[derive(Clone, Debug)]
pub enum SignalOutcome {
    /// The job has a signal of this name.
    Stored {
        /// Whether that has the sender's value.
        is_accepted: bool,
        json: String,
    },
    /// The job will not run again.
    Ended(Box<JobView>),
}

impl Queue {
    /// Stores a signal, unless the job has one of its name. It is safe to repeat, also after the job has used it and ended.
    ///
    /// # Errors
    /// Unless the caller may produce, and has the job's id or may read. With the outcome `unknown`, the signal may be stored.
    pub async fn signal_job(
        &self,
        caller: &Caller,
        mut job: JobAddress,
        signal: Signal<'_>,
    ) -> Result<(Position, SignalOutcome), Failure> {
        caller.require(Action::Produce, &job.topic)?;
        require_producer_or_reader(caller, &job)?;
        self.check_lock(caller, &job.topic).await?;
        self.require(Rule::SignalsAndOutput)?;
        let detail = encode(signal)?;
        // The commit must not reach a later topic of the same name.
        if job.incarnation.is_none() {
            job.incarnation = Some(self.current_listing(&job.topic).await?.id);
        }

        let (mut position, mut found) = self.find_signal(&job, signal.name).await?;
        if found.signals.is_empty() && found.closed.is_none() {
            self.run_for_worker(AdminOperation::Signal { job: job.clone(), detail }, None).await?;
            let unknown = |failure| Failure { outcome: Outcome::Unknown, ..failure };
            (position, found) = self.find_signal(&job, signal.name).await.map_err(unknown)?;
        }

        let first = found.signals.pop().and_then(|first| first.json);
        let is_accepted = first.as_deref().is_some_and(|json| is_same_value(json, signal.json));
        let has_ended = found.closed == Some(SignalsClosed::Ended);
        match first {
            Some(json) if is_accepted || !has_ended => Ok((position, SignalOutcome::Stored { is_accepted, json })),
            None if !has_ended => Err(too_many_signals()),
            Some(_) | None => {
                let (position, response) = self.current_job(caller, &job).await?;
                Ok((position, SignalOutcome::Ended(response.view.into())))
            }
        }
    }

    /// A job's signal of one name, or else its unused and latest signals. A worker waits by it, so it is never stale.
    ///
    /// # Errors
    /// Unless the caller may read.
    pub async fn job_signals(
        &self,
        caller: &Caller,
        query: queries::Signals,
    ) -> Result<(Position, JobSignals), Failure> {
        self.require(Rule::SignalsAndOutput)?;
        let reply = self.query(caller, query).await;
        Ok((reply.position, confirmed(reply)?))
    }

    async fn find_signal(&self, job: &JobAddress, name: &str) -> Result<(Position, JobSignals), Failure> {
        let reply = self.run_query(queries::Signals { job: job.clone(), name: Some(name.to_owned()) }).await;
        Ok((reply.position, confirmed(reply)?))
    }
}

fn encode(signal: Signal<'_>) -> Result<String, Failure> {
    if matches!(signal.name, "." | "..") {
        let text = "invalid signal name: most HTTP clients remove . and .. from a path";
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }
    signal.encode().map_err(|error| match error {
        SaveError::Name => Failure::new(ErrorCode::MalformedPayload, format!("invalid signal name: {error}")),
        SaveError::TooLarge { .. } => Failure::new(ErrorCode::TooLarge, format!("cannot store the signal: {error}")),
    })
}

/// A sender in another language may space or order the same value differently.
fn is_same_value(one: &str, other: &str) -> bool {
    let parse = |json| serde_json::from_str::<Value>(json).ok();
    one == other || parse(one).is_some_and(|one| Some(one) == parse(other))
}

fn too_many_signals() -> Failure {
    let text = format!("the job has {UNUSED_SIGNALS_MAX} unused signals, which is the limit; this one was not stored");
    Failure::new(ErrorCode::TooLarge, text)
}
