//! A connection's write buffer. It tracks which buffered messages are still unsent and can be withdrawn.
//!
//! # Invariants
//! 1. `deliveries` lists, in order, exactly the MSG frames of which no byte has been passed to the operating system.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, BytesMut};
use mortarmq_calls::Unsent;
use mortarmq_types::MonotonicTime;

/// A connection's buffered output.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    bytes: BytesMut,
    /// The offset of `bytes` in the connection's output stream.
    start: u64,
    deliveries: VecDeque<BufferedDelivery>,
    /// Whether a large message has grown the buffer. `BytesMut::capacity` cannot tell, because it omits the written part.
    is_large: bool,
}

/// A buffered delivery with no byte written yet.
#[derive(Clone, Debug)]
struct BufferedDelivery {
    /// The byte range of its frame in the connection's output stream.
    frame: Range<u64>,
    send_before: MonotonicTime,
    subscription: u16,
    unsent: Unsent,
}

impl Outbox {
    /// Whether everything was written.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether the buffer is too full to accept more output.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= FULL_BYTES
    }

    /// Whether any buffered delivery can still be withdrawn.
    pub(crate) fn has_messages(&self) -> bool {
        !self.deliveries.is_empty()
    }

    /// The bytes to write next.
    pub(crate) fn unwritten(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the buffer, for appending a response frame.
    pub(crate) fn response_buffer(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Appends a delivery's frame with `encode`, and marks it as withdrawable.
    pub(crate) fn push_message(
        &mut self,
        subscription: u16,
        unsent: Unsent,
        send_before: MonotonicTime,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        let from = self.end();
        encode(&mut self.bytes);
        self.deliveries.push_back(BufferedDelivery { frame: from..self.end(), send_before, subscription, unsent });
    }

    /// Discards the first `bytes` bytes, which the socket has accepted.
    pub(crate) fn handle_written(&mut self, bytes: usize) {
        self.is_large |= self.bytes.len() > KEPT_BYTES;
        self.bytes.advance(bytes);
        self.start += bytes as u64;
        while self.deliveries.front().is_some_and(|delivery| delivery.frame.start < self.start) {
            self.deliveries.pop_front();
        }
        if self.is_large {
            self.free_if_empty();
        }
    }

    /// Frees the buffer if everything was written.
    pub(crate) fn free_if_empty(&mut self) {
        if self.bytes.is_empty() {
            *self = Self { start: self.start, ..Self::default() };
        }
    }

    /// Withdraws the deliveries whose lease is half spent at `now`.
    ///
    /// # Source
    /// Failure rule 7: checked just before each socket write.
    pub(crate) fn withdraw_overdue(&mut self, now: MonotonicTime) -> Vec<(u16, Unsent)> {
        if self.deliveries.iter().all(|delivery| now < delivery.send_before) {
            return Vec::new();
        }
        self.withdraw(|delivery| delivery.send_before <= now)
    }

    /// Withdraws every delivery with no byte written yet. Called when the connection ends.
    pub(crate) fn withdraw_unwritten(&mut self) -> Vec<(u16, Unsent)> {
        self.withdraw(|_| true)
    }

    fn withdraw(&mut self, is_taken: impl Fn(&BufferedDelivery) -> bool) -> Vec<(u16, Unsent)> {
        let old = std::mem::take(&mut self.bytes);
        let at = |position: u64| usize::try_from(position - self.start).expect("a mark is within the buffer");
        let (mut taken, mut kept) = (Vec::new(), VecDeque::with_capacity(self.deliveries.len()));
        let (mut copied_to, mut removed) = (0, 0);
        for delivery in &self.deliveries {
            if is_taken(delivery) {
                self.bytes.extend_from_slice(&old[copied_to..at(delivery.frame.start)]);
                copied_to = at(delivery.frame.end);
                removed += delivery.frame.end - delivery.frame.start;
                taken.push((delivery.subscription, delivery.unsent));
            } else {
                let frame = delivery.frame.start - removed..delivery.frame.end - removed;
                kept.push_back(BufferedDelivery { frame, ..delivery.clone() });
            }
        }
        self.bytes.extend_from_slice(&old[copied_to..]);
        self.deliveries = kept;
        taken
    }

    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

/// Above this size, output waits in the channel, because the lease time in a buffered frame cannot be updated.
const FULL_BYTES: usize = 256 << 10;
/// A buffer that has grown beyond this size is freed as soon as it is empty.
const KEPT_BYTES: usize = 2 * FULL_BYTES;

#[cfg(test)]
mod tests {
    use super::Outbox;
    use mortarmq_calls::Unsent;
    use mortarmq_types::{DeliveryId, MonotonicTime, Partition, Seq};

    fn push(outbox: &mut Outbox, number: u64, text: &str, send_before: u64) {
        let unsent = Unsent { partition: Partition::ZERO, seq: Seq::new(number), delivery_id: DeliveryId::new(number) };
        outbox.push_message(1, unsent, MonotonicTime::new(send_before), |out| out.extend_from_slice(text.as_bytes()));
    }

    fn numbers(taken: &[(u16, Unsent)]) -> Vec<u64> {
        taken.iter().map(|(_, unsent)| unsent.seq.get()).collect()
    }

    #[test]
    fn rule_7_half_spent_lease_is_withdrawn() {
        let mut outbox = Outbox::default();
        outbox.response_buffer().extend_from_slice(b"ok.");
        push(&mut outbox, 1, "one.", 100);
        outbox.response_buffer().extend_from_slice(b"ok.");
        push(&mut outbox, 2, "two.", 50);
        push(&mut outbox, 3, "three.", 100);
        outbox.response_buffer().extend_from_slice(b"end");
        assert_eq!(numbers(&outbox.withdraw_overdue(MonotonicTime::new(49))), [0; 0]);
        assert_eq!(numbers(&outbox.withdraw_overdue(MonotonicTime::new(50))), [2]);
        assert_eq!(outbox.unwritten(), b"ok.one.ok.three.end");
        assert_eq!(numbers(&outbox.withdraw_overdue(MonotonicTime::new(100))), [1, 3]);
        assert_eq!(outbox.unwritten(), b"ok.ok.end");
    }

    #[test]
    fn partly_written_message_is_not_withdrawn() {
        let mut outbox = Outbox::default();
        push(&mut outbox, 1, "one.", 10);
        push(&mut outbox, 2, "two.", 10);
        push(&mut outbox, 3, "three.", 90);
        outbox.handle_written(5);
        assert_eq!(numbers(&outbox.withdraw_overdue(MonotonicTime::new(50))), [0; 0]);
        assert_eq!(outbox.unwritten(), b"wo.three.");
        outbox.handle_written(3);
        assert_eq!(numbers(&outbox.withdraw_unwritten()), [3]);
        assert!(outbox.is_empty());
    }

    #[test]
    fn withdrawal_keeps_offsets_correct() {
        let mut outbox = Outbox::default();
        push(&mut outbox, 1, "one.", 10);
        push(&mut outbox, 2, "two.", 90);
        push(&mut outbox, 3, "three.", 90);
        assert_eq!(numbers(&outbox.withdraw_overdue(MonotonicTime::new(10))), [1]);
        outbox.handle_written(4);
        assert_eq!(numbers(&outbox.withdraw_unwritten()), [3]);
        assert!(outbox.is_empty());
    }
}
