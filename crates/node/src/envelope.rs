//! The record of a dead letter: adds the envelope to a message, reads it, and recovers the original message.
//!
//! The broker's headers follow the message's own, in a fixed number and order. A message may already carry headers with the same
//! names from an earlier dead-lettering, so only the last ones count.

use bytes::{Bytes, BytesMut};
use mortarmq_shard::command::DeadLetter;
use mortarmq_shard::dead_letter::{DEAD_LETTER_HEADERS, ERROR_MAX_BYTES, Header};
use mortarmq_shard::ledger::longest_start;
use mortarmq_shard::metadata::body_of;
use mortarmq_shard::record::{NewRecord, Record, key_hash, open_record, write_record};
use mortarmq_shard::{Envelope, Forwarded};
use mortarmq_types::{DeliveryId, GroupId, KeyHash, ProducerId, ProducerSeq, Seq};
use mortarmq_wire::frame::{MAX_ADDED_HEADERS, MAX_STORED_LEN};
use mortarmq_wire::{RecordBody, write_body, write_body_with};

/// A parsed dead letter.
#[derive(Debug)]
pub(crate) struct ParsedDeadLetter {
    /// The reason why the message was dead-lettered.
    pub(crate) reason: String,
    /// The start of the consumer's error text.
    pub(crate) error: String,
    pub(crate) attempts: u32,
    /// The message, and the group in which it failed.
    pub(crate) origin: (Seq, GroupId),
    /// The fields that a redrive needs; `None` if the source record was unreadable, so the dead letter has no value.
    pub(crate) dead_letter: Option<DeadLetter>,
}

/// Reads the envelope of a dead letter.
///
/// # Errors
/// The reason why the bytes are not a dead letter.
pub(crate) fn parse_dead_letter(seq: Seq, record: &Bytes) -> Result<ParsedDeadLetter, String> {
    let record = open_record(record).map_err(|error| error.to_string())?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).map_err(|error| error.to_string())?;
    let headers: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
    let (_, added) = split(&headers)?;
    let text = |index: usize| String::from_utf8_lossy(added[index].1).into_owned();
    let number = |index: usize| text(index).parse::<u64>().map_err(|_| format!("{:?} is not a number", text(index)));
    let added_bytes: usize = added.iter().map(|(name, value)| name.len() + value.len()).sum();
    let narrow = |bytes: usize| u32::try_from(bytes).map_err(|error| error.to_string());
    let size_bytes = body.payload_len() - added_bytes;
    let value = body_of(body.value(), headers.iter().copied());
    let delivery = DeliveryId::new(number(DELIVERY)?);
    let dead_letter = DeadLetter {
        seq,
        group: GroupId::new(number(GROUP_ID)?),
        origin: Seq::new(number(SEQUENCE)?),
        delivery,
        key_hash: key_hash(body.key()),
        size_bytes: narrow(size_bytes)?,
        metadata_bytes: narrow(size_bytes - value.len())?,
    };
    Ok(ParsedDeadLetter {
        reason: text(REASON),
        error: text(ERROR),
        attempts: u32::try_from(number(ATTEMPTS)?).unwrap_or(u32::MAX),
        origin: (dead_letter.origin, dead_letter.group),
        dead_letter: (delivery != DeliveryId::ZERO).then_some(dead_letter),
    })
}

/// The message of a dead letter as its producer sent it.
///
/// # Errors
/// The reason why the bytes are not a dead letter, or hold no message.
pub(crate) fn unwrapped(record: &Bytes) -> Result<Record, String> {
    let record = open_record(record).map_err(|error| error.to_string())?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).map_err(|error| error.to_string())?;
    let headers: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
    let (own, added) = split(&headers)?;
    if added[DELIVERY].1 == b"0" {
        return Err("the record could not be read when its message died".to_owned());
    }
    with_headers(&record, &body, own)
}

/// The message's own headers and the reason, if these are the headers of a dead letter that holds its message.
pub(crate) fn split_dead_letter<'a, 'b>(headers: &'b [Header<'a>]) -> Option<(&'b [Header<'a>], &'a str)> {
    let (own, added) = split(headers).ok()?;
    (added[DELIVERY].1 != b"0").then_some((own, str::from_utf8(added[REASON].1).ok()?))
}

