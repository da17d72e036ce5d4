//! Follows a job: its output, its progress and its changes of state.

use std::time::Duration;

use mortarmq_calls::{EventId, Failure, JobAddress, JobEvents, Query, queries};
use mortarmq_shard::Rule;
use mortarmq_types::Position;

use super::{confirmed, require_producer_or_reader};
use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// A page of the events after one, as soon as there is any or else after `wait`. It continues through a change of leader or a move.
    ///
    /// # Errors
    /// Unless the caller may read, or may produce and has the job's id. `OFFSET_GONE` if the event is not retained.
    pub async fn job_events(
        &self,
        caller: &Caller,
        job: JobAddress,
        after: Option<EventId>,
        wait: Duration,
    ) -> Result<(Position, JobEvents), Failure> {
        require_producer_or_reader(caller, &job)?;
        self.require(Rule::SignalsAndOutput)?;

        let (caller, reply) = match wait {
            Duration::ZERO => (caller.clone(), None),
            _ => self.park(caller, &job.topic, Query::Events { job: job.clone(), after, waits: true }, wait).await?,
        };
        require_producer_or_reader(&caller, &job)?;

        let reply = match reply {
            Some(reply) => reply,
            None => self.query(&caller, queries::Events { job, after, waits: false }).await,
        };
        Ok((reply.position, confirmed(reply)?))
    }
}
