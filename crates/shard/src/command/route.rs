//! The `Route` command: one message, for the topics that its routing keys select. It needs apply version 3.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | exchange | 1 + n | its name; empty if the keys are topic names |
//! | key count | 1 | at most [`ROUTING_KEYS_MAX`] |
//! | keys | each 1 + n + 4 | the key, and the schema version of the topic that it names |
//! | priority | 1 | |
//! | producer_id | 8 | 0 if anonymous |
//! | mode | 1, or 1 + 2 + 2 | 0; 1 for a session's stream, with [`NewRoute::unresolved`] and [`NewRoute::unrelated`]; or 2 if [partial](NewRoute::is_partial) |
//! | record | n | as in a publish |

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::ProducerId;

use super::batch::{KIND_ROUTE, close_command, open_command};
use super::codec::{CommandError, Fields};
use super::field::Field;
use super::publish::{decode_record, put_record};
use super::{PublishExtras, PublishRecord, RecordSizes, Times};
use crate::exchange::{ExchangeError, KEY_BYTES_MAX, ROUTING_KEYS_MAX, check_length};
use crate::idempotency::IdempotencyKey;
use crate::record::{NewRecord, split_prefixed};

/// A route to encode.
#[derive(Clone, Copy, Debug)]
pub struct NewRoute<'a> {
    /// The exchange at which it enters. If this is empty, the keys are topic names, and those that do not exist are skipped.
    pub exchange: &'a str,
    /// The routing keys. Consumers see only those that the record itself holds.
    pub keys: &'a [&'a [u8]],
    /// For each key that names a topic, the schema version that validated the message. Missing ones are 0.
    pub schema_versions: &'a [u32],
    /// The priority, which each target caps at its own `max_priority`.
    pub priority: u8,
    /// Set for a session's stream, which covers all exchanges and outlives them: how many of the sequence numbers just before
    /// this one may still be repeated.
    pub unresolved: Option<u16>,
    /// How many of those, counted back from this one, have other destinations. With several shards, it need not follow them.
    pub unrelated: u16,
    /// Whether the targets that accept the message store it although others refuse. This needs apply version 4, from which on it
    /// also holds for every route of a session. It never holds in a transaction.
    pub is_partial: bool,
    /// The delay, and the TTL, which starts when the delay ends.
    pub times: Times,
    /// The key that deduplicates the message at its exchange, if any.
    pub idempotency_key: Option<IdempotencyKey>,
    pub sizes: RecordSizes,
    /// The message.
    pub record: NewRecord<'a>,
}

/// Stores one message in the topics that it reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The producer; 0 if anonymous.
    pub producer_id: ProducerId,
    /// See [`NewRoute::priority`].
    pub priority: u8,
    /// See [`NewRoute::unresolved`].
    pub unresolved: Option<u16>,
    /// See [`NewRoute::unrelated`].
    pub unrelated: u16,
    /// See [`NewRoute::is_partial`]. It is never set in a session's route.
    pub is_partial: bool,
    /// The message.
    pub record: PublishRecord,
    /// All fields as they were decoded. The exchange and the keys are read in place, so that decoding allocates nothing.
    encoded: Bytes,
}

impl<'a> NewRoute<'a> {
    /// A route without options.
    #[must_use]
    pub fn new(exchange: &'a str, keys: &'a [&'a [u8]], record: NewRecord<'a>, sizes: RecordSizes) -> Self {
        Self {
            exchange,
            keys,
            schema_versions: &[],
            priority: 0,
            unresolved: None,
            unrelated: 0,
            is_partial: false,
            times: Times::default(),
            idempotency_key: None,
            sizes,
            record,
        }
    }

    /// Appends the command with its length and kind, or nothing.
    pub(super) fn encode(&self, out: &mut BytesMut) -> Result<(), ExchangeError> {
        check_length(self.exchange.len(), u8::MAX.into(), "bytes in the exchange of a route")?;
        check_length(self.keys.len(), ROUTING_KEYS_MAX, "routing keys per message")?;
        for key in self.keys {
            check_length(key.len(), KEY_BYTES_MAX, "bytes in a routing key")?;
        }

        let start = open_command(out, KIND_ROUTE);
        out.put_u8(self.exchange.len() as u8);
        out.put_slice(self.exchange.as_bytes());
        out.put_u8(self.keys.len() as u8);
        for (index, key) in self.keys.iter().enumerate() {
            out.put_u8(key.len() as u8);
            out.put_slice(key);
            out.put_u32(self.schema_versions.get(index).copied().unwrap_or(0));
        }

        out.put_u8(self.priority);
        out.put_u64(self.record.producer_id.get());
        if let Some(unresolved) = self.unresolved {
            out.put_u8(MODE_SESSION);
            out.put_u16(unresolved);
            out.put_u16(self.unrelated);
        } else {
            out.put_u8(if self.is_partial { MODE_PARTIAL } else { 0 });
        }

        let extras = PublishExtras { times: self.times, idempotency_key: self.idempotency_key, ..Default::default() };
        put_record(out, self.sizes, &self.record, extras);
        close_command(out, start);
        Ok(())
    }
}

impl Route {
    /// Builds a route that is not part of a run.
    ///
    /// # Errors
    /// If it has too many keys, or a key or the exchange's name is too long.
    pub fn new(route: &NewRoute<'_>) -> Result<Self, ExchangeError> {
        let mut out = BytesMut::new();
        route.encode(&mut out)?;
        Ok(Self::decode_framed(&mut Fields::new(out.freeze())).expect("it was just encoded"))
    }

