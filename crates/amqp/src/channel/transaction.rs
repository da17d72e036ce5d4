//! `tx.select`, `tx.commit` and `tx.rollback`. The settles of a transaction stay with the channel's deliveries.

use std::mem::take;

use amq_protocol::protocol::{AMQPClass, tx};
use mortarmq_shard::command::ITEMS_MAX;

use super::methods::Step;
use super::publish::Message;
use super::{Channel, Frames, Upstream};
use crate::Exception;

/// The work since the last commit or rollback.
#[derive(Default)]
pub(super) struct Transaction {
    messages: Vec<Message>,
    /// The number of messages and settled deliveries.
    items: usize,
    payload_bytes: usize,
    pub(super) held_bytes: usize,
}

impl Transaction {
    pub(super) fn add_message(&mut self, message: Message) -> Result<(), Exception> {
        self.payload_bytes += message.payload_bytes();
        self.held_bytes += message.held_bytes();
        self.messages.push(message);
        self.add_items(1)
    }

    pub(super) fn add_items(&mut self, count: usize) -> Result<(), Exception> {
        self.items += count;
        if self.items <= ITEMS_MAX && self.payload_bytes <= PAYLOAD_MAX_BYTES {
            return Ok(());
        }

        Err(Exception::precondition_failed(format_args!(
            "a transaction holds at most {ITEMS_MAX} publishes and acks, and {} MiB; commit more often",
            PAYLOAD_MAX_BYTES >> 20
        )))
    }
}

impl<U: Upstream> Channel<U> {
    pub(super) fn select_transactions(&mut self, frames: &mut Frames<'_>) -> Result<(), Exception> {
        if self.publisher.has_confirms() {
            return Err(Exception::precondition_failed("cannot switch from confirm to tx mode; use another channel"));
        }

        self.transaction.get_or_insert_default();
        frames.method(&AMQPClass::Tx(tx::AMQPMethod::SelectOk(tx::SelectOk {})));
        Ok(())
    }

    pub(super) fn commit(&mut self) -> Result<(), Exception> {
        let transaction = self.take_transaction()?;
        if transaction.items > 0 {
            self.publisher.commit(self.members.by_group(self.deliveries.staged()), transaction.messages);
        }

        self.step = Some(Step::Commit);
        Ok(())
    }

    pub(super) fn finish_commit(&mut self, frames: &mut Frames<'_>) {
        self.deliveries.handle_committed(&mut self.members);
        frames.method(&AMQPClass::Tx(tx::AMQPMethod::CommitOk(tx::CommitOk {})));
    }

    pub(super) fn roll_back(&mut self, frames: &mut Frames<'_>) -> Result<(), Exception> {
        self.take_transaction()?;
        self.deliveries.roll_back();

        frames.method(&AMQPClass::Tx(tx::AMQPMethod::RollbackOk(tx::RollbackOk {})));
        Ok(())
    }

    fn take_transaction(&mut self) -> Result<Transaction, Exception> {
        let not_selected = || Exception::precondition_failed("channel is not transactional; send tx.select first");
        self.transaction.as_mut().map(take).ok_or_else(not_selected)
    }
}

const PAYLOAD_MAX_BYTES: usize = 16 << 20;
