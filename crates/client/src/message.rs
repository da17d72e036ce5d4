//! The `Message` that an application publishes, and its encoding into PUB and PUB_BATCH frames.

use std::ops::Range;

use bytes::BytesMut;
use mortarmq_types::{Partition, ProducerId, ProducerSeq};
use mortarmq_wire::ops::{Publish, PublishBatch, PublishOptions, PublishRecord, Settle, SettleItem, Transaction};
use mortarmq_wire::{EncodeError, List, RecordBody, write_body};

/// A message to publish.
///
/// Start with [`Message::of`] and chain the other methods. A message borrows its data; the producer copies it when you
/// send it.
///
/// ```
/// # use mortarmq_client::Message;
/// let message = Message::of(b"{\"amount\":100}").key(b"customer-7").header("order-id", b"41").delay_ms(60_000);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message<'a> {
    /// The ordering key, at most 255 bytes; empty means no key. Messages with the same key are delivered in order
    /// (guarantee P8).
    pub key: &'a [u8],
    /// Header names and values: at most 64 pairs and 16 KiB in total.
    pub headers: Vec<(&'a [u8], &'a [u8])>,
    /// The payload.
    pub value: &'a [u8],
    /// The delay before the message can be delivered, in milliseconds.
    pub delay_ms: Option<u64>,
    /// The TTL in milliseconds, counted from the publish. `None` uses the topic's `ttl_ms`.
    pub ttl_ms: Option<u64>,
    /// A deduplication key of 1 to 255 bytes; see [`Message::idempotency_key()`].
    pub idempotency_key: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    /// Creates a message with the given payload and no key or headers.
    #[must_use]
    pub const fn of(value: &'a [u8]) -> Self {
        Self { key: &[], headers: Vec::new(), value, delay_ms: None, ttl_ms: None, idempotency_key: None }
    }

    /// Sets the ordering key. Messages with the same key are delivered in order.
    #[must_use]
    pub fn key(self, key: &'a [u8]) -> Self {
        Self { key, ..self }
    }

    /// Appends a header.
    #[must_use]
    pub fn header(mut self, name: &'a str, value: &'a [u8]) -> Self {
        self.headers.push((name.as_bytes(), value));
        self
    }

    /// Delays delivery until at least `delay_ms` milliseconds after the publish.
    #[must_use]
    pub fn delay_ms(self, delay_ms: u64) -> Self {
        Self { delay_ms: Some(delay_ms), ..self }
    }

    /// Sets the TTL. The broker drops the message if it is still waiting `ttl_ms` milliseconds after the publish.
    #[must_use]
    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        Self { ttl_ms: Some(ttl_ms), ..self }
    }

    /// Sets the idempotency key.
    ///
    /// Within the deduplication window, a topic stores one message per idempotency key, whichever producer sends it
    /// (guarantee P3). A duplicate publish succeeds and returns the original's position, with
    /// [`deduplicated`](crate::Published::deduplicated) set.
    #[must_use]
    pub fn idempotency_key(self, key: &'a [u8]) -> Self {
        Self { idempotency_key: Some(key), ..self }
    }

    /// The approximate encoded size, counted against the producer's window.
    pub(crate) fn weight(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        FRAME_OVERHEAD + self.key.len() + headers + self.value.len()
    }

    fn options(&self) -> PublishOptions<'a> {
        PublishOptions { delay_ms: self.delay_ms, ttl_ms: self.ttl_ms, idempotency_key: self.idempotency_key }
    }

    /// Appends the key, headers and value, and returns their range in `out`.
    fn write(&self, out: &mut BytesMut) -> Result<Range<usize>, EncodeError> {
        let start = out.len();
        write_body(out, self.key, (!self.headers.is_empty()).then_some(&self.headers[..]), self.value)?;
        Ok(start..out.len())
    }

    fn read<'b>(&self, bytes: &'b [u8]) -> RecordBody<'b> {
        let has_headers = !self.headers.is_empty();
        RecordBody::parse(bytes, has_headers).expect("write_body has already validated these bytes").0
    }
}

/// Appends a PUB frame. [`address`] fills in the topic handle, producer ID and sequence number at send time.
pub(crate) fn encode_publish(
    message: &Message<'_>,
    partition: Partition,
    scratch: &mut BytesMut,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    scratch.clear();
    message.write(scratch)?;
    Publish {
        topic_id: 0,
        partition,
        producer_id: ProducerId::ZERO,
        producer_seq: ProducerSeq::ZERO,
        body: message.read(scratch),
        options: message.options(),
    }
    .encode(out)
}

