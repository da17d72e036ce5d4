//! The idempotent producer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use mortarmq_types::{CommitIndex, Epoch, Partition, Seq};
use mortarmq_wire::ops::{PublishBatchOk, PublishOk};
use mortarmq_wire::{EncodeError, Outcome};
use tokio::sync::oneshot;

use crate::client::{Handle, closed};
use crate::delivery::Delivery;
use crate::engine::{PublishResult, Window};
use crate::errors::{ClientError, PublishError};
use crate::message::Message;

/// An idempotent producer for one topic, created by [`Client::producer`](crate::Client::producer).
///
/// The producer gives each message a sequence number and retries it until the broker responds. The broker deduplicates
/// by that number, so a retry never stores a message twice (guarantee P3).
///
/// Sends can be pipelined, and messages are stored in the order in which the producer accepted them. If the broker
/// rejects a message, only that message fails; the producer renumbers and resends the later ones.
///
/// Clones share one producer ID and one sequence. Dropping the producer does not cancel the messages it has accepted.
#[derive(Clone, Debug)]
pub struct Producer {
    line: Arc<StreamHandle>,
}

/// State shared by all clones of a producer.
#[derive(Debug)]
struct StreamHandle {
    handle: Arc<Handle>,
    line: u32,
    window: Arc<Window>,
}

/// Confirmation that a message is on disk on a majority of nodes (guarantee P1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// The partition that stores the message.
    pub partition: Partition,
    /// The message's sequence number in that partition.
    pub seq: Seq,
    /// The leader epoch of the response.
    pub epoch: Epoch,
    /// The commit index of the publish.
    pub commit_index: CommitIndex,
    /// Whether the message was already stored, by an earlier attempt or by a publish with the same idempotency key.
    pub deduplicated: bool,
    /// The bytes of the job id, which is a UUID. Only with [`ClientOptions::job_ids`](crate::ClientOptions::job_ids), and not while the
    /// cluster is being upgraded from 0.5.0.
    pub job_id: Option<[u8; 16]>,
}

/// A future that resolves to the result of a [`Producer::send`].
///
/// Dropping it does not cancel the publish.
#[derive(Debug)]
#[must_use = "await the receipt to find out whether the message was stored"]
pub struct Receipt {
    answer: oneshot::Receiver<PublishResult>,
}

impl Producer {
    pub(crate) fn new(handle: Arc<Handle>, line: u32, window: Arc<Window>) -> Self {
        Self { line: Arc::new(StreamHandle { handle, line, window }) }
    }

    /// Queues a message and returns a [`Receipt`] without waiting for the broker.
    ///
    /// This waits only while the producer's window is full:
    /// [`max_outstanding`](crate::ProducerOptions::max_outstanding) messages, or 8 MiB, are unconfirmed.
    ///
    /// # Durability
    /// The message is not known to be durable until the receipt resolves to `Ok`.
    /// # Errors
    /// Fails if the message violates a protocol limit, or if the producer or client has stopped. Nothing is sent and no
    /// sequence number is used.
    pub async fn send(&self, message: Message<'_>) -> Result<Receipt, ClientError> {
        let place = self.line.window.enter(1, message.weight()).await;
        let (reply, answer) = oneshot::channel();
        self.line.handle.shared.with(|engine| engine.publish(self.line.line, &message, place.weight, reply))?;
        place.keep();
        Ok(Receipt { answer })
    }

    /// Publishes a message and waits for the broker to confirm it. To pipeline messages, use [`send`](Self::send).
    ///
    /// # Durability
    /// On `Ok`, the message is on disk on a majority of nodes (guarantee P1).
    /// # Errors
    /// Check [`PublishError::outcome`] to find out whether the message may have been stored.
    pub async fn publish(&self, message: Message<'_>) -> Result<Published, PublishError> {
        self.send(message).await?.await
    }

