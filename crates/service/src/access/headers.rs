//! The headers that the broker trusts, and that a producer therefore cannot set.
//!
//! They are removed instead of rejected, so that a consumer can republish a message with all the headers that it received.

use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::deaths::{BCC_HEADER, CC_HEADER, DEATHS_HEADER};
use mortarmq_shard::exchange::{EXCHANGE_HEADER, ROUTING_KEY_HEADER};
use mortarmq_shard::{Forwarded, MOVED_AT_HEADER};

use crate::access::Rights;

/// The header that names the credential which sent a message.
pub const SENDER_HEADER: &str = "mortarmq-sqs-sender";

/// Returns the headers to store for a producer, or `None` if it may set them all.
///
/// In a topic that producers can write to, the origin makes a message a dead letter. Without it, the other `mortarmq-dlq-` headers
/// mean nothing to the broker, and stay.
pub fn strip_reserved<'a>(
    rights: &Rights,
    headers: impl Iterator<Item = Header<'a>> + Clone,
) -> Option<Vec<Header<'a>>> {
    let has_origin = headers.clone().any(|(name, _)| name == Forwarded::ORIGIN_HEADER.as_bytes());
    let is_reserved = |&(name, value): &Header<'_>| {
        (has_origin && name.starts_with(b"mortarmq-dlq-"))
            || BROKER_HEADERS.iter().any(|reserved| name == reserved.as_bytes())
            || (name == SENDER_HEADER.as_bytes() && Some(value) != rights.name().map(str::as_bytes))
    };

    headers.clone().find(is_reserved)?;
    Some(headers.filter(|header| !is_reserved(header)).collect())
}

/// The headers that record where a message has been, and so where its dead letter goes.
const BROKER_HEADERS: [&str; 6] =
    [MOVED_AT_HEADER, EXCHANGE_HEADER, ROUTING_KEY_HEADER, CC_HEADER, BCC_HEADER, DEATHS_HEADER];
