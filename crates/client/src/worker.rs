//! Worker pool for `Consumer::run`: passes a consumer's messages to a handler, several at a time.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::Partition;
use tokio::task::{Id, JoinError, JoinSet};

use crate::consumer::Consumer;
use crate::delivery::Delivery;
use crate::errors::ClientError;

/// A handler's decision on how [`Consumer::run`] settles a message.
///
/// A `Result<(), E>` converts into a verdict: `Ok` acks, and `Err` nacks with the error's text and the group's backoff.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Acknowledge the message; see [`Delivery::ack`].
    Ack,
    /// Retry the message later, counting an attempt; see [`Delivery::nack`].
    Nack {
        /// The delay before redelivery; 0 uses the group's backoff.
        ///
        /// # Units
        /// Milliseconds.
        delay_ms: u32,
        /// The reason, stored if the message becomes a dead letter.
        error_text: String,
    },
    /// Dead-letter the message without further attempts; see [`Delivery::dead_letter`].
    DeadLetter {
        /// The reason, stored with the dead letter.
        error_text: String,
    },
    /// Release the message without counting an attempt; see [`Delivery::release`].
    Release,
}

impl<E: std::fmt::Display> From<Result<(), E>> for Verdict {
    fn from(result: Result<(), E>) -> Self {
        match result {
            Ok(()) => Self::Ack,
            Err(error) => Self::Nack { delay_ms: 0, error_text: error.to_string() },
        }
    }
}

impl Consumer {
    /// Calls `handler` for each message and settles the message according to the returned [`Verdict`].
    ///
    /// Up to `concurrency` handlers run at once, each in its own task, and at most one per key. If a handler's future
    /// panics, its message is nacked. When `stop` completes, the consumer waits for the running handlers, settles their
    /// messages, releases prefetched messages and leaves the group.
    ///
    /// A handler can publish together with its ack: see [`Producer::publish_and_ack`](crate::Producer::publish_and_ack).
    ///
    /// The broker prefetches up to [`credit_messages`](crate::ConsumerOptions::credit_messages) messages (256 by
    /// default), which other consumers cannot receive. For slow handlers, set it to about twice `concurrency`.
    ///
    /// Losing a lease does not cancel its handler. To stop early, select on [`Delivery::lost`], or check
    /// [`Delivery::is_lost`] before each side effect. Dropping the future returned by `run` aborts all handlers and
    /// releases their messages.
    ///
    /// # Errors
    /// Fails if the consumer or the client stops with an error. A failed settle is logged, not returned.
    pub async fn run<H, F, V>(
        mut self,
        concurrency: usize,
        stop: impl Future<Output = ()>,
        mut handler: H,
    ) -> Result<(), ClientError>
    where
        H: FnMut(Arc<Delivery>) -> F,
        F: Future<Output = V> + Send + 'static,
        V: Into<Verdict> + Send + 'static,
    {
        let mut pool = Pool::default();
        let mut stop = std::pin::pin!(stop);
        let end = loop {
            let has_room = pool.busy() < concurrency.max(1);
            tokio::select! {
                biased;
                () = &mut stop => break Ok(()),
                Some(ended) = pool.running.join_next_with_id() => {
                    if let Some(next) = pool.ended(ended) {
                        pool.start(next, &mut handler);
                    }
                }
                next = self.next(), if has_room => match next {
                    Some(Ok(delivery)) => pool.take(Arc::new(delivery), &mut handler),
                    Some(Err(error)) => break Err(error),
                    None => break Ok(()),
                },
            }
        };
        // Deliveries queued for a busy key have not started; `close` releases them.
        pool.waiting.values_mut().for_each(VecDeque::clear);
        while let Some(ended) = pool.running.join_next_with_id().await {
            drop(pool.ended(ended));
        }
        let closed = self.close().await;
        end.and(closed)
    }
}

type Key = (Partition, Bytes);

/// The running handlers.
///
/// # Invariants
/// 1. `held` has the delivery of every handler in `running`.
/// 2. A key is in `waiting` if and only if exactly one handler is running for it. The consumer already serializes each
///    key, but a message whose lease was lost can be redelivered while its first handler is still running.
#[derive(Default)]
struct Pool {
    running: JoinSet<Verdict>,
    held: HashMap<Id, Arc<Delivery>>,
    waiting: BTreeMap<Key, VecDeque<Arc<Delivery>>>,
}

impl Pool {
    /// The number of deliveries that are running or queued for a busy key.
    fn busy(&self) -> usize {
        self.running.len() + self.waiting.values().map(VecDeque::len).sum::<usize>()
    }

    /// Starts a handler for the delivery, or queues the delivery if its key is busy.
    fn take<H, F, V>(&mut self, delivery: Arc<Delivery>, handler: &mut H)
    where
        H: FnMut(Arc<Delivery>) -> F,
        F: Future<Output = V> + Send + 'static,
        V: Into<Verdict> + Send + 'static,
    {
        if let Some(key) = key_of(&delivery) {
            if let Some(waiting) = self.waiting.get_mut(&key) {
                return waiting.push_back(delivery);
            }
            self.waiting.insert(key, VecDeque::new());
        }
        self.start(delivery, handler);
    }

    fn start<H, F, V>(&mut self, delivery: Arc<Delivery>, handler: &mut H)
    where
        H: FnMut(Arc<Delivery>) -> F,
        F: Future<Output = V> + Send + 'static,
        V: Into<Verdict> + Send + 'static,
    {
        let work = handler(Arc::clone(&delivery));
        let task = self.running.spawn(async move { work.await.into() });
        self.held.insert(task.id(), delivery);
    }

    /// Settles the delivery of a finished handler. Returns the next queued delivery with the same key, if any.
    fn ended(&mut self, ended: Result<(Id, Verdict), JoinError>) -> Option<Arc<Delivery>> {
        let (id, verdict) = match ended {
            Ok(done) => done,
            Err(error) => (error.id(), Verdict::Nack { delay_ms: 0, error_text: "the handler panicked".to_owned() }),
        };
        let delivery = self.held.remove(&id).expect("every running handler has an entry in held");
        if !delivery.lease.is_committed() {
            settle(&delivery, &verdict);
        }
        let key = key_of(&delivery)?;
        let waiting = self.waiting.get_mut(&key).expect("the key of a running handler is in waiting");
        let next = std::iter::from_fn(|| waiting.pop_front()).find(|next| !next.is_lost());
        if next.is_none() {
            self.waiting.remove(&key);
        }
        next
    }
}

fn key_of(delivery: &Delivery) -> Option<Key> {
    (!delivery.key.is_empty()).then(|| (delivery.partition, delivery.key.clone()))
}

/// Queues the settle and logs a failure, because no caller awaits the result.
fn settle(delivery: &Delivery, verdict: &Verdict) {
    let receipt = match verdict {
        Verdict::Ack => delivery.ack(),
        Verdict::Nack { delay_ms, error_text } => delivery.nack(*delay_ms, error_text),
        Verdict::DeadLetter { error_text } => delivery.dead_letter(error_text),
        Verdict::Release => delivery.release(),
    };
    let (partition, seq, delivery_id) = (delivery.partition, delivery.seq, delivery.delivery_id);
    tokio::spawn(async move {
        match receipt.await {
            Ok(()) => {}
            Err(error) if error.has_moved_on() => {
                tracing::debug!(%partition, %seq, %delivery_id, %error, "handler finished after its lease was lost");
            }
            Err(error) => tracing::warn!(%partition, %seq, %delivery_id, %error, "failed to settle a message"),
        }
    });
}
