//! Reads the message of a job.

use mortarmq_admin_api::JobView;
use mortarmq_calls::{ErrorCode, Failure, PeekedMessage, QueryReply, queries};
use mortarmq_shard::dead_letter::DEAD_LETTER_HEADERS;
use mortarmq_types::{Partition, Seq};

use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// A job's message, or else its copy in `dead_letter`. Returns `None` if both are trimmed or corrupt.
    pub(super) async fn message_of(
        &self,
        caller: &Caller,
        job: &JobView,
        dead_letter: Option<Seq>,
    ) -> Result<Option<PeekedMessage>, Failure> {
        let partition = Partition::new(job.partition);
        let query = queries::Peek { topic: job.topic.clone(), partition, from: Seq::new(job.sequence), max: 1 };
        let found = unless_corrupt(self.query(caller, query).await)?.and_then(|mut page| page.messages.pop());

        // A peek skips trimmed messages, and the topic's name may have passed to a new topic.
        if let Some(original) = found.filter(|message| message.id == job.id && !message.is_past_retention) {
            return Ok(Some(original));
        }

        let Some(from) = dead_letter else { return Ok(None) };
        let query = queries::DeadLetters { topic: job.topic.clone(), partition, from, max: 1 };
        let found = unless_corrupt(self.query(caller, query).await)?.and_then(|mut page| page.dead_letters.pop());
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
