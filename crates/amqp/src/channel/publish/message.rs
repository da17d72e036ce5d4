//! A published message, in the form in which it waits for its result.

use std::sync::Arc;

use amq_protocol::protocol::basic;
use amq_protocol::types::ShortString;
use bytes::{Bytes, BytesMut};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{NewRoute, RecordSizes, Routed, Times};
use mortarmq_types::{MonotonicTime, ProducerSeq};
use mortarmq_wire::RecordBody;

use super::producers::Producer;
use crate::channel::Frames;
use crate::message::{self, Properties};
use crate::names::Vhost;
use crate::{Exception, frame};

pub(in crate::channel) struct Message {
    address: Arc<Address>,
    /// The keys from `CC` and `BCC`.
    more_keys: Vec<String>,
    /// The record's body, which ends with the client's.
    record: Bytes,
    key_bytes: u8,
    payload_bytes: u32,
    body_bytes: u32,
    /// The properties for `basic.return`, if it is mandatory.
    returned: Option<Bytes>,
    priority: u8,
    ttl_ms: u64,
    /// The number of text headers that do not fit into the record.
    pub(super) omitted_headers: usize,
    /// Whether another shard may have stored it after an earlier message had failed.
    pub(super) may_be_stored: bool,
    /// The result that it got then, if any.
    pub(super) early_result: Option<Routed>,
    /// The time of its latest attempt, or of the first that may have stored it.
    pub(super) attempted_at: MonotonicTime,
}

/// The destination that consecutive messages usually share.
struct Address {
    exchange: String,
    routing_key: String,
    /// The stored name of the exchange; empty for the default one.
    entry: String,
    /// The key as the shard matches it.
    key: String,
}

/// Copies messages out of the read buffer, without an allocation for each.
#[derive(Default)]
pub(in crate::channel) struct Encoder {
    buffer: BytesMut,
    chunk_bytes: usize,
    last_address: Option<Arc<Address>>,
}

impl Encoder {
    /// Encodes a publish. `reply_to` replaces that property.
    pub(super) fn encode(
        &mut self,
        vhost: &Vhost,
        publish: &frame::Publish<'_>,
        properties: Properties<'_>,
        reply_to: Option<&str>,
    ) -> Result<Message, Exception> {
        let frame::Publish { routing_key, body, .. } = *publish;
        let address = self.address(vhost, publish);
        self.reserve(body.len() + 2 * properties.returned().len() + address.held_bytes());

        let content = message::Publish {
            exchange: &address.entry,
            exchange_name: publish.exchange,
            routing_key,
            properties,
            reply_to,
            body,
        };
        let message::Encoded { priority, ttl_ms, more_keys, omitted_headers } = content.encode(&mut self.buffer)?;
        let more_keys = more_keys.into_iter().map(|key| stored_key(vhost, publish, key)).collect();
        let record = self.buffer.split().freeze();

        let mut returned = None;
        if publish.is_mandatory {
            self.buffer.extend_from_slice(&properties.returned());
            returned = Some(self.buffer.split().freeze());
        }

        let (parsed, _) = RecordBody::parse(&record, true).map_err(Exception::precondition_failed)?;
        let narrow = |bytes: usize| u32::try_from(bytes).expect("a record has at most 16 MiB");
        let payload_bytes = narrow(parsed.payload_len());
        let body_bytes = narrow(body.len());
        let key_bytes = u8::try_from(parsed.key().len()).expect("a key is a short string");

        if record.len() > CHUNK_MAX_BYTES {
            // The rest of the buffer would keep the large allocation alive.
            self.buffer = BytesMut::new();
        }
        Ok(Message {
            address,
            more_keys,
            record,
            key_bytes,
            payload_bytes,
            body_bytes,
            returned,
            priority,
            ttl_ms,
            omitted_headers,
            may_be_stored: false,
            early_result: None,
            attempted_at: MonotonicTime::ZERO,
        })
    }

