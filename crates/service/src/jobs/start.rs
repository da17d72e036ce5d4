//! Starts the children of a running job, in one commit with the saved value that names them.

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{Failure, JobAddress, Receipt};
use mortarmq_shard::Rule;
use mortarmq_shard::command::StartStep;
use mortarmq_shard::ledger::{SavedValue, StartedChildren};
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};

use super::confirmed;
use crate::access::login::Caller;
use crate::messages::Publish;
use crate::queue::Queue;
use crate::transactions::{Acks, Transacted};

/// The lease of a running job.
#[derive(Clone, Copy, Debug)]
pub struct RunningJob<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    pub receipt: Receipt,
}

impl Queue {
    /// Stores messages in `target` as the children of a job's step, and returns their ids. A repeat returns the same ids for as long as
    /// the lease lives.
    ///
    /// # Errors
    /// `STALE_OWNER` if the lease has ended or the job is canceled. With the outcome `unknown`, all children are stored or none.
    pub async fn start_children(
        &self,
        caller: &Caller,
        RunningJob { topic, group, receipt }: RunningJob<'_>,
        step: &StartStep,
        target: &str,
        children: &Publish,
    ) -> Result<(Position, Vec<MessageId>), Failure> {
        check_start(step, children)?;
        self.require(Rule::ParentsKnowChildren)?;

        let acks = Acks { topic, group, receipts: &[receipt], result: None };
        match self.run_transaction(caller, acks, Some(step), target, children).await? {
            Some(Transacted::Stored(stored)) => {
                let id_of = self.job_ids(stored.topic);
                Ok((stored.position, stored.messages.iter().map(|child| id_of(child.partition, child.seq)).collect()))
            }
            Some(Transacted::AlreadyAcked { .. }) | None => {
                let Receipt { partition, seq, .. } = receipt;
                let (topic, group) = (topic.to_owned(), Some(group.to_owned()));
                self.started_before(JobAddress { topic, group, partition, seq, incarnation: None }, &step.name).await
            }
        }
    }

    /// The children that an earlier copy of a request has stored.
    async fn started_before(&self, job: JobAddress, name: &str) -> Result<(Position, Vec<MessageId>), Failure> {
        let reply = self.run_query(super::saved::named(job, name)).await;
        let position = reply.position;
        let saved = confirmed(reply).map_err(|failure| Failure { outcome: Outcome::Unknown, ..failure })?;

        let Some(started) = saved.values.first().and_then(|(_, text)| StartedChildren::decode(text)) else {
            let text =
                "nothing was stored: the job has ended, or this lease has had a start with this number or a higher one";
            return Err(Failure::new(ErrorCode::StaleOwner, text));
        };
        Ok((position, self.ids_of(&started).await?))
    }

    /// The ids of a step's children.
    pub(super) async fn ids_of(&self, started: &StartedChildren<'_>) -> Result<Vec<MessageId>, Failure> {
        self.confirm_ids(started.topic).await?;

        let id_of = self.job_ids(started.topic);
        Ok(started.jobs.iter().map(|(partition, seq)| id_of(*partition, *seq)).collect())
    }
}

fn check_start(step: &StartStep, children: &Publish) -> Result<(), Failure> {
    let problem = if let Err(error) = (SavedValue { number: step.number, name: &step.name, json: "" }).encode() {
        format!("invalid name: {error}")
    } else if step.digest.len() > DIGEST_BYTES_MAX || !step.digest.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        format!("a digest has at most {DIGEST_BYTES_MAX} letters and digits")
    } else if children.producer.is_some() || children.messages.iter().any(|child| child.idempotency_key.is_some()) {
        // A deduplicated message would be the job of somebody else, which the parent's cancel must not reach.
        "children take no idempotency key and no producer id, because a start is safe to repeat".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::MalformedPayload, problem))
}

const DIGEST_BYTES_MAX: usize = 64;
