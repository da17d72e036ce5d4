//! The parts of a message that direct the broker or claim an identity, and that a producer therefore cannot choose.
//!
//! They are removed instead of rejected, so that a consumer can republish a message with all the headers that it received.

use std::borrow::Cow;

use bytes::Bytes;
use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::deaths::{BCC_HEADER, CC_HEADER, DEATHS_HEADER};
use mortarmq_shard::exchange::{EXCHANGE_HEADER, ROUTING_KEY_HEADER};
use mortarmq_shard::metadata::{PROPERTIES_HEADER, PROPERTY_BYTES_HEADER, split_properties};
use mortarmq_shard::{Forwarded, MOVED_AT_HEADER};

use crate::access::Rights;
use crate::messages::Message;

/// The header that names the credential which sent a message.
pub const SENDER_HEADER: &str = "mortarmq-sqs-sender";

/// A message without the parts that its producer may not set. It is never larger than the original.
pub(crate) struct Stripped {
    pub(crate) headers: Vec<(Bytes, Bytes)>,
    /// The value, if that has changed.
    pub(crate) value: Option<Bytes>,
}

impl Message {
    /// The message to store for a producer.
    pub(crate) fn stripped(&self, rights: &Rights) -> Cow<'_, Self> {
        match strip_reserved(rights, self.header_slices(), &self.value) {
            Some(Stripped { headers, value }) => {
                Cow::Owned(Self { headers, value: value.unwrap_or_else(|| self.value.clone()), ..self.clone() })
            }
            None => Cow::Borrowed(self),
        }
    }

    pub(crate) fn header_slices(&self) -> impl Iterator<Item = Header<'_>> + Clone {
        self.headers.iter().map(|(name, value)| (&**name, &**value))
    }
}

/// Returns the parts of a message to store for a producer, or `None` if it may set them all.
pub(crate) fn strip_reserved<'a>(
    rights: &Rights,
    headers: impl Iterator<Item = Header<'a>> + Clone,
    value: &'a [u8],
) -> Option<Stripped> {
    // AMQP properties can be in a header, or precede the body.
    let (prefix, body) = split_properties(value, headers.clone());
    let prefix = without_foreign_user(rights, prefix);
    let is_changed = |header| is_reserved(rights, header) || replacement(rights, header).is_some();
    if prefix.is_none() && !headers.clone().any(is_changed) {
        return None;
    }

    let mut kept = Vec::new();
    for header @ (name, text) in headers {
        let is_outdated = prefix.is_some() && name == PROPERTY_BYTES_HEADER.as_bytes();
        if !is_outdated && !is_reserved(rights, header) {
            let text = replacement(rights, header).unwrap_or_else(|| text.to_vec());
            kept.push((Bytes::copy_from_slice(name), text.into()));
        }
    }

    if let Some(prefix) = &prefix {
        kept.push((PROPERTY_BYTES_HEADER.into(), prefix.len().to_string().into()));
    }
    Some(Stripped { headers: kept, value: prefix.map(|prefix| [&prefix[..], body].concat().into()) })
}

fn is_reserved(rights: &Rights, (name, value): Header<'_>) -> bool {
    BROKER_HEADERS.iter().any(|reserved| name == reserved.as_bytes())
        || (name == SENDER_HEADER.as_bytes() && Some(value) != rights.name().map(str::as_bytes))
}

/// The value to store for a header, if that is not the given one.
fn replacement(rights: &Rights, (name, value): Header<'_>) -> Option<Vec<u8>> {
    if name == PROPERTIES_HEADER.as_bytes() { without_foreign_user(rights, value) } else { None }
}

/// Encoded AMQP properties without their `user_id`; `None` unless that names another user. As in AMQP itself, a node without
/// credentials accepts any.
fn without_foreign_user(rights: &Rights, properties: &[u8]) -> Option<Vec<u8>> {
    let (flags, fields) = properties.split_first_chunk()?;
    let flags = u16::from_be_bytes(*flags);
    let is_set = |index: usize| flags & (0x8000 >> index) != 0;
    if !is_set(USER_ID) {
        return None;
    }

    let mut start = 0;
    for index in (0..USER_ID).filter(|index| is_set(*index)) {
        let rest = fields.get(start..)?;
        start = start.checked_add(match index {
            HEADERS => (u32::from_be_bytes(*rest.first_chunk()?) as usize).checked_add(4)?,
            DELIVERY_MODE | PRIORITY => 1,
            TIMESTAMP => 8,
            _ => 1 + usize::from(*rest.first()?),
        })?;
    }

    let (length, rest) = fields.get(start..)?.split_first()?;
    let (user, rest) = rest.split_at_checked(usize::from(*length))?;
    let flags = (flags & !(0x8000 >> USER_ID)).to_be_bytes();
    (user != rights.name()?.as_bytes()).then(|| [&flags[..], &fields[..start], rest].concat())
}

/// The headers that record where a message has been, and so decide where a dead letter or a move task takes it. Without the
/// origin, the other `mortarmq-dlq-` headers mean nothing to the broker.
const BROKER_HEADERS: [&str; 7] = [
    Forwarded::ORIGIN_HEADER,
    MOVED_AT_HEADER,
    EXCHANGE_HEADER,
    ROUTING_KEY_HEADER,
    CC_HEADER,
    BCC_HEADER,
    DEATHS_HEADER,
];

// Indexes among the properties of AMQP's class `basic`. The others are strings with a length of one byte.
const HEADERS: usize = 2;
const DELIVERY_MODE: usize = 3;
const PRIORITY: usize = 4;
const TIMESTAMP: usize = 9;
const USER_ID: usize = 11;
