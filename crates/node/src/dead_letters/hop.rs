//! Builds the message that replaces a forwarded dead letter.

use bytes::BytesMut;
use mortarmq_shard::command::{Hop, NewRoute, RecordSizes, Route};
use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::deaths::{BCC_HEADER, CC_HEADER, DEATHS_HEADER, DeathEntry, DeathReason, Deaths, PRIORITY_HEADER};
use mortarmq_shard::exchange::{EXCHANGE_HEADER, ROUTING_KEY_HEADER};
use mortarmq_shard::metadata::body_of;
use mortarmq_shard::names::{prefix_of, qualified, unqualified};
use mortarmq_shard::record::{NewRecord, Record};
use mortarmq_shard::{Forwarded, State, Topic};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, WallTime};
use mortarmq_wire::{RecordBody, write_body};

use crate::envelope::split_dead_letter;

/// The hop of a dead letter. `None` if it stays: no exchange applies to it, it holds no message, or it would exceed a limit.
pub(super) fn build(
    state: &State,
    source: &Topic,
    partition: Partition,
    record: &Record,
    died_at: WallTime,
) -> Option<Hop> {
    let exchange = source.settings.dead_letter_exchange()?;
    let new_key = source.settings.dead_letter_routing_key();

    let (old, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    let all: Vec<Header<'_>> = old.headers()?.collect();
    let (own, reason) = split_dead_letter(&all)?;
    let own = Headers(Forwarded::split(own).0);

    let death = own.death(source, DeathReason::from_envelope(reason), died_at);
    let mut keys = match new_key {
        Some(key) => vec![key.to_owned()],
        None => death.routing_keys.iter().cloned().chain(own.keys(BCC_HEADER)).collect(),
    };
    let mut deaths = own.text(DEATHS_HEADER).and_then(|text| Deaths::parse(text.as_bytes())).unwrap_or_default();
    deaths.add(death);

    let encoded = deaths.encode()?;
    let added =
        [(EXCHANGE_HEADER, exchange.as_bytes()), (ROUTING_KEY_HEADER, keys[0].as_bytes()), (DEATHS_HEADER, &encoded)];
    let headers = own.replaced(&added, if new_key.is_some() { &[CC_HEADER, BCC_HEADER] } else { &[] });
    let mut body = BytesMut::new();
    write_body(&mut body, old.key(), Some(&headers), old.value()).ok()?;

    if exchange.is_empty() {
        for key in &mut keys {
            *key = qualified(prefix_of(&source.name), key.as_bytes());
        }
    }
    Some(Hop {
        route: route(exchange, &keys, own.priority(source, partition), &body)?,
        skipped: deaths
            .topics_in_cycle()
            .filter(|name| state.topic_by_name(name).is_some())
            .map(str::to_owned)
            .collect(),
    })
}

fn route(exchange: &str, keys: &[String], priority: u8, body: &[u8]) -> Option<Route> {
    let (parsed, _) = RecordBody::parse(body, true).ok()?;
    let value = body_of(parsed.value(), parsed.headers()?);
    let sizes = RecordSizes {
        payload_bytes: u32::try_from(parsed.payload_len()).ok()?,
        value_bytes: u32::try_from(value.len()).ok()?,
    };
    let record = NewRecord {
        producer_id: ProducerId::ZERO,
        producer_seq: ProducerSeq::ZERO,
        key: parsed.key(),
        has_headers: true,
        body,
    };

    let keys: Vec<_> = keys.iter().map(String::as_bytes).collect();
    Route::new(&NewRoute { priority, ..NewRoute::new(exchange, &keys, record, sizes) }).ok()
}

/// The headers that a message had before it died.
struct Headers<'a>(&'a [Header<'a>]);

impl<'a> Headers<'a> {
    fn death(&self, source: &Topic, reason: DeathReason, time: WallTime) -> DeathEntry {
        // A message without a route was addressed by its topic's name.
        let name = || unqualified(&source.name).and_then(|name| String::from_utf8(name).ok());
        let key = self.text(ROUTING_KEY_HEADER).map(str::to_owned).or_else(name).unwrap_or_else(|| source.name.clone());

        DeathEntry {
            topic: source.name.clone(),
            reason,
            count: 1,
            time_ms: time.get(),
            exchange: self.text(EXCHANGE_HEADER).unwrap_or_default().to_owned(),
            routing_keys: std::iter::once(key).chain(self.keys(CC_HEADER)).collect(),
            last_exchange: None,
            is_first: false,
        }
    }

    fn priority(&self, source: &Topic, partition: Partition) -> u8 {
        let published = self.text(PRIORITY_HEADER).and_then(|text| text.parse().ok());
        let stored = if source.has_priorities() { u8::try_from(partition.get()).ok() } else { None };

        published.or(stored).unwrap_or(0)
    }

    fn replaced(&self, added: &[(&'a str, &'a [u8])], removed: &[&str]) -> Vec<Header<'a>> {
        let gone = added.iter().map(|(name, _)| *name).chain(removed.iter().copied());
        let kept = self.0.iter().copied().filter(|(name, _)| gone.clone().all(|other| other.as_bytes() != *name));

        added.iter().map(|(name, value)| (name.as_bytes(), *value)).chain(kept).collect()
    }

    fn keys(&self, name: &str) -> Vec<String> {
        self.text(name).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    fn text(&self, name: &str) -> Option<&'a str> {
        str::from_utf8(self.0.iter().rfind(|(found, _)| *found == name.as_bytes())?.1).ok()
    }
}
