//! Builds the record of a published message.

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};
use mortarmq_service::contents::RESERVED_PREFIX;
use mortarmq_shard::deaths::{BCC_HEADER, CC_HEADER, PRIORITY_HEADER};
use mortarmq_shard::exchange::{EXCHANGE_HEADER, OMITTED_HEADER, ROUTING_KEY_HEADER, ROUTING_KEYS_MAX, header_digest};
use mortarmq_shard::metadata::PROPERTIES_HEADER;
use mortarmq_shard::metadata::PROPERTY_BYTES_HEADER;
use mortarmq_wire::frame::{MAX_HEADERS_LEN, MAX_VALUE_LEN};

use super::MessageError;
use super::names::{EXCHANGE_NAME_HEADER, is_hashed};
use super::properties::{BCC, CC, Fields, Properties, Property};
use super::table::{SHORT_BYTES_MAX, Table, Value, Writer, put_short};
use super::text::put_text;
use crate::names::DELAY_HEADER;

/// A message as a client published it.
#[derive(Clone, Copy, Debug)]
pub struct Publish<'a> {
    /// The stored name of the exchange; empty for the default exchange.
    pub exchange: &'a str,
    /// The exchange as the client spelled it.
    pub exchange_name: &'a str,
    /// The routing key as the client sent it.
    pub routing_key: &'a str,
    pub properties: Properties<'a>,
    /// The queue of a direct reply-to, whose name replaces the property `reply_to`.
    pub reply_to: Option<&'a str>,
    pub body: &'a [u8],
}

/// The facts that routing needs in addition to the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded<'a> {
    pub priority: u8,
    /// The TTL; 0 for none.
    pub ttl_ms: u64,
    /// The further routing keys from `CC` and then `BCC`, without duplicates.
    pub more_keys: Vec<&'a str>,
    /// The number of text headers that do not fit into the record.
    pub omitted_headers: usize,
}

impl<'a> Publish<'a> {
    /// Appends a [`mortarmq_wire::RecordBody`] that has headers.
    ///
    /// # Errors
    /// If `expiration`, `CC`, `BCC` or the key is invalid, or the message is too large. `out` is then unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<Encoded<'a>, MessageError> {
        let mut fields = self.properties.fields;
        let priority = self.properties.priority();
        let ttl_ms = fields.get(Property::EXPIRATION).map_or(Ok(0), ttl_ms)?;

        let key = self.key()?;
        let mut more_keys = Vec::new();
        self.add_keys(CC, &mut more_keys)?;
        let cc_keys = more_keys.len();
        self.add_keys(BCC, &mut more_keys)?;

        let properties = match self.reply_to {
            None => self.properties.returned(),
            Some(queue) => {
                fields.set(Property::REPLY_TO, queue.as_bytes());
                Cow::Owned(fields.encode(&[BCC], &Writer::default()))
            }
        };
        let prefix: &[u8] = if properties.len() > PROPERTY_BYTES_MAX { &properties } else { &[] };

        let mut record = RecordWriter::new(out, key);
        record.put(EXCHANGE_HEADER, Value::String(self.exchange.as_bytes()));
        record.put(ROUTING_KEY_HEADER, Value::String(self.routing_key.as_bytes()));
        if is_hashed(self.exchange) {
            record.put(EXCHANGE_NAME_HEADER, Value::String(self.exchange_name.as_bytes()));
        }
        record.put_keys(CC_HEADER, &more_keys[..cc_keys]);
        record.put_keys(BCC_HEADER, &more_keys[cc_keys..]);
        if priority > 0 {
            record.put(PRIORITY_HEADER, Value::Integer(priority.into()));
        }
        if prefix.is_empty() {
            record.put(PROPERTIES_HEADER, Value::Bytes(&properties));
        } else {
            record.put(PROPERTY_BYTES_HEADER, Value::String(prefix.len().to_string().as_bytes()));
        }
        let omitted_headers = record.put_text_headers(&fields);
        record.finish(prefix, self.body)?;