/// Appends a PUB_BATCH frame. [`address`] fills in the topic handle, producer ID and sequence number at send time.
pub(crate) fn encode_publish_batch(
    messages: &[Message<'_>],
    partition: Partition,
    scratch: &mut BytesMut,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    with_batch(messages, partition, scratch, |batch| batch.encode(out))
}

/// Appends a TXN frame. [`address_transaction`] fills in the handles, producer ID and sequence number at send time.
pub(crate) fn encode_transaction(
    items: &[SettleItem<'_>],
    messages: &[Message<'_>],
    partition: Partition,
    scratch: &mut BytesMut,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    let acks = Settle { subscription_id: 0, items: List::from(items) };
    with_batch(messages, partition, scratch, |batch| Transaction { acks, batch }.encode(out))
}

fn with_batch(
    messages: &[Message<'_>],
    partition: Partition,
    scratch: &mut BytesMut,
    encode: impl FnOnce(PublishBatch<'_>) -> Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    scratch.clear();
    let bodies = messages.iter().map(|message| message.write(scratch)).collect::<Result<Vec<_>, _>>()?;
    let records: Vec<PublishRecord<'_>> = messages
        .iter()
        .zip(bodies)
        .map(|(message, body)| PublishRecord { body: message.read(&scratch[body]), options: message.options() })
        .collect();
    encode(PublishBatch {
        topic_id: 0,
        partition,
        producer_id: ProducerId::ZERO,
        first_producer_seq: ProducerSeq::ZERO,
        records: List::from(&records[..]),
    })
}

/// As [`address`], for a TXN. Its subscription and items precede the same fields.
pub(crate) fn address_transaction(
    frame: &mut [u8],
    (subscription_id, items): (u16, usize),
    topic_id: u16,
    producer_id: u64,
    number: u64,
) {
    frame[5..7].copy_from_slice(&subscription_id.to_be_bytes());
    address(&mut frame[4 + items * ACK_ITEM_BYTES..], topic_id, producer_id, number);
}

/// Sets the message sequence of every ack in a TXN to 0, so that it matches no lease. The broker still recognizes a repeat, by
/// its delivery ids.
pub(crate) fn clear_ack_seqs(frame: &mut [u8], items: usize) {
    // The items follow the length, opcode, subscription_id and count. Each starts with kind u8, partition u16 and seq u64.
    for item in frame[9..].as_chunks_mut::<ACK_ITEM_BYTES>().0.iter_mut().take(items) {
        item[3..11].fill(0);
    }
}

/// Patches the fields that change on reconnect or renumbering. PUB and PUB_BATCH have them at the same offsets.
///
/// # Source
/// docs/reference/wire-protocol.md: the length and opcode are followed by topic_id u16, partition u16, producer_id u64
/// and producer_seq u64.
pub(crate) fn address(frame: &mut [u8], topic_id: u16, producer_id: u64, number: u64) {
    frame[5..7].copy_from_slice(&topic_id.to_be_bytes());
    frame[9..17].copy_from_slice(&producer_id.to_be_bytes());
    frame[17..25].copy_from_slice(&number.to_be_bytes());
}

/// The size of a settle item without an error text.
const ACK_ITEM_BYTES: usize = 33;
/// Approximate per-message overhead in bytes: the fixed fields of a PUB frame and the engine's bookkeeping.
const FRAME_OVERHEAD: usize = 64;

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mortarmq_types::Partition;
    use mortarmq_wire::{Request, Split, split_frame};

    use super::{Message, address, encode_publish, encode_publish_batch};

    fn decoded(frame: &[u8], check: impl Fn(Request<'_>)) {
        let Ok(Split::Frame { op, payload, consumed }) = split_frame(frame) else { panic!("one whole frame") };
        assert_eq!(consumed, frame.len());
        check(Request::decode(op, payload).expect("a request"));
    }

    #[test]
    fn addressed_frames_decode_to_the_given_handle_identity_and_number() {
        let message = Message::of(b"v").key(b"k").header("name", b"value").delay_ms(7);
        let (mut scratch, mut one, mut two) = (BytesMut::new(), BytesMut::new(), BytesMut::new());
        encode_publish(&message, Partition::ANY, &mut scratch, &mut one).unwrap();
        address(&mut one, 3, 1 << 62, 1 << 40);
        decoded(&one, |request| {
            let Request::Publish(publish) = request else { panic!("{request:?}") };
            assert_eq!((publish.topic_id, publish.partition), (3, Partition::ANY));
            assert_eq!((publish.producer_id.get(), publish.producer_seq.get()), (1 << 62, 1 << 40));
            assert_eq!((publish.body.key(), publish.body.value()), (&b"k"[..], &b"v"[..]));
            assert_eq!(publish.options.delay_ms, Some(7));
        });
        let batch = [message, Message::of(b"second")];
        encode_publish_batch(&batch, Partition::new(5), &mut scratch, &mut two).unwrap();
        address(&mut two, 9, 8, 7);
        decoded(&two, |request| {
            let Request::PublishBatch(batch) = request else { panic!("{request:?}") };
            assert_eq!((batch.topic_id, batch.partition), (9, Partition::new(5)));
            assert_eq!((batch.producer_id.get(), batch.first_producer_seq.get()), (8, 7));
            let values: Vec<&[u8]> = batch.records.iter().map(|record| record.body.value()).collect();
            assert_eq!(values, [&b"v"[..], b"second"]);
        });
    }

    #[test]
    fn a_message_over_the_limits_leaves_nothing_behind() {
        let (mut scratch, mut out) = (BytesMut::new(), BytesMut::new());
        let message = Message { key: &[b'k'; 256], ..Message::default() };
        encode_publish(&message, Partition::ANY, &mut scratch, &mut out).expect_err("the key is too long");
        encode_publish_batch(&[], Partition::ANY, &mut scratch, &mut out).expect_err("no record");
        assert!(out.is_empty());
    }
}
