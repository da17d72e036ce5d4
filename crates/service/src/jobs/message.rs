//! Reads the message of a job.

use bytes::Bytes;
use mortarmq_admin_api::JobView;
use mortarmq_calls::{ErrorCode, Failure, JobAddress, PeekedMessage, QueryReply, queries};
use mortarmq_shard::dead_letter::DEAD_LETTER_HEADERS;
use mortarmq_types::{Partition, Seq};

use super::require_producer_or_reader;
use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// The key of a job, which is empty if it has none. A sender needs it to put a signal's value into a store, beside the job's others.
    ///
    /// # Errors
    /// Unless the caller may read, or may produce and has the job's id. `OFFSET_GONE` if the message is not retained.
    pub async fn job_key(&self, caller: &Caller, job: JobAddress) -> Result<Bytes, Failure> {
        require_producer_or_reader(caller, &job)?;
        let (_, response) = self.current_job(caller, &job).await?;

        let message = self.message_of(&response.view, response.dead_letter()).await?;
        message.map(|it| it.key).ok_or_else(|| Failure::new(ErrorCode::OffsetGone, "the job's message is not retained"))
    }

    /// A job's message, or else its copy in `dead_letter`. Returns `None` if both are trimmed or corrupt. It checks no grant.
    pub(super) async fn message_of(
        &self,
        job: &JobView,
        dead_letter: Option<Seq>,
    ) -> Result<Option<PeekedMessage>, Failure> {
        let partition = Partition::new(job.partition);
        let query = queries::Peek { topic: job.topic.clone(), partition, from: Seq::new(job.sequence), max: 1 };
        let found = unless_corrupt(self.run_query(query).await)?.and_then(|mut page| page.messages.pop());

        // A peek skips trimmed messages, and the topic's name may have passed to a new topic.
        if let Some(original) = found.filter(|message| message.id == job.id && !message.is_past_retention) {
            return Ok(Some(original));
        }

        let Some(from) = dead_letter else { return Ok(None) };
        let query = queries::DeadLetters { topic: job.topic.clone(), partition, from, max: 1 };
        let found = unless_corrupt(self.run_query(query).await)?.and_then(|mut page| page.dead_letters.pop());
        let Some(copy) = found.filter(|copy| copy.info.job_id == job.id) else { return Ok(None) };

        let mut message = PeekedMessage { id: job.id.clone(), sequence: job.sequence, ..copy.message };
        message.headers.truncate(message.headers.len().saturating_sub(DEAD_LETTER_HEADERS));
        Ok(Some(message))
    }
}

/// One unreadable record must not fail a whole list.
fn unless_corrupt<R>(reply: QueryReply<R>) -> Result<Option<R>, Failure> {
    match reply.result {
        Err(failure) if failure.code == ErrorCode::Internal => Ok(None),
        result => result.map(Some),
    }
}
