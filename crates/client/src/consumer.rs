//! The `Consumer` handle: receives a consumer group's messages by push or pull.

use std::sync::Arc;

use mortarmq_wire::Outcome;
use tokio::sync::{Mutex, Notify, oneshot};

use crate::client::{Handle, closed};
use crate::delivery::Delivery;
use crate::engine::Next;
use crate::errors::ClientError;
use crate::event::Event;
use crate::options::PullOptions;

/// A consumer in a consumer group, created by [`Client::consumer`](crate::Client::consumer).
///
/// The broker leases each message to one consumer in the group. The consumer holds the message until it settles it (for
/// example with [`Delivery::ack`]) or loses the lease. By default, leases are renewed automatically, including those of
/// prefetched messages.
///
/// There are three ways to receive messages:
///
/// - [`run`](Self::run) calls a handler for each message, with bounded concurrency.
/// - [`next`](Self::next) returns one delivery at a time, and [`next_event`](Self::next_event) also changes of ownership.
/// - [`pull`](Self::pull) fetches a batch on demand.
///
/// # Ordering
///
/// Messages with the same key are returned one at a time, each after the previous one is settled (guarantee P8).
/// Messages with different keys, or without a key, do not wait for each other.
///
/// # Reconnection
///
/// After a reconnect, the consumer resumes its session and keeps its leases. The broker resends the deliveries that
/// were lost in transit, and no delivery is returned twice. If the outage outlasts the group's `session_ms`, the
/// consumer rejoins the group, and the messages it held are redelivered with the cause `consumer_lost`.
///
/// # Shutdown
///
/// Dropping the consumer releases its unsettled messages and leaves the group in the background. Call
/// [`close`](Self::close) to wait for that.
#[derive(Debug)]
pub struct Consumer {
    handle: Arc<Handle>,
    subscription: u32,
    ready: Arc<Notify>,
    /// Serializes pulls: the protocol allows one open pull per subscription.
    pulls: Mutex<()>,
}

impl Consumer {
    pub(crate) fn new(handle: Arc<Handle>, subscription: u32, ready: Arc<Notify>) -> Self {
        Self { handle, subscription, ready, pulls: Mutex::new(()) }
    }

    /// Waits for the next delivery. Returns `None` once the client is closed.
    ///
    /// This method is cancel safe: if the future is dropped, no delivery is lost.
    ///
    /// # Errors
    /// Yields an error if the consumer has stopped, for example because the topic was deleted, the broker rejected the
    /// subscription, or the client gave up reconnecting. Later calls return `None`.
    pub async fn next(&mut self) -> Option<Result<Delivery, ClientError>> {
        loop {
            match self.wait_for_event(false).await? {
                Ok(Event::Delivery(delivery)) => return Some(Ok(delivery)),
                Ok(Event::Assigned(_) | Event::Revoked(_)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Like [`next`](Self::next), but also reports the partitions that an [exclusive](crate::ConsumerOptions::exclusive) group
    /// assigns to this consumer and revokes from it. Use only this method if you need them: the others discard those events.
    ///
    /// When the connection is lost, all partitions are reported as revoked. Those that the consumer still owns are assigned again
    /// after it has reconnected.
    ///
    /// # Errors
    /// Same as [`Self::next`].
    pub async fn next_event(&mut self) -> Option<Result<Event, ClientError>> {
        self.wait_for_event(true).await
    }

    async fn wait_for_event(&self, wants_changes: bool) -> Option<Result<Event, ClientError>> {
        loop {
            match self.take_next(wants_changes) {
                Next::Event(event) => return Some(Ok(event)),
                Next::Error(error) => return Some(Err(error)),
                Next::End => return None,
                // `Notify` stores a permit, so a wake-up since `take_next` is not missed.
                Next::Wait => self.ready.notified().await,
            }
        }
    }

    /// Fetches up to [`PullOptions::max_messages`] messages.
    ///
    /// Set [`ConsumerOptions::credit_messages`](crate::ConsumerOptions::credit_messages) to `Some(0)` so that the
    /// broker does not also push messages. If messages are already buffered, they are returned without a request.
    /// Otherwise the broker waits up to [`PullOptions::wait_ms`], and the result is empty if none arrive. A message is
    /// held back for a later pull while an earlier message with the same key is unsettled.
    ///
    /// This method is cancel safe: messages that arrive for a canceled pull are returned by the next one.
    ///
    /// # Errors
    /// Fails if `max_messages` is 0, the next message is larger than `max_bytes`, or the consumer has stopped.
    pub async fn pull(&self, options: PullOptions) -> Result<Vec<Delivery>, ClientError> {
        let _turn = self.pulls.lock().await;
        let here = self.take_ready(options.max_messages)?;
        if !here.is_empty() {
            return Ok(here);
        }
        let (reply, answer) = oneshot::channel();
        self.handle.shared.with(|engine| engine.pull(self.subscription, options, reply))?;
        answer.await.unwrap_or_else(|_| Err(closed(Outcome::Unknown)))?;
        self.take_ready(options.max_messages)
    }

    /// Sets the prefetch window: how many unsettled messages and bytes the broker may push to this consumer.
    ///
    /// `None` uses the group's setting. `Some(0)` messages pauses pushes until the window is raised again. Messages
    /// that are already buffered are not released.
    ///
    /// # Errors
    /// Fails if the consumer has stopped.
    pub fn set_credit(&self, messages: Option<u16>, bytes: Option<u32>) -> Result<(), ClientError> {
        self.handle.shared.with(|engine| engine.set_credit(self.subscription, messages, bytes))
    }

    /// Leaves the group and waits for the broker to confirm.
    ///
    /// Pending settles and transactions complete first. All other messages are released, including those that are still being
    /// processed.
    ///
    /// # Errors
    /// Fails if the consumer or the client stops before the broker confirms.
    pub async fn close(self) -> Result<(), ClientError> {
        let (reply, answer) = oneshot::channel();
        self.handle.shared.with(|engine| engine.close_subscription(self.subscription, Some(reply)));
        // A dropped sender means that the subscription had already ended, so there is nothing to release.
        answer.await.unwrap_or(Ok(()))
    }

    fn take_ready(&self, max_messages: u16) -> Result<Vec<Delivery>, ClientError> {
        let mut taken = Vec::new();
        while taken.len() < usize::from(max_messages) {
            match self.take_next(false) {
                Next::Event(Event::Delivery(delivery)) => taken.push(delivery),
                Next::Event(Event::Assigned(_) | Event::Revoked(_)) => {}
                Next::Error(error) => return Err(error),
                Next::End | Next::Wait => break,
            }
        }
        Ok(taken)
    }

    fn take_next(&self, wants_changes: bool) -> Next {
        self.handle.shared.with(|engine| engine.next_event(self.subscription, wants_changes))
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.handle.shared.with(|engine| engine.close_subscription(self.subscription, None));
    }
}