    /// Publishes 1 to 1024 messages atomically: the broker stores all of them or none.
    ///
    /// # Durability
    /// Same as [`Self::publish`].
    /// # Errors
    /// Same as [`Self::publish`]. The error describes the first rejected message.
    pub async fn publish_batch(&self, messages: &[Message<'_>]) -> Result<Vec<Published>, PublishError> {
        let weight = messages.iter().map(Message::weight).sum();
        let place = self.line.window.enter(messages.len(), weight).await;
        let (reply, answer) = oneshot::channel();
        self.line.handle.shared.with(|engine| engine.publish_batch(self.line.line, messages, place.weight, reply))?;
        place.keep();
        answer.await.unwrap_or_else(|_| Err(closed(Outcome::Unknown).into()))
    }

    /// Publishes messages and acks deliveries in one commit, so that a crash can neither lose nor duplicate the messages.
    ///
    /// The deliveries must come from one consumer of this producer's client. There must be at least one of each, and at most 1024
    /// together. Their leases are renewed until the transaction has a result, even if the consumer is closed. Dropping the future
    /// after its first poll may not cancel it. In a handler of [`Consumer::run`](crate::Consumer::run), return the result with
    /// `.map(drop)`: `Ok` needs no further ack, and `Err` nacks.
    ///
    /// # Durability
    /// On `Ok`, the acks and the messages are on disk on a majority of nodes (guarantees P1 and P6).
    /// # Errors
    /// With the outcome `refused`, nothing has changed and the deliveries can still be settled. `STALE_OWNER` means that a lease
    /// was lost or already acked.
    /// # Panics
    /// If a delivery belongs to another client, or two belong to different consumers.
    pub async fn publish_and_ack(
        &self,
        messages: &[Message<'_>],
        deliveries: &[&Delivery],
    ) -> Result<Vec<Published>, PublishError> {
        let StreamHandle { handle, line, window } = &*self.line;
        let no_delivery = || ClientError::from(EncodeError::BatchCount { field: "TXN item count", found: 0 });
        let subscription = deliveries.first().ok_or_else(no_delivery)?.home.subscription;
        let is_ours = |it: &&Delivery| {
            it.home.shared.as_ptr() == Arc::as_ptr(&handle.shared) && it.home.subscription == subscription
        };
        assert!(
            deliveries.iter().all(is_ours),
            "a transaction acks deliveries of one consumer of its producer's client"
        );
        let place = window.enter(messages.len(), messages.iter().map(Message::weight).sum()).await;
        let (reply, answer) = oneshot::channel();
        handle
            .shared
            .with(|engine| engine.transact((*line, subscription), (messages, deliveries), place.weight, reply))?;
        place.keep();
        let published = answer.await.unwrap_or_else(|_| Err(closed(Outcome::Unknown).into()))?;
        deliveries.iter().for_each(|delivery| delivery.lease.set_committed());
        Ok(published)
    }

    /// Waits until every message sent so far has a result.
    ///
    /// Failures are reported only through each message's receipt. Concurrent sends wait until the flush completes.
    pub async fn flush(&self) {
        self.line.window.empty().await;
    }

    /// Flushes the producer and drops this handle. Clones remain usable.
    pub async fn close(self) {
        self.flush().await;
    }
}

impl Drop for StreamHandle {
    fn drop(&mut self) {
        self.handle.shared.with(|engine| engine.release_line(self.line));
    }
}

impl Future for Receipt {
    type Output = Result<Published, PublishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(answer.unwrap_or_else(|_| Err(closed(Outcome::Unknown).into())))
    }
}

impl Published {
    pub(crate) const fn of(ok: &PublishOk, job_id: Option<[u8; 16]>) -> Self {
        Self {
            partition: ok.partition,
            seq: ok.seq,
            epoch: ok.position.epoch,
            commit_index: ok.position.commit_index,
            deduplicated: ok.deduplicated,
            job_id,
        }
    }

    pub(crate) fn of_batch(ok: &PublishBatchOk<'_>) -> Vec<Self> {
        let position = ok.position;
        let one = |record: mortarmq_wire::ops::RecordOk| Self {
            partition: record.partition,
            seq: record.seq,
            epoch: position.epoch,
            commit_index: position.commit_index,
            deduplicated: record.deduplicated,
            job_id: None,
        };
        ok.records.iter().map(one).collect()
    }
}
