//! The channel from the shard loop to one connection. The loop must not block, so each channel is unbounded, but all channels
//! share one byte budget for the backlog of slow consumers. When it is exceeded, connections holding more than an equal share
//! are told to reconnect and keep up (failure rule 9). So are those that have stopped reading, however little they hold.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use mortarmq_calls::{Delivery, ToConnection};
use mortarmq_types::{ConnectionId, ShardId};
use tokio::sync::Notify;

use crate::queue::lock;

/// The shard loop's end.
pub struct ConnectionSender(Arc<Queued>);

/// The connection's end.
pub struct ConnectionReceiver(Arc<Queued>);

/// Signals when a channel's backlog is too large.
pub struct OverflowSignal(Arc<Queued>);

impl OverflowSignal {
    /// Waits until the backlog is too large.
    pub async fn wait(&self) {
        self.0.overflow.notified().await;
    }
}

/// The backlog of a socket that several channels write to. It pauses their deliveries together, and has one share of the budget.
#[derive(Debug, Default)]
pub struct SharedBacklog {
    bytes: AtomicUsize,
    channels: Mutex<BTreeSet<ConnectionId>>,
}

/// The combined backlog of all connections' channels.
#[derive(Debug)]
pub struct BacklogBudget {
    bytes: AtomicUsize,
    /// The output that connections have taken from their channels and not written yet.
    held_bytes: AtomicUsize,
    /// The number of connections with a backlog.
    count: AtomicUsize,
    budget_bytes: usize,
}

impl BacklogBudget {
    /// Creates a budget of this size.
    #[must_use]
    pub fn new(budget_bytes: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), held_bytes: AtomicUsize::new(0), count: AtomicUsize::new(0), budget_bytes }
    }
}

/// One channel.
struct Queued {
    channel: Mutex<Channel>,
    /// The memory held by the queued messages, unless `shared` counts it.
    bytes: AtomicUsize,
    /// The backlog that the channel has joined, and its id there.
    shared: OnceLock<(Arc<SharedBacklog>, ConnectionId)>,
    /// This connection's part of [`BacklogBudget::held_bytes`].
    held_bytes: AtomicUsize,
    budget: Arc<BacklogBudget>,
    overflow: Notify,
}

/// A message, with the shard that it is from and its size in memory.
struct Slot {
    message: ToConnection,
    shard: ShardId,
    bytes: u32,
}

struct Channel {
    /// The queued messages.
    messages: VecDeque<Slot>,
    /// The number of breaks among them.
    breaks: usize,
    /// The size of the messages that were received early. They count as queued until the next ordinary receive.
    early_bytes: usize,
    /// The waker of a waiting receiver.
    waker: Option<Waker>,
    /// Whether the receiver is still open.
    has_receiver: bool,
    /// The number of senders.
    senders: usize,
}

impl Channel {
    /// Pops the first message. Frees a buffer that a burst has grown once it is empty, because no budget covers its capacity.
    fn pop(&mut self) -> Option<((ShardId, ToConnection), usize)> {
        let Slot { message, shard, bytes } = self.messages.pop_front()?;
        self.breaks -= usize::from(matches!(message, ToConnection::Broken(_)));

        if self.messages.is_empty() && self.messages.capacity() > KEPT_MESSAGES {
            self.messages = VecDeque::new();
        }
        Some(((shard, message), bytes as usize))
    }
}

impl Queued {
    fn channel(&self) -> MutexGuard<'_, Channel> {
        // A panic elsewhere ends the process, so lock poisoning can be ignored.
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The counter of the connection's backlog.
    fn backlog(&self) -> &AtomicUsize {
        self.shared.get().map_or(&self.bytes, |(shared, _)| &shared.bytes)
    }

    /// Counts added bytes. Returns whether the budget is exceeded and this connection holds more than its share.
    fn add(&self, bytes: usize) -> bool {
        if bytes == 0 {
            return false;
        }
        let before = self.backlog().fetch_add(bytes, Ordering::Relaxed);
        if before == 0 {
            self.budget.count.fetch_add(1, Ordering::Relaxed);
        }
        let all_bytes = self.budget.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let sharers = self.budget.count.load(Ordering::Relaxed).clamp(1, SHARES_MAX);
        let share = self.budget.budget_bytes / sharers;
        all_bytes > self.budget.budget_bytes && before + bytes > share
    }

