//! Reads a record as a message. Producers of other protocols can write any of its headers, so none of them is trusted.

use std::borrow::Cow;

use mortarmq_calls::Delivery;
use mortarmq_service::contents::{RESERVED_PREFIX, stored_body};
use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::deaths::{DEATHS_HEADER, Deaths};
use mortarmq_shard::exchange::{EXCHANGE_HEADER, ROUTING_KEY_HEADER};
use mortarmq_shard::metadata::PROPERTIES_HEADER;
use mortarmq_shard::metadata::{ATTRIBUTE_BYTES_HEADER, PROPERTY_BYTES_HEADER, split_value};
use mortarmq_types::Cause;
use mortarmq_wire::RecordBody;

use super::deaths::put_deaths;
use super::names::{EXCHANGE_NAME_HEADER, client_name};
use super::properties::{Fields, Properties, Property};
use super::table::{Reader, SHORT_BYTES_MAX, Table, Writer};

/// The queue that a message is delivered from.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Its name as the client spells it.
    pub queue: &'a str,
    /// Whether its redeliveries have `x-delivery-count`.
    pub counts_deliveries: bool,
    /// Whether its partitions are priorities.
    pub has_priorities: bool,
}

/// A message as a consumer receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered<'a> {
    /// The exchange as clients spell it, in at most 255 bytes.
    pub exchange: Cow<'a, str>,
    /// The routing key, in at most 255 bytes.
    pub routing_key: &'a str,
    /// The content header from its property flags on.
    pub properties: Cow<'a, [u8]>,
    /// The body, which is a part of the record.
    pub body: &'a [u8],
}

impl<'a> Delivered<'a> {
    /// Converts a delivery of any record.
    #[must_use]
    pub fn new(delivery: &'a Delivery, source: Source<'a>) -> Self {
        let record = stored_body(&delivery.record);
        let reserved = Reserved::find(&record);
        let short = |bytes: Option<&'a [u8]>| str::from_utf8(bytes?).ok().filter(|text| text.len() <= SHORT_BYTES_MAX);

        let (mut properties, body) = match reserved.published(record.value()) {
            Some((properties, body)) => (Cow::Borrowed(properties), body),
            None => {
                let (attributes, body) = split_value(record.value(), reserved.attribute_bytes);
                let headers = record.headers().into_iter().flatten().chain(sqs_attributes(attributes));
                let priority = if source.has_priorities { u8::try_from(delivery.partition.get()).ok() } else { None };
                (Cow::Owned(convert(headers, priority)), body)
            }
        };

        let names = [short(reserved.exchange_name).unwrap_or_default(), source.queue];
        let deaths = reserved.deaths.and_then(Deaths::parse);
        if deaths.is_some() || delivery.cause != Cause::First {
            properties = annotate(&properties, deaths.as_ref(), &names, delivery, source).into();
        }

        Self {
            exchange: client_name(short(reserved.exchange).unwrap_or_default(), names),
            routing_key: short(reserved.routing_key).unwrap_or(source.queue),
            properties,
            body,
        }
    }
}

/// The values of the broker's own headers. If a name occurs twice, the last one counts.
#[derive(Default)]
struct Reserved<'a> {
    exchange: Option<&'a [u8]>,
    exchange_name: Option<&'a [u8]>,
    routing_key: Option<&'a [u8]>,
    properties: Option<&'a [u8]>,
    property_bytes: Option<&'a [u8]>,
    attribute_bytes: Option<&'a [u8]>,
    deaths: Option<&'a [u8]>,
}

impl<'a> Reserved<'a> {
    fn find(record: &RecordBody<'a>) -> Self {
        let mut found = Self::default();

        for (name, value) in record.headers().into_iter().flatten() {
            let field = match str::from_utf8(name) {
                Ok(EXCHANGE_HEADER) => &mut found.exchange,
                Ok(EXCHANGE_NAME_HEADER) => &mut found.exchange_name,
                Ok(ROUTING_KEY_HEADER) => &mut found.routing_key,
                Ok(PROPERTIES_HEADER) => &mut found.properties,
                Ok(PROPERTY_BYTES_HEADER) => &mut found.property_bytes,
                Ok(ATTRIBUTE_BYTES_HEADER) => &mut found.attribute_bytes,
                Ok(DEATHS_HEADER) => &mut found.deaths,
                _ => continue,
            };
            *field = Some(value);
        }
        found
    }

    /// The properties and the body of a message that has valid properties.
    fn published(&self, value: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let (prefix, body) = split_value(value, self.property_bytes);
        let properties = self.properties.unwrap_or(prefix);

        (properties.len() <= PROPERTY_BYTES_MAX && Properties::parse(properties).is_ok()).then_some((properties, body))
    }
}

/// The properties of another protocol's message.
fn convert<'a>(headers: impl Iterator<Item = Header<'a>>, priority: Option<u8>) -> Vec<u8> {
    let mut fields = Fields::default();
    fields.set(Property::DELIVERY_MODE, &[PERSISTENT]);
    if priority.is_some() {
        fields.set(Property::PRIORITY, priority.as_slice());
    }

    let mut table = Writer::default();
    for (name, value) in headers {
        // Clients decode names and short strings as UTF-8, and a table cannot repeat a name.
        let is_short = |bytes: &[u8]| bytes.len() <= SHORT_BYTES_MAX && str::from_utf8(bytes).is_ok();
        let is_new = Table(&table.0).entries().all(|entry| entry.name != name);
        let fits = table.0.len() + value.len() <= PROPERTY_BYTES_MAX / 2;
        if !is_short(name) || name.starts_with(RESERVED_PREFIX.as_bytes()) || !is_new || !fits {
            continue;
        }

        match Property::SHARED.into_iter().find(|(_, shared)| shared.as_bytes() == name) {
            Some((property, _)) if is_short(value) => fields.set(property, value),
            _ => table.name(name).string(value),
        }
    }
    fields.encode(&[], &table)
}

/// Reads the attributes that precede the body of an SQS message. Each is a name, a type, one byte and a value.
fn sqs_attributes(encoded: &[u8]) -> impl Iterator<Item = Header<'_>> {
    let mut reader = Reader(encoded);

    let next = move || {
        let name = reader.long()?;
        reader.long()?;
        reader.take(1)?;
        Some((name, reader.long()?))
    };
    std::iter::from_fn(next).take(SQS_ATTRIBUTES_MAX)
}

/// Adds the headers of a forwarded dead letter or a redelivery.
fn annotate(
    properties: &[u8],
    deaths: Option<&Deaths>,
    names: &[&str],
    delivery: &Delivery,
    source: Source<'_>,
) -> Vec<u8> {
    let mut fields = Properties::parse(properties).expect("the caller has validated or built them").fields;
    let mut added = Writer::default();

    if let Some(deaths) = deaths {
        put_deaths(&mut added, deaths, names, fields.take(Property::EXPIRATION));
    }
    if delivery.cause != Cause::First {
        added.name("x-mortarmq-cause").string(delivery.cause.word());
        added.name("x-mortarmq-previous-delivery").integer(delivery.previous.get());
        if source.counts_deliveries {
            added.name("x-delivery-count").integer(delivery.attempt.get().saturating_sub(1).into());
        }
    }
    fields.encode(&[], &added)
}

const PERSISTENT: u8 = 2;
const SQS_ATTRIBUTES_MAX: usize = 10;
/// A content header is one frame, so no publisher has sent more, and no consumer expects more.
const PROPERTY_BYTES_MAX: usize = 128 << 10;
