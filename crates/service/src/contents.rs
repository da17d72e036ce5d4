//! The parts of a stored message, as each protocol sees them.

use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::deaths::BCC_HEADER;
use mortarmq_shard::metadata::{PROPERTY_BYTES_HEADER, split_properties};
use mortarmq_shard::record::Record;
use mortarmq_wire::RecordBody;

/// A message as consumers outside of AMQP see it.
#[derive(Clone, Debug)]
pub struct Contents<'a> {
    /// The key; empty for none.
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Names and values of the headers.
    pub headers: Vec<Header<'a>>,
}

impl<'a> Contents<'a> {
    /// Splits a record whose checksum has been verified.
    #[must_use]
    pub fn of(record: &'a Record) -> Self {
        let body = stored_body(record);
        Self::new(body.key(), body.value(), body.headers().into_iter().flatten())
    }

    /// Removes AMQP properties from the start of a value, and hides the keys of blind copies.
    pub fn new(key: &'a [u8], value: &'a [u8], stored: impl Iterator<Item = Header<'a>>) -> Self {
        let mut headers: Vec<_> = stored.collect();
        let (_, value) = split_properties(value, headers.iter().copied());

        headers.retain(|(name, _)| *name != PROPERTY_BYTES_HEADER.as_bytes() && *name != BCC_HEADER.as_bytes());
        Self { key, value, headers }
    }
}

/// The body of a record whose checksum has been verified.
#[must_use]
pub fn stored_body(record: &Record) -> RecordBody<'_> {
    let parsed = RecordBody::parse_stored(record.body(), record.has_headers);
    parsed.expect("P11: the body was valid when it was published, and its checksum matches").0
}

/// Encodes a stored body without the keys of its blind copies; `None` if it has none.
///
/// [`mortarmq_wire::write_body`] cannot do this, because a dead letter may exceed the limits of a publish.
#[must_use]
pub fn without_blind_copies(body: &RecordBody<'_>) -> Option<Vec<u8>> {
    let headers = body.headers()?;
    let is_hidden = |(name, _): &Header<'_>| *name == BCC_HEADER.as_bytes();
    headers.clone().find(is_hidden)?;

    // The key and each header follow their lengths, and the headers their count.
    let (key, rest) = body.bytes().split_at(2 + body.key().len());
    let mut rest = &rest[2..];
    let mut out = [key, &[0; 2]].concat();
    let mut count = 0_u16;
    for header @ (name, value) in headers {
        let encoded = rest.split_off(..1 + name.len() + 2 + value.len()).expect("the body was parsed");
        if !is_hidden(&header) {
            out.extend_from_slice(encoded);
            count += 1;
        }
    }

    out[key.len()..][..2].copy_from_slice(&count.to_be_bytes());
    out.extend_from_slice(rest);
    Some(out)
}

/// The prefix of the broker's own headers.
pub const RESERVED_PREFIX: &str = "mortarmq-";
