//! Outstanding settles: batched into SETTLE frames and retried until each gets a response. One frame is in flight at a time, or
//! two frames of acks when that lets the consumer and the broker work concurrently ([`Overlap`]).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mortarmq_types::{DeliveryId, Partition, Seq};
use mortarmq_wire::frame::MAX_BATCH_ITEMS;
use mortarmq_wire::ops::{Settle, SettleItem, SettleKind};
use mortarmq_wire::{EncodeError, List, Outcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::effects::{Effects, SettleResult};
use super::overlap::{LEAST_HALF, Overlap};
use crate::delivery::Delivery;
use crate::recording::EventBuilder;

/// A settle or lease renewal for one delivery.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) kind: SettleKind,
    pub(crate) message: MessageId,
    pub(crate) delivery_id: DeliveryId,
    pub(crate) ownership_epoch: u64,
    pub(crate) delay_ms: u32,
    pub(crate) error_text: Bytes,
    /// The duration of the lease that a renewal extends.
    pub(crate) lease_ms: u32,
    /// The message's ID in the recorded history; `None` if it is not recorded.
    pub(crate) msg: Option<Arc<str>>,
    pub(crate) call_ns: u64,
    /// Whether an earlier attempt got a retryable error or no response.
    pub(crate) is_repeat: bool,
    /// Whether an earlier attempt may have taken effect.
    pub(crate) is_uncertain: bool,
    /// Receives the result. `None` for automatic renewals and releases.
    pub(crate) reply: Option<oneshot::Sender<SettleResult>>,
}

/// Identifies a message within the subscription's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct MessageId {
    pub(crate) partition: Partition,
    pub(crate) seq: Seq,
}

impl Item {
    pub(crate) fn of(delivery: &Delivery, kind: SettleKind) -> Self {
        Self {
            kind,
            message: MessageId { partition: delivery.partition, seq: delivery.seq },
            delivery_id: delivery.delivery_id,
            ownership_epoch: delivery.ownership_epoch,
            delay_ms: 0,
            error_text: Bytes::new(),
            lease_ms: delivery.lease_ms,
            msg: delivery.msg.clone(),
            call_ns: 0,
            is_repeat: false,
            is_uncertain: false,
            reply: None,
        }
    }
}

/// # Invariants
/// 1. An item is either queued or in flight until it has a final result. It is never dropped.
/// 2. Two frames are in flight only if all items are acks. The broker may reject one frame and apply the next, and only
///    acks can be reordered safely.
#[derive(Debug, Default)]
pub(crate) struct Settles {
    queue: VecDeque<Item>,
    /// The frames that await a response, oldest first.
    in_flight: VecDeque<Vec<Item>>,
    /// The number of queued and in-flight items that are not acks.
    others: usize,
    /// Whether an item was queued since the last frame was sent.
    has_news: bool,
    overlap: Overlap,
    event_builder: Option<EventBuilder>,
}

impl Settles {
    pub(crate) fn new(event_builder: Option<EventBuilder>) -> Self {
        Self { event_builder, ..Self::default() }
    }

    pub(crate) fn push(&mut self, item: Item) {
        let call_ns = self.event_builder.as_ref().map_or(0, EventBuilder::now_ns);
        self.others += usize::from(item.kind != SettleKind::Ack);
        self.has_news = true;
        self.queue.push_back(Item { call_ns, ..item });
    }

    /// Records the arrival of a delivery.
    pub(crate) fn arrived(&mut self, now: Instant) {
        self.overlap.arrived(now);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_empty()
    }

    /// The IDs of the deliveries with a queued or in-flight settle.
    pub(crate) fn delivery_ids(&self) -> impl Iterator<Item = DeliveryId> {
        self.in_flight.iter().flatten().chain(&self.queue).map(|item| item.delivery_id)
    }

    /// Whether the window is acked in two halves.
    pub(crate) const fn are_in_halves(&self) -> bool {
        self.overlap.is_on() && self.others == 0
    }

    /// Whether a frame should be sent now. The second half of a window waits for a response or a new settle. Sent
    /// immediately after the first, it would share the same journal sync and the halves would merge.
    pub(crate) fn wants_to_send(&self) -> bool {
        match self.in_flight.len() {
            0 => !self.queue.is_empty(),
            1 => self.are_in_halves() && self.has_news && self.queue.len() >= LEAST_HALF,
            _ => false,
        }
    }

    /// Appends a frame of queued settles. `held` is the number of deliveries that the consumer holds, including those
    /// being settled.
    ///
    /// # Errors
    /// Fails if the frame is too large, which cannot happen because error texts are truncated earlier.
    pub(crate) fn send(
        &mut self,
        subscription_id: u16,
        held: usize,
        now: Instant,
        out: &mut BytesMut,
    ) -> Result<(), EncodeError> {
        let share = if self.are_in_halves() { held.div_ceil(2).max(LEAST_HALF) } else { usize::MAX };
        let count = self.queue.len().min(share).min(MAX_BATCH_ITEMS);
        let frame: Vec<Item> = self.queue.drain(..count).collect();
        let items: Vec<SettleItem<'_>> = frame.iter().map(as_wire).collect();
        let encoded = Settle { subscription_id, items: List::from(&items[..]) }.encode(out);
        self.in_flight.push_back(frame);
        self.has_news = false;
        self.overlap.sent(count, now);
        encoded
    }

    /// Takes the items of the oldest in-flight frame.
    pub(crate) fn take_frame(&mut self) -> Vec<Item> {
        let frame = self.in_flight.pop_front().unwrap_or_default();
        self.others -= frame.iter().filter(|item| item.kind != SettleKind::Ack).count();
        frame
    }

    /// Requeues items for a retry, at the front and in their original order.
    pub(crate) fn put_back(&mut self, items: impl DoubleEndedIterator<Item = Item>) {
        for item in items.rev() {
            self.others += usize::from(item.kind != SettleKind::Ack);
            self.queue.push_front(Item { is_repeat: true, ..item });
        }
    }

    /// Requeues items whose outcome is unknown. The history records each attempt as a separate call, because the commit
    /// index in a retry's response does not show when this attempt took effect.
    pub(crate) fn put_back_open(&mut self, mut items: Vec<Item>, effects: &mut Effects) {
        if let Some(event_builder) = &self.event_builder {
            let now_ns = event_builder.now_ns();
            for item in &mut items {
                effects.tell(event_builder.settled(item, None, Err(Outcome::Unknown)));
                item.call_ns = now_ns;
            }
        }
        self.put_back(items.into_iter().map(|item| Item { is_uncertain: true, ..item }));
    }

    /// Requeues all in-flight items for the next connection.
    pub(crate) fn disconnected(&mut self, effects: &mut Effects) {
        let items = self.take_in_flight();
        self.put_back_open(items, effects);
    }

    /// Takes all in-flight and queued items, for shutdown.
    pub(crate) fn take_all(&mut self) -> Vec<Item> {
        let mut items = self.take_in_flight();
        items.extend(self.queue.drain(..));
        self.others = 0;
        items
    }

    fn take_in_flight(&mut self) -> Vec<Item> {
        (0..self.in_flight.len()).flat_map(|_| self.take_frame()).collect()
    }
}

pub(crate) fn as_wire(item: &Item) -> SettleItem<'_> {
    SettleItem {
        kind: item.kind,
        partition: item.message.partition,
        seq: item.message.seq,
        delivery_id: item.delivery_id,
        ownership_epoch: item.ownership_epoch,
        delay_ms: item.delay_ms,
        error_text: &item.error_text,
    }
}

#[cfg(test)]
mod tests;