/// Removes the headers that forwarding added to a message, and returns them if it had any.
fn without_forwarded(record: &Record) -> Result<(Record, Option<Forwarded>), String> {
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).map_err(|error| error.to_string())?;
    let headers: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
    match Forwarded::split(&headers) {
        (own, Some(forwarded)) => Ok((with_headers(record, &body, own)?, Some(forwarded))),
        (_, None) => Ok((record.clone(), None)),
    }
}

/// The same message with other headers.
fn with_headers(record: &Record, body: &RecordBody<'_>, headers: &[Header<'_>]) -> Result<Record, String> {
    let (mut out, headers) = (BytesMut::new(), (!headers.is_empty()).then_some(headers));
    write_body(&mut out, body.key(), headers, body.value()).map_err(|error| error.to_string())?;
    let (producer_id, producer_seq) = (record.producer_id, record.producer_seq);
    let mut whole = BytesMut::new();
    let new = NewRecord { producer_id, producer_seq, key: body.key(), has_headers: headers.is_some(), body: &out };
    write_record(&mut whole, &new);
    open_record(&whole.freeze()).map_err(|error| error.to_string())
}

/// The content of a dead letter written by a peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DeadLetterContent {
    /// The message.
    Message,
    /// The error that the peer got when it read the source record.
    Damage(String),
}

/// Classifies `record` if it is the dead letter with this envelope, key hash and payload size; otherwise returns `None`.
pub(crate) fn classify(
    record: &Bytes,
    envelope: &Envelope,
    (key, payload_bytes): (KeyHash, u32),
) -> Option<DeadLetterContent> {
    let record = open_record(record).ok()?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    let headers: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
    if let (Some(expected), (_, Some(found))) = (envelope.forwarded(), Forwarded::split(&headers)) {
        // If the source had been forwarded before, the attempts and the origin came from it, and the size is an upper bound.
        let is_it = Forwarded { attempts: found.attempts, origin: found.origin, ..expected } == found;
        return (is_it && key_hash(body.key()) == key && body.payload_len() <= payload_bytes as usize)
            .then_some(DeadLetterContent::Message);
    }
    let (own, added) = split(&headers).ok()?;
    let is_of = |envelope: &Envelope| {
        let expected = envelope.headers();
        added.iter().zip(&expected).all(|((_, found), (_, value))| *found == value.as_bytes())
    };
    if is_of(envelope) {
        let is_it = key_hash(body.key()) == key && body.payload_len() == payload_bytes as usize;
        return is_it.then_some(DeadLetterContent::Message);
    }
    let error = std::str::from_utf8(added[ERROR].1).ok().filter(|error| error.starts_with(CANNOT_BE_READ))?;
    let is_empty = own.is_empty() && body.key().is_empty() && body.value().is_empty();
    let reported = Envelope { error: error.to_owned(), delivery: DeliveryId::ZERO, ..envelope.clone() };
    (is_empty && is_of(&reported)).then_some(DeadLetterContent::Damage(reported.error))
}

/// The key hash and the payload size of a record; `None` if it cannot be decoded.
pub(crate) fn key_and_size(record: &Bytes) -> Option<(KeyHash, u32)> {
    let record = open_record(record).ok()?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    Some((key_hash(body.key()), u32::try_from(body.payload_len()).ok()?))
}

/// Whether a record has this key hash and payload size. The size of a forwarded dead letter may be an upper bound.
pub(crate) fn is_copy(record: &Bytes, (key, payload_bytes): (KeyHash, u32)) -> bool {
    let is_forwarded = || open_record(record).is_ok_and(|it| matches!(without_forwarded(&it), Ok((_, Some(_)))));
    key_and_size(record).is_some_and(|(found, size)| {
        found == key && (size == payload_bytes || (size < payload_bytes && is_forwarded()))
    })
}

