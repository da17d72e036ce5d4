//! Settling a delivery: the settle is queued immediately, and its receipt resolves when the broker has applied it.

use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use mortarmq_wire::Outcome;
use mortarmq_wire::ops::SettleKind;
use tokio::sync::oneshot;

use crate::client::closed;
use crate::delivery::Delivery;
use crate::engine::{Item, SettleResult, Shared};
use crate::errors::SettleError;

/// Methods that settle the delivery or extend its lease. They can be called from any task.
///
/// Each method queues its request immediately. Awaiting the returned [`SettleReceipt`] yields the result, and dropping
/// it does not cancel the request. The client batches settles and retries them across reconnects. Acks may be applied
/// out of order.
impl Delivery {
    /// Acknowledges the message as processed.
    ///
    /// # Durability
    /// When the receipt resolves to `Ok`, the ack is on disk on a majority of nodes, and the group does not receive the
    /// message again unless an operator replays it (guarantee P6).
    /// # Errors
    /// See [`SettleError`].
    pub fn ack(&self) -> SettleReceipt {
        self.settle(Item::of(self, SettleKind::Ack))
    }

    /// Reports that processing failed. The message is redelivered after `delay_ms` milliseconds, or after the group's
    /// backoff if `delay_ms` is 0.
    ///
    /// A nack counts as an attempt. If it was the last attempt, the message becomes a dead letter that stores up to 512
    /// bytes of `error_text`.
    ///
    /// # Errors
    /// See [`SettleError`].
    pub fn nack(&self, delay_ms: u32, error_text: &str) -> SettleReceipt {
        self.settle(Item { delay_ms, ..self.item_with_text(SettleKind::Nack, error_text) })
    }

    /// Moves the message to the dead-letter topic without further attempts, storing up to 512 bytes of `error_text`
    /// with it. Later messages with the same key proceed without it.
    ///
    /// # Errors
    /// See [`SettleError`].
    pub fn dead_letter(&self, error_text: &str) -> SettleReceipt {
        self.settle(self.item_with_text(SettleKind::DeadLetter, error_text))
    }

    /// Releases the message for redelivery to any consumer in the group. This does not count as an attempt.
    ///
    /// # Errors
    /// See [`SettleError`].
    pub fn release(&self) -> SettleReceipt {
        self.settle(Item::of(self, SettleKind::Release))
    }

    /// Renews the lease now. This is needed only if [`ConsumerOptions::renew`](crate::ConsumerOptions::renew) is
    /// `false`.
    ///
    /// # Errors
    /// See [`SettleError`].
    pub fn extend(&self) -> SettleReceipt {
        self.settle(Item::of(self, SettleKind::Progress))
    }

    fn settle(&self, item: Item) -> SettleReceipt {
        let (reply, answer) = oneshot::channel();
        let item = Item { reply: Some(reply), ..item };
        let Some(shared) = self.home.shared.upgrade() else {
            return SettleReceipt { state: State::Failed(Some(closed(Outcome::Refused).into())) };
        };
        let state = match shared.with(|engine| engine.settle(&self.home, item)) {
            Ok(()) => State::Asked(answer),
            Err(error) => State::Failed(Some(error.with_outcome(Outcome::Refused).into())),
        };
        SettleReceipt { state }
    }

    fn item_with_text(&self, kind: SettleKind, error_text: &str) -> Item {
        let cut = error_text.floor_char_boundary(MAX_ERROR_TEXT_LEN);
        let error_text = Bytes::copy_from_slice(&error_text.as_bytes()[..cut]);
        Item { error_text, ..Item::of(self, kind) }
    }
}

/// A future that resolves to the result of a settle.
///
/// Dropping it does not cancel the settle.
#[derive(Debug)]
#[must_use = "await the receipt to find out whether the delivery was settled"]
pub struct SettleReceipt {
    state: State,
}

#[derive(Debug)]
enum State {
    Asked(oneshot::Receiver<SettleResult>),
    /// The settle could not be queued. `None` once the error has been returned.
    Failed(Option<SettleError>),
}

impl Future for SettleReceipt {
    type Output = Result<(), SettleError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.state {
            State::Asked(answer) => {
                let answer = ready!(Pin::new(answer).poll(context));
                Poll::Ready(answer.unwrap_or_else(|_| Err(closed(Outcome::Unknown).into())))
            }
            State::Failed(error) => Poll::Ready(Err(error.take().unwrap_or_else(|| closed(Outcome::Refused).into()))),
        }
    }
}

/// A weak reference from a delivery to its consumer. It does not keep the client alive: dropping the last handle
/// releases all held messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Home {
    pub(crate) shared: Weak<Shared>,
    pub(crate) subscription: u32,
    /// The number of sessions that the consumer had lost before.
    pub(crate) session: u32,
}

/// The longest error text that is sent, so that 1024 of them fit in one frame.
///
/// # Units
/// Bytes.
const MAX_ERROR_TEXT_LEN: usize = 1024;
