//! Message payloads: a message number, which identifies a delivery without trusting the broker, followed by padding.

use bytes::BytesMut;
use mortarmq_shard::record::{NewRecord, Record};
use mortarmq_shard::{PublishExtras, PublishRun, PublishRunBuilder, RecordSizes};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_wire::RecordBody;
use xxhash_rust::xxh3::xxh3_64;

/// Builds a message's value: its number as text, then padding whose length is derived from the number.
pub(crate) fn value_of(message: u64) -> Vec<u8> {
    let mut value = message.to_string().into_bytes();
    let filling = match xxh3_64(&message.to_le_bytes()) % 40 {
        0 => 6000,
        1..5 => 700,
        other => other as usize,
    };
    value.push(b' ');
    value.resize(value.len() + filling, b'a' + (message % 26) as u8);
    value
}

/// A record's body.
pub(crate) fn body_of(key: &[u8], value: &[u8]) -> BytesMut {
    body_with(key, None, value)
}

/// A record's body with at most one header.
pub(crate) fn body_with(key: &[u8], header: Option<(&[u8], &[u8])>, value: &[u8]) -> BytesMut {
    let mut body = BytesMut::new();
    mortarmq_wire::write_body(&mut body, key, header.as_ref().map(std::slice::from_ref), value)
        .expect("the body is within the size limits");
    body
}

/// The publish of an empty message, which no consumer may ever receive.
pub(crate) fn filler(
    topic: TopicIncarnation,
    requested: Partition,
    producer_id: ProducerId,
    seq: u64,
    extras: PublishExtras,
) -> PublishRun {
    let body = body_of(&[], &[]);
    let record =
        NewRecord { producer_id, producer_seq: ProducerSeq::new(seq), key: &[], has_headers: false, body: &body };

    let mut run = PublishRunBuilder::default();
    run.add_asked(topic, requested, RecordSizes::of_value(0), &record, extras);
    run.take().expect("one message")
}

/// The contents of a delivery.
pub(crate) struct Held {
    /// The message number as text; empty if the simulator did not produce the value.
    pub(crate) message: String,
    pub(crate) key: Option<String>,
    pub(crate) hash: String,
    /// The group that dead-lettered the message.
    pub(crate) origin: Option<String>,
    /// Its partition and sequence there.
    pub(crate) origin_place: Option<(u16, u64)>,
}

/// Reads a delivery's record.
pub(crate) fn read_value(record: &Record) -> Option<Held> {
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    let value = body.value();
    let digits = value.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let message = String::from_utf8_lossy(&value[..digits]).into_owned();
    let key = (!body.key().is_empty()).then(|| String::from_utf8_lossy(body.key()).into_owned());
    let header = |name| header(&body, name);
    let origin_place = || Some((header(DIED_IN)?.parse().ok()?, header(DIED_AT)?.parse().ok()?));
    Some(Held { message, key, hash: hash_of(value), origin: header(DIED_ON), origin_place: origin_place() })
}

pub(crate) fn header(body: &RecordBody<'_>, wanted: &str) -> Option<String> {
    let (_, value) = body.headers()?.find(|(name, _)| *name == wanted.as_bytes())?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// Returns a hash that identifies a value.
pub(crate) fn hash_of(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

const DIED_ON: &str = "mortarmq-dlq-path";
const DIED_IN: &str = "mortarmq-dlq-partition";
const DIED_AT: &str = "mortarmq-dlq-sequence";