        Ok(Encoded { priority, ttl_ms, more_keys, omitted_headers })
    }

    /// The message's key, which is empty without one.
    fn key(&self) -> Result<&'a [u8], MessageError> {
        match self.properties.fields.headers().get(KEY_HEADER) {
            None => Ok(&[]),
            Some(Value::String(key)) if key.len() <= SHORT_BYTES_MAX => Ok(key),
            Some(_) => Err(MessageError::Invalid(format!(
                "invalid message: the header {KEY_HEADER} must be a string of at most {SHORT_BYTES_MAX} bytes"
            ))),
        }
    }

    fn add_keys(&self, header: &str, keys: &mut Vec<&'a str>) -> Result<(), MessageError> {
        let Some(value) = self.properties.fields.headers().get(header) else { return Ok(()) };
        let invalid = |rule: &str| MessageError::Invalid(format!("invalid message: the header {header} {rule}"));
        let Value::Array(array) = value else { return Err(invalid("must be an array of routing keys")) };

        for value in array.values() {
            // RabbitMQ ignores elements of other types.
            let Value::String(key) = value else { continue };
            let key = str::from_utf8(key).ok().filter(|key| key.len() <= SHORT_BYTES_MAX);
            let key = key.ok_or_else(|| invalid("may hold only routing keys of up to 255 bytes of UTF-8"))?;

            if key != self.routing_key && !keys.contains(&key) {
                keys.push(key);
            }
            if keys.len() == ROUTING_KEYS_MAX {
                return Err(invalid("exceeds the limit of 64 routing keys per message; publish it in several parts"));
            }
        }
        Ok(())
    }
}

fn ttl_ms(expiration: &[u8]) -> Result<u64, MessageError> {
    match str::from_utf8(expiration).map(str::parse::<u64>) {
        Ok(Ok(ms)) if ms <= EXPIRATION_MAX_MS => Ok(ms.max(1)),
        _ => Err(MessageError::Invalid(format!(
            "invalid expiration '{}': use a whole number of milliseconds from 0 to {EXPIRATION_MAX_MS}",
            expiration.escape_ascii()
        ))),
    }
}

/// Writes a record's body header by header, so that numbers become text without an allocation.
struct RecordWriter<'a> {
    out: &'a mut BytesMut,
    start: usize,
    /// The offset of the number of headers.
    count_at: usize,
    headers: usize,
    /// The size of their names and values.
    header_bytes: usize,
}

impl<'a> RecordWriter<'a> {
    fn new(out: &'a mut BytesMut, key: &[u8]) -> Self {
        let start = out.len();
        out.put_u16(key.len().try_into().expect("a key has at most 255 bytes"));
        out.put_slice(key);
        let count_at = out.len();
        out.put_u16(0);
        Self { out, start, count_at, headers: 0, header_bytes: 0 }
    }

    fn put(&mut self, name: impl AsRef<[u8]>, value: Value<'_>) {
        put_short(self.out, name.as_ref());
        self.out.put_u16(0);

        let value_start = self.out.len();
        put_text(self.out, value);
        let length = self.out.len() - value_start;
        self.patch(value_start - 2, length);

        self.headers += 1;
        self.header_bytes += name.as_ref().len() + length;
    }

    fn put_keys(&mut self, name: &str, keys: &[&str]) {
        if !keys.is_empty() {
            self.put(name, Value::String(&serde_json::to_vec(keys).expect("strings always serialize")));
        }
    }

    /// Writes all text headers, or else the delay, the shortest ones and digests of the others. Returns the number
    /// of those others.
    fn put_text_headers(&mut self, fields: &Fields<'_>) -> usize {
        let before = self.mark();
        if self.put_while_fitting(text_headers(fields)) {
            return 0;
        }
        self.rewind(before);

        let text = |value| {
            let mut text = BytesMut::new();
            put_text(&mut text, value);
            text
        };
        let mut headers: Vec<_> = text_headers(fields).map(|(name, value)| (name, value, text(value))).collect();
        headers.sort_by_key(|(name, _, text)| (*name != DELAY_HEADER.as_bytes(), name.len() + text.len()));
        self.put_while_fitting(headers.iter().map(|(name, value, _)| (*name, *value)));

        let omitted = &headers[self.headers - before.headers..];
        let digests = omitted.iter().take(DIGESTS_MAX).flat_map(|(name, _, text)| header_digest(name, text));
        self.put(OMITTED_HEADER, Value::Bytes(&digests.collect::<Vec<_>>()));
        omitted.len()
    }