    fn remove(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.budget.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if self.backlog().fetch_sub(bytes, Ordering::Relaxed) == bytes {
            self.budget.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Creates a channel that counts toward `budget`, and returns both ends.
#[must_use]
pub fn connection_channel(budget: &Arc<BacklogBudget>) -> (ConnectionSender, ConnectionReceiver) {
    let channel =
        Channel { messages: VecDeque::new(), breaks: 0, early_bytes: 0, waker: None, has_receiver: true, senders: 1 };
    let queued = Arc::new(Queued {
        channel: Mutex::new(channel),
        bytes: AtomicUsize::new(0),
        shared: OnceLock::new(),
        held_bytes: AtomicUsize::new(0),
        budget: Arc::clone(budget),
        overflow: Notify::new(),
    });
    (ConnectionSender(Arc::clone(&queued)), ConnectionReceiver(queued))
}

impl ConnectionSender {
    /// Sends a message, or returns it if the connection is gone. The caller must wake the returned waker.
    pub fn send(&self, shard: ShardId, message: ToConnection) -> Result<Option<Waker>, ToConnection> {
        let bytes = size(&message);
        let mut channel = self.0.channel();
        if !channel.has_receiver {
            return Err(message);
        }
        // Count before unlocking: the receiver subtracts the bytes as soon as it can see the message.
        if self.0.add(bytes) {
            self.0.overflow.notify_one();
        }
        channel.breaks += usize::from(matches!(message, ToConnection::Broken(_)));
        channel.messages.push_back(Slot {
            message,
            shard,
            bytes: u32::try_from(bytes).expect("a batch of deliveries is small"),
        });
        Ok(channel.waker.take())
    }

    /// Bytes of messages that wait in the channel, or in any other that shares its backlog.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.0.backlog().load(Ordering::Relaxed)
    }

    /// The channels that share this one's backlog.
    #[must_use]
    pub fn siblings(&self) -> Vec<ConnectionId> {
        self.0.shared.get().map(|(shared, _)| lock(&shared.channels).iter().copied().collect()).unwrap_or_default()
    }
}

impl Drop for ConnectionSender {
    fn drop(&mut self) {
        let mut channel = self.0.channel();
        channel.senders -= 1;
        let waker = channel.waker.take();
        drop(channel);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl ConnectionReceiver {
    /// Polls for the next message; `None` once all senders are gone.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<(ShardId, ToConnection)>> {
        let mut channel = self.0.channel();
        self.0.remove(take(&mut channel.early_bytes));
        if let Some((message, bytes)) = channel.pop() {
            self.0.remove(bytes);
            return Poll::Ready(Some(message));
        }
        if channel.senders == 0 {
            return Poll::Ready(None);
        }
        match &mut channel.waker {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// Polls for a message that the client is not ready for, if it is urgent or a stream has broken.
    pub(crate) fn poll_early(&mut self, context: &Context<'_>, is_urgent: bool) -> Poll<(ShardId, ToConnection)> {
        let mut channel = self.0.channel();
        if (is_urgent || channel.breaks > 0)
            && let Some((message, bytes)) = channel.pop()
        {
            channel.early_bytes += bytes;
            return Poll::Ready(message);
        }

        channel.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns the next message without waiting.
    pub fn try_recv(&mut self) -> Option<(ShardId, ToConnection)> {
        let mut channel = self.0.channel();
        self.0.remove(take(&mut channel.early_bytes));

        let (message, bytes) = channel.pop()?;
        self.0.remove(bytes);
        Some(message)
    }

    /// Reports how much unwritten output the connection holds outside the channel. Returns whether the output of all
    /// connections exceeds the budget.
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        let (budget, before) = (&self.0.budget, self.0.held_bytes.swap(bytes, Ordering::Relaxed));
        // Atomic addition wraps, so this also subtracts.
        budget.held_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        budget.held_bytes.load(Ordering::Relaxed) + budget.bytes.load(Ordering::Relaxed) > budget.budget_bytes
    }

    /// Moves the channel's backlog into a shared one, unless it has joined one before.
    pub(crate) fn join(&self, id: ConnectionId, backlog: &Arc<SharedBacklog>) {
        // The lock keeps the sender from counting meanwhile.
        let _channel = self.0.channel();

        if self.0.shared.get().is_none() {
            let bytes = self.0.bytes.load(Ordering::Relaxed);
            self.0.remove(bytes);
            self.0.shared.get_or_init(|| (Arc::clone(backlog), id));
            self.0.add(bytes);
            lock(&backlog.channels).insert(id);
        }
    }

    /// Another sender for this channel.
    pub(crate) fn sender(&self) -> ConnectionSender {
        self.0.channel().senders += 1;
        ConnectionSender(Arc::clone(&self.0))
    }

    /// Rejects new messages. Queued ones can still be received.
    pub(crate) fn close(&mut self) {
        self.0.channel().has_receiver = false;
    }

    /// Returns the signal for an excessive backlog.
    pub(crate) fn overflow_signal(&self) -> OverflowSignal {
        OverflowSignal(Arc::clone(&self.0))
    }
}

impl Drop for ConnectionReceiver {
    fn drop(&mut self) {
        self.close();
        self.hold(0);
        while self.try_recv().is_some() {}

        if let Some((shared, id)) = self.0.shared.get() {
            lock(&shared.channels).remove(id);
        }
    }
}

/// A message's size in memory, including its channel slot. Responses count as 0: the limit on in-flight requests bounds them.
fn size(message: &ToConnection) -> usize {
    match message {
        ToConnection::Deliveries { messages, .. } => {
            let held = |message: &Delivery| message.record.body().len() + size_of::<Delivery>();
            SLOT_BYTES + messages.iter().map(held).sum::<usize>()
        }
        ToConnection::Notice { .. } => SLOT_BYTES,
        ToConnection::Replies(_)
        | ToConnection::PullEnded { .. }
        | ToConnection::Broken(_)
        | ToConnection::HostResponse(_) => 0,
    }
}

/// The size of one channel slot.
const SLOT_BYTES: usize = size_of::<Slot>();
/// The slots that an empty channel keeps allocated: 2 KiB at most.
const KEPT_MESSAGES: usize = 32;
const _: () = assert!(KEPT_MESSAGES * SLOT_BYTES <= 2048);
/// The budget is divided into at most this many shares. With the default 256 MiB, a share is at least 8 MiB, or four default
/// windows, so a fan-out to hundreds of consumers does not disconnect those that stay within their window.
const SHARES_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::{
        BacklogBudget, ConnectionReceiver, KEPT_MESSAGES, SLOT_BYTES, ShardId, ToConnection, connection_channel, size,
    };
    use bytes::BytesMut;
    use mortarmq_calls::Delivery;
    use mortarmq_shard::record::{NewRecord, open_record, write_record};
    use mortarmq_types::{
        Attempt, Cause, DeliveryId, MonotonicTime, Partition, Position, ProducerId, ProducerSeq, Seq, TopicIncarnation,
        WallTime,
    };
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    fn deliveries() -> ToConnection {
        let mut bytes = BytesMut::new();
        let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
        write_record(&mut bytes, &NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: &[0; 6] });
        let delivery = Delivery {
            topic: TopicIncarnation::new(1),
            partition: Partition::ZERO,
            seq: Seq::FIRST,
            delivery_id: DeliveryId::new(1),
            attempt: Attempt::FIRST,
            cause: Cause::First,
            previous: DeliveryId::ZERO,
            lease_until: MonotonicTime::MAX,
            send_before: MonotonicTime::MAX,
            published_at: WallTime::ZERO,
            position: Position::default(),
            record: open_record(&bytes.freeze()).expect("whole"),
            first_received: 0,
            salt: None,
        };
        ToConnection::Deliveries { subscription: 1, ownership_epoch: 0, messages: vec![delivery] }
    }

    async fn is_too_slow(receiver: &ConnectionReceiver) -> bool {
        let overflow = receiver.overflow_signal();
        tokio::select! { biased; () = overflow.wait() => true, () = std::future::ready(()) => false }
    }

    #[tokio::test]
    async fn rule_9_backlog_overflow_is_signaled() {
        let one = size(&deliveries());
        let (sender, mut receiver) = connection_channel(&Arc::new(BacklogBudget::new(2 * one)));
        for _ in 0..100 {
            // A reader that keeps up never counts as too slow, regardless of volume.
            sender.send(ShardId::ZERO, deliveries()).expect("open");
            sender.send(ShardId::ZERO, deliveries()).expect("open");
            assert!(receiver.try_recv().is_some() && receiver.try_recv().is_some());
        }
        assert!(!is_too_slow(&receiver).await);
        for _ in 0..3 {
            sender.send(ShardId::ZERO, deliveries()).expect("open");
        }
        assert!(is_too_slow(&receiver).await);
        receiver.close();
        assert!(sender.send(ShardId::ZERO, deliveries()).is_err(), "what cannot be sent comes back");
        assert_eq!((0..4).filter_map(|_| receiver.try_recv()).count(), 3, "and what was sent can be taken out");
    }

    #[tokio::test]
    async fn rule_9_backlog_is_summed_over_connection() {
        let one = size(&deliveries());
        let budget = Arc::new(BacklogBudget::new(2 * one));
        let backlog = Arc::default();
        let (first, first_receiver) = connection_channel(&budget);
        let (second, second_receiver) = connection_channel(&budget);

        first.send(ShardId::ZERO, deliveries()).expect("open");
        first_receiver.join(1.into(), &backlog);
        second_receiver.join(2.into(), &backlog);
        first.send(ShardId::ZERO, deliveries()).expect("open");
        second.send(ShardId::ZERO, deliveries()).expect("open");
        assert_eq!((second.queued_bytes(), second.siblings().len()), (3 * one, 2));
        assert!(is_too_slow(&second_receiver).await);

        drop(first_receiver);
        assert_eq!((second.queued_bytes(), second.siblings().len()), (one, 1));
    }

    #[tokio::test]
    async fn rule_9_channel_shrinks_after_burst() {
        assert!(size(&deliveries()) > SLOT_BYTES, "what is small counts too");
        let (sender, mut receiver) = connection_channel(&Arc::new(BacklogBudget::new(usize::MAX)));
        for takes_at_once in [false, true] {
            for _ in 0..10_000 {
                sender.send(ShardId::ZERO, deliveries()).expect("open");
            }
            assert!(receiver.0.channel().messages.capacity() >= 10_000);
            for _ in 0..10_000 {
                let message = if takes_at_once {
                    receiver.try_recv()
                } else {
                    std::future::poll_fn(|context| receiver.poll_recv(context)).await
                };
                assert!(message.is_some());
            }
            assert!(receiver.0.channel().messages.capacity() <= KEPT_MESSAGES);
        }
    }

    #[tokio::test]
    async fn rule_9_slow_consumers_share_budget() {
        let one = size(&deliveries());
        let budget = Arc::new(BacklogBudget::new(8 * one));
        let slow: Vec<_> = (0..4).map(|_| connection_channel(&budget)).collect();
        for (sender, _) in &slow {
            sender.send(ShardId::ZERO, deliveries()).expect("open");
            sender.send(ShardId::ZERO, deliveries()).expect("open");
        }
        for (_, receiver) in &slow {
            assert!(!is_too_slow(receiver).await, "together they hold what they may");
        }
        let (keeps_up, mut its_receiver) = connection_channel(&budget);
        keeps_up.send(ShardId::ZERO, deliveries()).expect("open");
        assert!(!is_too_slow(&its_receiver).await, "it has less than its share");
        assert!(its_receiver.try_recv().is_some());
        slow[0].0.send(ShardId::ZERO, deliveries()).expect("open");
        assert!(is_too_slow(&slow[0].1).await, "3 of 9 are more than a share of 2");
        for (sender, mut receiver) in slow {
            receiver.close();
            assert!(sender.send(ShardId::ZERO, deliveries()).is_err());
        }
        assert_eq!(
            (budget.bytes.load(Ordering::Relaxed), budget.count.load(Ordering::Relaxed)),
            (0, 0),
            "all is given back"
        );
    }
}