    fn address(&mut self, vhost: &Vhost, publish: &frame::Publish<'_>) -> Arc<Address> {
        if let Some(last) = &self.last_address
            && last.exchange == publish.exchange
            && last.routing_key == publish.routing_key
        {
            return Arc::clone(last);
        }

        let address = Address {
            exchange: publish.exchange.to_owned(),
            routing_key: publish.routing_key.to_owned(),
            entry: if publish.exchange.is_empty() { String::new() } else { vhost.qualify(publish.exchange) },
            key: stored_key(vhost, publish, publish.routing_key),
        };
        Arc::clone(self.last_address.insert(Arc::new(address)))
    }

    /// The chunks grow only while earlier ones are still in use, so a channel with one publish at a time keeps a small one.
    fn reserve(&mut self, bytes: usize) {
        if !self.buffer.try_reclaim(bytes) {
            self.chunk_bytes = (2 * self.chunk_bytes).max(bytes).min(CHUNK_MAX_BYTES);
            self.buffer = BytesMut::with_capacity(self.chunk_bytes.max(bytes));
        }
    }
}

impl Message {
    /// The exchange, as the client names it.
    pub(super) fn exchange(&self) -> &str {
        &self.address.exchange
    }

    pub(in crate::channel) const fn payload_bytes(&self) -> usize {
        self.payload_bytes as usize
    }

    /// Its memory footprint.
    pub(in crate::channel) fn held_bytes(&self) -> usize {
        let keys: usize = self.more_keys.iter().map(|key| size_of::<String>() + key.len()).sum();
        let returned = self.returned.as_ref().map_or(0, Bytes::len);
        size_of::<Self>() + self.address.held_bytes() + keys + self.record.len() + returned
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.address.key).chain(&self.more_keys).map(String::as_bytes)
    }

    /// Whether both enter at one exchange, or may name the same queue.
    pub(super) fn is_related(&self, other: &Self) -> bool {
        let has_more_keys = !self.more_keys.is_empty() || !other.more_keys.is_empty();

        Arc::ptr_eq(&self.address, &other.address)
            || (self.address.entry == other.address.entry
                && (!self.address.entry.is_empty() || has_more_keys || self.address.key == other.address.key))
    }

    /// Its route, if `unresolved` earlier messages of the producer have no result yet.
    pub(super) fn route<'a>(&'a self, keys: &'a [&'a [u8]], producer: &Producer, unresolved: usize) -> NewRoute<'a> {
        let record = NewRecord {
            producer_id: producer.id,
            producer_seq: ProducerSeq::new(producer.next_seq.get() + unresolved as u64),
            key: &self.record[KEY_START..][..self.key_bytes.into()],
            has_headers: true,
            body: &self.record,
        };

        NewRoute {
            priority: self.priority,
            unresolved: Some(u16::try_from(unresolved).expect("a window or a transaction has at most 1,024 messages")),
            times: Times { delay_ms: 0, ttl_ms: self.ttl_ms },
            ..NewRoute::new(
                &self.address.entry,
                keys,
                record,
                RecordSizes { payload_bytes: self.payload_bytes, value_bytes: self.body_bytes },
            )
        }
    }

    /// Returns an unroutable message to the client, if it is mandatory.
    pub(super) fn write_return(&self, frames: &mut Frames<'_>) {
        let Some(properties) = &self.returned else { return };

        frames.basic(basic::AMQPMethod::Return(basic::Return {
            reply_code: NO_ROUTE,
            reply_text: "NO_ROUTE".into(),
            exchange: ShortString::truncated(self.address.exchange.as_str()),
            routing_key: ShortString::truncated(self.address.routing_key.as_str()),
        }));
        frames.content(properties, &self.record[self.record.len() - self.body_bytes as usize..]);
    }
}

impl Address {
    fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.exchange.len() + self.routing_key.len() + self.entry.len() + self.key.len()
    }
}

/// The keys of the default exchange are the names of topics.
fn stored_key(vhost: &Vhost, publish: &frame::Publish<'_>, key: &str) -> String {
    if publish.exchange.is_empty() { vhost.qualify(key) } else { key.to_owned() }
}

const NO_ROUTE: u16 = 312;
const CHUNK_MAX_BYTES: usize = 32 << 10;
/// A record's key follows its length.
const KEY_START: usize = size_of::<u16>();