/// Splits headers into the message's own and the broker's.
fn split<'a, 'b>(headers: &'b [Header<'a>]) -> Result<(&'b [Header<'a>], &'b [Header<'a>]), String> {
    let own = headers.len().checked_sub(DEAD_LETTER_HEADERS);
    let parts = own.map(|own| headers.split_at(own));
    parts
        .filter(|(_, added)| added.iter().zip(NAMES).all(|((found, _), name)| *found == name.as_bytes()))
        .ok_or_else(|| "it has no envelope of a dead letter".to_owned())
}

/// Builds a dead letter: the source record with the envelope headers after its own. `unwraps` strips an old envelope first.
pub(crate) fn dead_letter(source: &Bytes, envelope: &Envelope, unwraps: bool) -> Result<Bytes, String> {
    let record = if unwraps { unwrapped(source)? } else { open_record(source).map_err(|error| error.to_string())? };
    let parse = |record: &Record| RecordBody::parse(record.body(), record.has_headers).map(drop);
    // A forwarded message may already exceed the limits of a publish, and then has no space for more headers.
    let (record, earlier) = match envelope.forwarded_from {
        None if parse(&record).is_ok() => (record, None),
        None | Some(_) => without_forwarded(&record)?,
    };
    let headers = match (envelope.forwarded(), earlier) {
        (None, _) => envelope.headers().to_vec(),
        (Some(forwarded), None) => forwarded.headers().to_vec(),
        (Some(forwarded), Some(Forwarded { attempts, origin, .. })) => {
            Forwarded { attempts: attempts.saturating_add(forwarded.attempts), origin, ..forwarded }.headers().to_vec()
        }
    };
    let (body, _) = RecordBody::parse(record.body(), record.has_headers).map_err(|error| error.to_string())?;
    let added: Vec<Header<'_>> = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    let mut out = BytesMut::new();
    write_body_with(&mut out, &body, &added).map_err(|error| error.to_string())?;
    Ok(encode_record(record.producer_id, record.producer_seq, body.key(), &out))
}

/// Builds the dead letter for an unreadable source.
pub(crate) fn dead_letter_without_value(envelope: &Envelope, reason: &str) -> Bytes {
    let reported = format!("{CANNOT_BE_READ}{reason}; its consumer said: {}", envelope.error);
    let error = longest_start(&reported, ERROR_MAX_BYTES).to_owned();
    // There is nothing to redrive, so no delivery id is recorded for a redrive to follow.
    let headers = Envelope { error, delivery: DeliveryId::ZERO, ..envelope.clone() }.headers();
    let added = headers.each_ref().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let mut out = BytesMut::new();
    write_body(&mut out, b"", Some(&added), b"").expect("eight short headers are within every limit of a body");
    encode_record(ProducerId::ZERO, ProducerSeq::ZERO, b"", &out)
}

pub(crate) fn encode_record(producer_id: ProducerId, producer_seq: ProducerSeq, key: &[u8], body: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    write_record(&mut out, &NewRecord { producer_id, producer_seq, key, has_headers: true, body });
    out.freeze()
}

/// Prefix of the error text of a dead letter whose source was unreadable.
pub(crate) const CANNOT_BE_READ: &str = "the record of the dead message cannot be read: ";

// The state machine does not depend on the wire format, but must use the same limits.
const _: () = assert!(mortarmq_shard::dead_letter::DEAD_LETTER_HEADERS <= MAX_ADDED_HEADERS);
const _: () = assert!(mortarmq_shard::dead_letter::DEAD_LETTER_MAX_BYTES as usize == MAX_STORED_LEN);

/// The names of the headers that [`mortarmq_shard::Envelope::headers`] adds, in order.
const NAMES: [&str; DEAD_LETTER_HEADERS] = [
    "mortarmq-dlq-path",
    "mortarmq-dlq-partition",
    "mortarmq-dlq-sequence",
    "mortarmq-dlq-attempts",
    "mortarmq-dlq-reason",
    "mortarmq-dlq-error",
    "mortarmq-dlq-delivery",
    "mortarmq-dlq-path-id",
];
const SEQUENCE: usize = 2;
const ATTEMPTS: usize = 3;
const REASON: usize = 4;
const ERROR: usize = 5;
const DELIVERY: usize = 6;
const GROUP_ID: usize = 7;
