//! The form of a message as a record, which consumers of the other protocols see too.
//!
//! The value is the body, the key is the group id, and each attribute is a header. Headers named `mortarmq-sqs-*` hold the rest.
//! If headers cannot hold the attributes, they precede the body in the value. Any producer can write most of this, so reading
//! trusts none of it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mortarmq_service::contents::RESERVED_PREFIX;
use mortarmq_service::{Contents, Message};
use mortarmq_shard::metadata::{ATTRIBUTE_BYTES_HEADER, split_value};
use mortarmq_shard::{Forwarded, MOVED_AT_HEADER};

use super::as_id;
use super::attribute::{self, ATTRIBUTES_MAX, Attribute};
use super::outgoing::Outgoing;
use crate::text::as_body;

/// The facts about a send that a record keeps besides its body, attributes and group id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelope<'a> {
    /// The name of the sender's token.
    pub(crate) sender: Option<&'a str>,
    /// Wall-clock milliseconds since 1970.
    pub(crate) sent_at_ms: Option<u64>,
    pub(crate) deduplication_id: Option<&'a str>,
    pub(crate) trace: Option<&'a str>,
}

/// A record as a message.
pub(crate) struct Stored<'a> {
    pub(crate) body: Cow<'a, str>,
    /// Sorted by name.
    pub(crate) attributes: Vec<Attribute<'a>>,
    pub(crate) group_id: Option<&'a str>,
    pub(crate) envelope: Envelope<'a>,
    /// Its history, if it is a dead letter.
    pub(crate) forwarded: Option<Forwarded>,
    /// Whether a move task has stored it.
    pub(crate) is_moved: bool,
}

/// Builds the record of a message. `share` turns a part of the request into owned bytes.
pub(crate) fn write(message: &Outgoing<'_>, envelope: Envelope<'_>, share: impl Fn(&[u8]) -> Bytes) -> Message {
    let texts = [(SENDER, envelope.sender), (DEDUPLICATION_ID, envelope.deduplication_id), (TRACE, envelope.trace)];
    let header = |name: &'static str, value: Bytes| (Bytes::from_static(name.as_bytes()), value);
    let mut headers: Vec<_> = message
        .attributes
        .iter()
        .map(|attribute| (share(attribute.name.as_bytes()), share(&attribute.value)))
        .collect();
    let typed = message.attributes.iter().filter(|attribute| attribute.data_type != "String");
    let types: BTreeMap<_, _> = typed.map(|attribute| (attribute.name, &attribute.data_type)).collect();
    if !types.is_empty() {
        headers.push(header(TYPES, serde_json::to_vec(&types).expect("strings always serialize").into()));
    }
    let attribute_headers = headers.len();
    headers.extend(envelope.sent_at_ms.map(|ms| header(SENT_AT, ms.to_string().into())));
    headers.extend(texts.into_iter().filter_map(|(name, text)| Some(header(name, share(text?.as_bytes())))));
    let is_plain =
        |Attribute { name, .. }: &Attribute<'_>| name.len() <= NAME_BYTES_MAX && !name.starts_with(RESERVED_PREFIX);
    let header_bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let value = if header_bytes <= HEADER_BYTES_MAX && message.attributes.iter().all(is_plain) {
        share(message.body.as_bytes())
    } else {
        let mut value = attribute::encode(&message.attributes);
        headers.splice(..attribute_headers, [header(ATTRIBUTE_BYTES_HEADER, value.len().to_string().into())]);
        value.extend_from_slice(message.body.as_bytes());
        value.into()
    };
    Message {
        key: message.group_id.map_or_else(Bytes::new, |id| share(id.as_bytes())),
        value,
        headers,
        size_bytes: Some(u32::try_from(message.size_bytes()).expect("a request is limited to 8 MiB")),
        ..Message::default()
    }
}