    /// See [`NewRoute::exchange`].
    #[must_use]
    pub fn exchange(&self) -> &str {
        split_exchange(&mut &self.encoded[..]).expect("checked by decode")
    }

    /// The routing keys.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.versioned_keys().map(|(key, _)| key)
    }

    /// The schema version that validated the message for a topic that it names.
    #[must_use]
    pub fn schema_version(&self, topic: &str) -> u32 {
        self.versioned_keys().find(|(key, _)| *key == topic.as_bytes()).map_or(0, |(_, version)| version)
    }

    fn versioned_keys(&self) -> impl Iterator<Item = (&[u8], u32)> {
        let count_at = 1 + usize::from(self.encoded[0]);
        let mut rest = &self.encoded[count_at + 1..];
        (0..self.encoded[count_at]).map_while(move |_| split_key(&mut rest))
    }

    /// Appends the command with its length and kind, as it was decoded.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let start = open_command(out, KIND_ROUTE);
        self.write(out);
        close_command(out, start);
    }

    /// Reads the command with its length and kind.
    pub(super) fn decode_framed(fields: &mut Fields) -> Result<Self, CommandError> {
        let mut command = Fields::new(fields.long_bytes()?);
        match command.u8()? {
            KIND_ROUTE => command.read("route"),
            found => Err(CommandError::UnknownKind { found }),
        }
    }
}

/// A route takes the rest of its command.
impl Field for Route {
    fn write(&self, out: &mut BytesMut) {
        out.put_slice(&self.encoded);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let encoded = fields.take_rest();
        let rest = skip_address(&encoded).ok_or(CommandError::Field { field: "address", found: 0 })?;

        let mut fields = Fields::new(encoded.slice_ref(rest));
        let priority = fields.u8()?;
        let producer_id = ProducerId::new(fields.u64()?);
        let mode = fields.u8()?;
        if mode > MODE_PARTIAL {
            return Err(CommandError::Field { field: "mode", found: mode.into() });
        }
        let is_partial = mode == MODE_PARTIAL;
        let unresolved = if mode == MODE_SESSION { Some(fields.u16()?) } else { None };
        let unrelated = if unresolved.is_some() { fields.u16()? } else { 0 };

        let route = Self {
            priority,
            producer_id,
            unresolved,
            unrelated,
            is_partial,
            record: decode_record(&mut fields)?,
            encoded,
        };
        if fields.is_empty() { Ok(route) } else { Err(CommandError::TrailingBytes) }
    }
}

/// Validates the exchange and the keys, and returns the bytes after them.
fn skip_address(mut bytes: &[u8]) -> Option<&[u8]> {
    split_exchange(&mut bytes)?;

    let count = usize::from(*bytes.split_off_first()?);
    for _ in 0..count {
        split_key(&mut bytes)?;
    }
    (count <= ROUTING_KEYS_MAX).then_some(bytes)
}

fn split_exchange<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    str::from_utf8(split_prefixed(bytes, 1)?).ok()
}

fn split_key<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], u32)> {
    let key = split_prefixed(bytes, 1)?;
    Some((key, bytes::Buf::try_get_u32(bytes).ok()?))
}

const MODE_SESSION: u8 = 1;
const MODE_PARTIAL: u8 = 2;
