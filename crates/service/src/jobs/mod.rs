//! The operations on jobs: `ids` finds one, `wait` waits for its end, `change` cancels, reschedules or retries it, and `list` pages
//! through many.

mod change;
mod ids;
mod list;
mod wait;

use futures_util::future::join_all;
use mortarmq_calls::{Failure, JobAddress, JobResponse, QueryReply, queries};

pub use self::list::JobList;
use crate::access::Action;
use crate::access::login::Caller;
use crate::messages::Stored;
use crate::queue::{Queue, no_majority};

/// The jobs that one request works on concurrently. They share their commits, and leave slots for other requests.
pub const JOBS_AT_ONCE: usize = 16;

impl Queue {
    /// Whether each message of a publish was deduplicated to a canceled job, which will never run. The publish has succeeded, so a
    /// job whose state cannot be read counts as not canceled.
    pub async fn find_canceled(&self, stored: &Stored) -> Vec<bool> {
        let mut canceled = vec![false; stored.messages.len()];
        let repeats: Vec<_> = (0..canceled.len()).filter(|index| stored.messages[*index].deduplicated).collect();

        for chunk in repeats.chunks(JOBS_AT_ONCE) {
            let replies = join_all(chunk.iter().map(|index| self.run_query(job_query(stored, *index)))).await;
            for (index, reply) in chunk.iter().zip(replies) {
                // Further queries would wait as long, only to fail too.
                let Ok(job) = reply.result else { return canceled };
                canceled[*index] = job.view.state == "canceled";
            }
        }
        canceled
    }
}

/// The response to a query that a further step relies on.
pub(crate) fn confirmed<R>(reply: QueryReply<R>) -> Result<R, Failure> {
    if reply.is_stale { Err(no_majority()) } else { reply.result }
}

fn job_query(stored: &Stored, index: usize) -> queries::Job {
    let message = stored.messages[index];
    let job = JobAddress {
        topic: stored.topic_name.clone(),
        group: None,
        partition: message.partition,
        seq: message.seq,
        incarnation: Some(stored.topic),
    };
    queries::Job { job }
}

/// Removes the texts of a job that the caller may not read. An error often quotes the message, but a result is meant for its producer.
pub(crate) fn hide_texts(caller: &Caller, job: &mut JobResponse) {
    if caller.rights.may(Action::Consume, &job.view.topic) {
        return;
    }

    job.view.last_error = None;
    if !caller.rights.may(Action::Produce, &job.view.topic) {
        job.result = None;
    }
}