/// Reads any record as a message.
pub(crate) fn read<'a>(contents: &Contents<'a>) -> Stored<'a> {
    let (headers, forwarded) = Forwarded::split(&contents.headers);
    let find = |name: &[u8]| headers.iter().rfind(|(key, _)| *key == name).map(|(_, value)| *value);
    let text = |name: &str| as_body(find(name.as_bytes())?);
    let number = |name| text(name)?.parse::<u64>().ok();
    let (encoded, rest) = split_value(contents.value, find(ATTRIBUTE_BYTES_HEADER.as_bytes()));
    let prefixed = if encoded.is_empty() { None } else { attribute::decode(encoded).map(|found| (found, rest)) };
    let (mut attributes, value) = prefixed.unwrap_or_else(|| (attributes_in(headers, text(TYPES)), contents.value));
    let body = as_body(value).map(Cow::Borrowed).unwrap_or_else(|| {
        attributes.retain(|attribute| attribute.name != ENCODING);
        attributes.push(Attribute { name: ENCODING, data_type: "String".into(), value: b"base64".into() });
        STANDARD.encode(value).into()
    });
    attributes.sort_by_key(|attribute| attribute.name);
    attributes.dedup_by_key(|attribute| attribute.name);
    let moved_at_ms = number(MOVED_AT_HEADER);
    let envelope = Envelope {
        sender: text(SENDER),
        sent_at_ms: moved_at_ms.or_else(|| number(SENT_AT)),
        deduplication_id: text(DEDUPLICATION_ID),
        trace: text(TRACE),
    };
    Stored { body, attributes, group_id: as_id(contents.key), envelope, forwarded, is_moved: moved_at_ms.is_some() }
}

/// The first headers that are valid attributes.
fn attributes_in<'a>(headers: &[(&'a [u8], &'a [u8])], types: Option<&str>) -> Vec<Attribute<'a>> {
    let mut types: BTreeMap<String, String> =
        types.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
    let attribute = |&(name, value): &(&'a [u8], &'a [u8])| {
        let name = str::from_utf8(name).ok().filter(|name| !name.starts_with(RESERVED_PREFIX))?;
        Attribute::new(name, types.remove(name).map_or("String".into(), Cow::Owned), value.into()).ok()
    };
    headers.iter().filter_map(attribute).take(ATTRIBUTES_MAX).collect()
}

/// A JSON object with the type of each attribute that is not a plain `String`.
const TYPES: &str = "mortarmq-sqs-types";
const SENDER: &str = mortarmq_service::access::headers::SENDER_HEADER;
const SENT_AT: &str = "mortarmq-sqs-sent-at";
const DEDUPLICATION_ID: &str = "mortarmq-sqs-deduplication-id";
const TRACE: &str = "mortarmq-sqs-trace";
/// The attribute that marks a value which is not a valid body.
const ENCODING: &str = "mortarmq.encoding";
const NAME_BYTES_MAX: usize = 255;
/// Leaves 2 KiB of a record's limit for the headers that dead-lettering and moves add.
const HEADER_BYTES_MAX: usize = 14 << 10;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortarmq_service::Contents;
    use serde_json::json;

    use super::{Envelope, Outgoing, read, write};
    use crate::input::json;

    #[test]
    fn attributes_survive_in_headers_or_before_the_body() {
        let (long_name, long_value) = ("n".repeat(256), "v".repeat(15 << 10));
        for (name, value, is_in_headers) in
            [("a", "1", true), (&long_name, "1", false), ("a", &long_value, false), ("mortarmq-sqs-sender", "x", false)]
        {
            let attributes = json!({
                name: {"DataType": "String", "StringValue": value},
                "b": {"DataType": "Binary.gif", "BinaryValue": "AP8="},
            });
            let body =
                json!({"MessageBody": "hello", "MessageGroupId": "g", "MessageAttributes": attributes}).to_string();
            let input = json::parse(body.as_bytes()).expect("valid");
            let sent = Outgoing::parse(&input, false).expect("valid");
            let envelope = Envelope { sender: Some("shop"), sent_at_ms: Some(7), ..Envelope::default() };
            let record = write(&sent, envelope, Bytes::copy_from_slice);
            assert_eq!(record.value == "hello", is_in_headers, "{name:.20}");
            let headers = record.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
            let stored = read(&Contents { key: &record.key, value: &record.value, headers });
            assert_eq!((&*stored.body, stored.group_id, stored.envelope), ("hello", Some("g"), envelope));
            assert_eq!(stored.attributes, sent.attributes);
        }
    }

    #[test]
    fn a_foreign_record_is_read_without_trusting_its_headers() {
        let headers: Vec<(&[u8], &[u8])> = vec![
            (b"mortarmq-sqs-attribute-bytes", b"2"),
            (b"mortarmq-sqs-types", br#"{"n":"Number"}"#),
            (b"n", b"x"),
            (b"binary", b"\xff"),
            (b"color", b"red"),
        ];
        let stored = read(&Contents { key: b"a b", value: b"\0\xff\0", headers });
        let names: Vec<_> = stored.attributes.iter().map(|attribute| attribute.name).collect();
        assert_eq!((&*stored.body, stored.group_id, names), ("AP8A", None, vec!["color", "mortarmq.encoding"]));
    }
}
