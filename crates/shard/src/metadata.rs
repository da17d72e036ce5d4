//! The metadata that a protocol keeps before a message's body if headers cannot hold it.

use crate::dead_letter::Header;

/// Splits a value into its AMQP properties, which are empty unless they precede the body, and the body.
pub fn split_properties<'a>(value: &'a [u8], headers: impl Iterator<Item = Header<'a>>) -> (&'a [u8], &'a [u8]) {
    split_value(value, last_of(headers, &[PROPERTY_BYTES_HEADER]))
}

/// A value without the metadata of any protocol.
pub fn body_of<'a>(value: &'a [u8], headers: impl Iterator<Item = Header<'a>>) -> &'a [u8] {
    split_value(value, last_of(headers, &[PROPERTY_BYTES_HEADER, ATTRIBUTE_BYTES_HEADER])).1
}

/// The value of the last header that has one of these names.
fn last_of<'a>(headers: impl Iterator<Item = Header<'a>>, names: &[&str]) -> Option<&'a [u8]> {
    let named = headers.filter(|(name, _)| names.iter().any(|wanted| wanted.as_bytes() == *name));
    named.last().map(|(_, value)| value)
}

/// Splits a value into metadata and body, given the header with the metadata's length. Without a valid one, all of it is the body.
#[must_use]
pub fn split_value<'a>(value: &'a [u8], length: Option<&[u8]>) -> (&'a [u8], &'a [u8]) {
    let parts = length.and_then(|length| value.split_at_checked(str::from_utf8(length).ok()?.parse().ok()?));

    // Metadata has 32-bit lengths and thus a zero byte, which JSON never has. So a forged header cannot cut a value that a schema
    // has accepted.
    parts.filter(|(metadata, _)| metadata.contains(&0)).unwrap_or((&[], value))
}

/// The header with the properties of an AMQP message, as its publisher encoded them.
pub const PROPERTIES_HEADER: &str = "mortarmq-amqp";
/// The header with the length of the AMQP properties at the start of the value, in decimal.
pub const PROPERTY_BYTES_HEADER: &str = "mortarmq-amqp-bytes";
/// The header with the length of the SQS attributes at the start of the value, in decimal.
pub const ATTRIBUTE_BYTES_HEADER: &str = "mortarmq-sqs-attribute-bytes";
