//! A message as delivered to a consumer, and the state of its lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mortarmq_types::{Attempt, Cause, DeliveryId, Partition, Position, ProducerId, ProducerSeq, Seq, WallTime};
use mortarmq_wire::RecordBody;
use mortarmq_wire::ops::Message;
use tokio::sync::Notify;

use crate::settle::Home;

/// A message leased to a consumer.
///
/// No other consumer in the group receives the message until this delivery is settled or its lease is lost (guarantee
/// P5).
///
/// Settle it with [`ack`](Self::ack), [`nack`](Self::nack), [`dead_letter`](Self::dead_letter) or
/// [`release`](Self::release). By default, the consumer renews the lease for as long as this value exists. If you drop
/// it unsettled, the lease expires and the message is redelivered with the cause `lease_expired`.
#[derive(Debug)]
pub struct Delivery {
    /// The message's partition. In a topic with [priorities](crate::Client::max_priority), this is its priority.
    pub partition: Partition,
    /// The message's sequence number in its partition.
    pub seq: Seq,
    /// The ID of this delivery. IDs are never reused.
    pub delivery_id: DeliveryId,
    /// The attempt number, starting at 1.
    pub attempt: Attempt,
    /// The reason for this delivery (guarantee P7).
    pub cause: Cause,
    /// The ID of the message's previous delivery, or `None` for the first.
    pub previous: Option<DeliveryId>,
    /// The ID of the producer, or 0 if the publish was not idempotent.
    pub producer_id: ProducerId,
    /// The producer's sequence number, or 0 if the publish was not idempotent.
    pub producer_seq: ProducerSeq,
    /// The ordering key; empty means no key.
    pub key: Bytes,
    /// Header names and values, in publish order.
    pub headers: Vec<(Bytes, Bytes)>,
    /// The payload.
    pub value: Bytes,
    /// The time remaining on the lease when the broker sent the message.
    ///
    /// # Units
    /// Milliseconds.
    pub lease_ms: u32,
    /// The wall-clock time of the publish. Use it for display, not for ordering.
    pub published_at: WallTime,
    /// The log position at which the lease was granted. Recorded histories use it to order events.
    pub position: Position,
    pub(crate) ownership_epoch: u64,
    pub(crate) lease: Arc<Lease>,
    pub(crate) home: Home,
    /// The message's ID in the recorded history; `None` if it is not recorded.
    pub(crate) msg: Option<Arc<str>>,
}

impl Delivery {
    /// Returns `true` if the lease is known to be lost.
    ///
    /// The message will be redelivered, or already has been. Settling this delivery fails with
    /// [`LeaseLost`](crate::SettleError::LeaseLost) or [`UnknownDelivery`](crate::SettleError::UnknownDelivery).
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Completes when the lease is known to be lost, and otherwise stays pending. Use it in `tokio::select!` to cancel
    /// work.
    ///
    /// Only the broker ends a lease, so a disconnected consumer learns of the loss only after it reconnects. Until
    /// then, another consumer may be processing the same message.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Returns the value of the first header with this name.
    ///
    /// On a dead letter, the broker appends its `mortarmq-dlq-*` headers after the message's own.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().find(|(known, _)| known == name.as_bytes()).map(|(_, value)| &value[..])
    }

    pub(crate) fn of(message: &Message<'_>, home: &Home) -> Self {
        let (key, headers, value) = parts(&message.body);
        Self {
            partition: message.partition,
            seq: message.seq,
            delivery_id: message.delivery_id,
            attempt: message.attempt,
            cause: message.cause,
            previous: Some(message.previous_delivery_id).filter(|previous| *previous != DeliveryId::ZERO),
            producer_id: message.producer_id,
            producer_seq: message.producer_seq,
            key,
            headers,
            value,
            lease_ms: message.lease_ms,
            published_at: message.published_at,
            position: message.position,
            ownership_epoch: message.ownership_epoch,
            lease: Arc::default(),
            home: home.clone(),
            msg: None,
        }
    }
}

/// Copies the key, headers and value into one allocation. Slicing the receive buffer would keep the whole buffer alive.
fn parts(body: &RecordBody<'_>) -> (Bytes, Vec<(Bytes, Bytes)>, Bytes) {
    if body.key().is_empty() && !body.has_headers() {
        // An unshared `Bytes` needs no reference count.
        return (Bytes::new(), Vec::new(), Bytes::copy_from_slice(body.value()));
    }
    let bytes = Bytes::copy_from_slice(body.bytes());
    let body = RecordBody::parse_stored(&bytes, body.has_headers()).map_or(*body, |(body, _)| body);
    let part = |part: &[u8]| if part.is_empty() { Bytes::new() } else { bytes.slice_ref(part) };
    let headers = body.headers().into_iter().flatten().map(|(name, value)| (part(name), part(value)));
    (part(body.key()), headers.collect(), part(body.value()))
}

/// Whether a lease is known to be lost; shared by the delivery and the engine.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    is_lost: AtomicBool,
    /// Whether a transaction has acked the delivery.
    is_committed: AtomicBool,
    changed: Notify,
}

impl Lease {
    pub(crate) fn lose(&self) {
        self.is_lost.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub(crate) fn set_committed(&self) {
        self.is_committed.store(true, Ordering::Release);
    }

    pub(crate) fn is_committed(&self) -> bool {
        self.is_committed.load(Ordering::Acquire)
    }

    fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    async fn lost(&self) {
        let changed = self.changed.notified();
        tokio::pin!(changed);
        // Register before checking the flag, or a loss between the two steps would be missed.
        changed.as_mut().enable();
        if !self.is_lost() {
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Lease;

    #[tokio::test]
    async fn whoever_waits_for_a_loss_is_woken_also_when_it_came_before() {
        let lease = Arc::new(Lease::default());
        let waiting = tokio::spawn({
            let lease = Arc::clone(&lease);
            async move { lease.lost().await }
        });
        tokio::task::yield_now().await;
        lease.lose();
        waiting.await.expect("the waiter ends");
        lease.lost().await;
        assert!(lease.is_lost());
    }
}
