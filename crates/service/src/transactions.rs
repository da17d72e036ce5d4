//! Transactions: acks and a publish in one commit. A lease can be acked only once, so a repeat needs no producer id to be safe.

use std::sync::Arc;

use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{Call, CallResponse, Failure, GroupName, Receipt, Settlement};
use mortarmq_shard::Listing;
use mortarmq_shard::command::{ITEMS_MAX, StartStep};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::access::login::Caller;
use crate::messages::{Publish, Stored, check_group, encode_bodies};
use crate::queue::Queue;
use crate::replies::resolve_reply_address;

/// The leases that a transaction acks.
#[derive(Clone, Copy, Debug)]
pub struct Acks<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    /// At least one lease.
    pub receipts: &'a [Receipt],
    /// The [encoded](mortarmq_shard::ledger::JobResult) result of the job, if there is exactly one.
    pub result: Option<&'a str>,
}

/// The result of a transaction.
#[derive(Clone, Debug)]
pub enum Transacted {
    /// This request committed it.
    Stored(Stored),
    /// Nothing changed, because all the leases were acked before.
    AlreadyAcked {
        /// Whether each was acked by a transaction; `None` for leases from before apply version 3.
        is_committed: Option<bool>,
    },
}

impl Queue {
    /// Acks leases and stores messages in `target`, or does neither.
    ///
    /// # Errors
    /// With the outcome `refused`, nothing has changed and the leases go on. With `unknown`, everything or nothing has (P2).
    pub async fn transact(
        &self,
        caller: &Caller,
        acks: Acks<'_>,
        target: &str,
        publish: &Publish,
    ) -> Result<Transacted, Failure> {
        self.run_transaction(caller, acks, None, target, publish).await?.ok_or_else(|| {
            let text =
                "the messages are acked, probably by this request: the leader changed before it reported the result";
            Failure::new(ErrorCode::QuorumLost, text)
        })
    }

    /// As [`Self::transact`]. With `start`, the lease goes on. Returns `None` if an interrupted attempt may have committed it.
    pub(crate) async fn run_transaction(
        &self,
        caller: &Caller,
        acks: Acks<'_>,
        start: Option<&StartStep>,
        target: &str,
        publish: &Publish,
    ) -> Result<Option<Transacted>, Failure> {
        let target = &*resolve_reply_address(target);
        caller.require_move(acks.topic, target)?;
        check_group(acks.group)?;
        if acks.receipts.is_empty() || acks.receipts.len() + publish.messages.len() > ITEMS_MAX {
            let text =
                format!("a transaction has at least one ack, and at most {ITEMS_MAX} acks and messages together");
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }
        self.refuse_if_stopping()?;
        let _permit = self.produces.admit(caller, publish.messages.len())?;
        let bodies = &encode_bodies(caller, publish)?;
        let attempt = |source: Arc<Listing>, listing: Arc<Listing>| async move {
            caller.check_lock(&self.catalog(), acks.topic)?;

            let run = self.validated_run(target, &listing, publish, bodies).await?;
            let group = GroupName { topic: source.id, name: acks.group.to_owned() };
            let (acks, result) = (acks.receipts.to_vec(), acks.result.map(str::to_owned));
            let start = start.cloned().map(Box::new);
            let reply = self.call(Call::Transaction { group, acks, run, result, start }, Outcome::Unknown).await;
            let response = reply.result?;
            self.confirm_ids(listing.id).await?;

            Ok(Some(match response {
                CallResponse::Published(messages) => Transacted::Stored(Stored {
                    position: reply.position,
                    topic: listing.id,
                    topic_name: target.to_owned(),
                    messages,
                }),
                CallResponse::AlreadyAcked { is_committed } => {
                    Transacted::AlreadyAcked { is_committed: Some(is_committed) }
                }
                CallResponse::Settled(results) if results == [Settlement::Duplicate] => {
                    Transacted::AlreadyAcked { is_committed: None }
                }
                CallResponse::Settled(_) => return Ok(None),
                _ => return Err(unexpected_response()),
            }))
        };
        let with_source =
            |source: Arc<Listing>| self.with_listing(target, move |listing| attempt(Arc::clone(&source), listing));
        match self.with_listing(acks.topic, with_source).await {
            Err(failure) => Err(Box::pin(self.blame_message(target, publish, failure)).await),
            done => done,
        }
    }
}
