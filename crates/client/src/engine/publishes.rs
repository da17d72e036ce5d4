//! Queues publishes and transactions. A transaction is an entry of a producer stream that also names a subscription.

use tokio::sync::oneshot;

use super::effects::{BatchResult, PublishResult, Weight};
use super::producer_stream::Acks;
use super::{Engine, closed};
use crate::delivery::Delivery;
use crate::errors::ClientError;
use crate::message::Message;

impl Engine {
    pub(crate) fn publish(
        &mut self,
        line: u32,
        message: &Message<'_>,
        weight: Weight,
        reply: oneshot::Sender<PublishResult>,
    ) -> Result<(), ClientError> {
        self.check_open()?;
        let line = self.lines.get_mut(&line).ok_or_else(closed)?;
        line.publish(message, &mut self.scratch, weight, reply)?;
        line.pump(&mut self.link, &self.subscriptions);
        Ok(())
    }

    pub(crate) fn publish_batch(
        &mut self,
        line: u32,
        messages: &[Message<'_>],
        weight: Weight,
        reply: oneshot::Sender<BatchResult>,
    ) -> Result<(), ClientError> {
        self.check_open()?;
        let line = self.lines.get_mut(&line).ok_or_else(closed)?;
        line.publish_batch(messages, &mut self.scratch, weight, reply)?;
        line.pump(&mut self.link, &self.subscriptions);
        Ok(())
    }

    /// Queues a transaction for deliveries of one subscription. A client that is closing still accepts it, as it does a settle.
    pub(crate) fn transact(
        &mut self,
        (line, subscription): (u32, u32),
        (messages, deliveries): (&[Message<'_>], &[&Delivery]),
        weight: Weight,
        reply: oneshot::Sender<BatchResult>,
    ) -> Result<(), ClientError> {
        self.open_consumer(subscription)?.check_current(deliveries)?;
        let (line, source) = (self.lines.get_mut(&line), self.subscriptions.get_mut(&subscription));
        let (line, source) = line.zip(source).ok_or_else(closed)?;
        let acks = Acks::new(subscription, source.session(), deliveries, source.event_builder());
        line.transact(messages, acks, &mut self.scratch, weight, reply)?;
        source.begin_transaction(deliveries);
        line.pump(&mut self.link, &self.subscriptions);
        Ok(())
    }

    /// Tells the subscriptions about the transactions that have a result.
    pub(super) fn end_transactions(&mut self) {
        for (acks, is_committed) in self.lines.values_mut().flat_map(|line| line.ended_transactions.drain(..)) {
            if let Some(source) = self.subscriptions.get_mut(&acks.subscription) {
                source.end_transaction(&acks.items, is_committed);
            }
        }
    }
}