    fn put_while_fitting<'v>(&mut self, headers: impl Iterator<Item = (&'v [u8], Value<'v>)>) -> bool {
        let bytes_max = self.header_bytes + TEXT_BYTES_MAX;

        for (count, (name, value)) in headers.enumerate() {
            let before = self.mark();
            self.put(name, value);
            if count == TEXT_HEADERS_MAX || self.header_bytes > bytes_max {
                self.rewind(before);
                return false;
            }
        }
        true
    }

    fn finish(mut self, prefix: &[u8], body: &[u8]) -> Result<(), MessageError> {
        let value_bytes = prefix.len() + body.len();
        let limits = [
            ("size of the routing keys and headers", self.header_bytes, MAX_HEADERS_LEN),
            ("message size", self.header_bytes + value_bytes, MAX_VALUE_LEN),
        ];
        if let Some((what, size, limit)) = limits.into_iter().find(|(_, size, limit)| size > limit) {
            self.out.truncate(self.start);
            return Err(MessageError::Invalid(format!("{what} {size} is larger than the limit of {limit} bytes")));
        }

        self.patch(self.count_at, self.headers);
        self.out.put_u32(value_bytes.try_into().expect("checked above"));
        self.out.put_slice(prefix);
        self.out.put_slice(body);
        Ok(())
    }

    /// Fills in a length. One that needs more than 16 bits exceeds a limit, so it is never stored.
    fn patch(&mut self, offset: usize, length: usize) {
        self.out[offset..offset + 2].copy_from_slice(&u16::try_from(length).unwrap_or(u16::MAX).to_be_bytes());
    }

    fn mark(&self) -> Mark {
        Mark { length: self.out.len(), headers: self.headers, header_bytes: self.header_bytes }
    }

    fn rewind(&mut self, mark: Mark) {
        self.out.truncate(mark.length);
        self.headers = mark.headers;
        self.header_bytes = mark.header_bytes;
    }
}

/// An earlier state of a [`RecordWriter`].
#[derive(Clone, Copy)]
struct Mark {
    length: usize,
    headers: usize,
    header_bytes: usize,
}

/// The headers that other protocols and bindings see.
fn text_headers<'a>(fields: &Fields<'a>) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
    let table = fields.headers();

    Property::SHARED
        .into_iter()
        .filter_map(|(property, name)| Some((name.as_bytes(), Value::String(fields.get(property)?))))
        .filter(move |(name, _)| scalars(table).all(|(other, _)| other != *name))
        .chain(scalars(table))
}

fn scalars(table: Table<'_>) -> impl Iterator<Item = (&[u8], Value<'_>)> {
    table.entries().map(|entry| (entry.name, entry.value)).filter(|(name, value)| {
        !matches!(value, Value::Array(_) | Value::Table(_)) && !name.starts_with(RESERVED_PREFIX.as_bytes())
    })
}

// A record has 64 headers in 16 KiB. These limits leave space for the route and the deaths.
const PROPERTY_BYTES_MAX: usize = 4 << 10;
const TEXT_BYTES_MAX: usize = 4 << 10;
const TEXT_HEADERS_MAX: usize = 48;
/// The most headers of which a record keeps digests.
pub(crate) const DIGESTS_MAX: usize = 200;

/// Ten years, as in RabbitMQ.
const EXPIRATION_MAX_MS: u64 = 315_360_000_000;

/// The header that gives a message its key.
const KEY_HEADER: &str = "x-mortarmq-key";
