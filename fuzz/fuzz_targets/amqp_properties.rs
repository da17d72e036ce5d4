//! Fuzzes the properties of AMQP messages, and the headers from which a delivery rebuilds them. Properties that are accepted
//! arrive unchanged, and any record gives valid ones.
#![no_main]

mod parsers;

use bytes::BytesMut;
use mortarmq_amqp::message::{Delivered, Properties, Publish, Source};
use mortarmq_node::Delivery;
use mortarmq_shard::deaths::Deaths;
use mortarmq_shard::record::Record;
use mortarmq_types::{Cause, Position};
use mortarmq_wire::{RecordBody, write_body};

parsers::fuzz_parsers!((properties, property_lists), (record, records), (deaths, death_lists));

fn properties(input: &[u8]) -> bool {
    let Ok(properties) = Properties::parse(input) else { return false };
    let publish = Publish {
        exchange: "events",
        exchange_name: "events",
        routing_key: "key",
        properties,
        reply_to: None,
        body: b"body",
    };
    let mut stored = BytesMut::new();
    if input.len() > 128 << 10 || publish.encode(&mut stored).is_err() {
        return false;
    }

    let delivery = delivery(&stored, Cause::First);
    let delivered = Delivered::new(&delivery, SOURCE);
    assert_eq!((&*delivered.exchange, delivered.routing_key, delivered.body), ("events", "key", &b"body"[..]));
    assert_eq!(delivered.properties, properties.returned());
    assert!(record(&stored), "the record is invalid");
    true
}

fn property_lists() -> Vec<Vec<u8>> {
    vec![b"\0\0".to_vec(), b"\x9f\x40\x01t\x02\x05\x01\xff\x01r\x0210\0\0\0\0\0\0\0\x01".to_vec(), with_headers()]
}

fn with_headers() -> Vec<u8> {
    let table =
        b"\x02CCA\0\0\0\x06S\0\0\0\x01a\x03BCCA\0\0\0\x06S\0\0\0\x01b\x01tt\x01\x01ss\xff\xfe\x01ff\x3f\xc0\0\0\
        \x01DD\x02\0\0\x01\x3a\x01xx\0\0\0\x01x\x01FF\0\0\0\x03\x01nV";
    [&[0x21, 0, 0, 0, 0, table.len() as u8][..], table, b"\x015"].concat()
}

fn record(input: &[u8]) -> bool {
    let Ok((_, [])) = RecordBody::parse(input, true) else { return false };

    for cause in [Cause::First, Cause::LeaseExpired] {
        let delivery = delivery(input, cause);
        let delivered = Delivered::new(&delivery, SOURCE);
        assert!(Properties::parse(&delivered.properties).is_ok(), "a consumer would get invalid properties");
        assert!(delivered.exchange.len() <= 255 && delivered.routing_key.len() <= 255);
    }
    true
}

fn records() -> Vec<Vec<u8>> {
    let foreign = stored(&[(b"content-type", b"text/plain"), (b"mortarmq-exchange", b"@shop:a~20b"), (b"a", b"\xff")]);
    vec![foreign.expect("small"), forwarded(DEATHS).expect("small")]
}

fn deaths(input: &[u8]) -> bool {
    let Some(deaths) = Deaths::parse(input) else { return false };
    if let Some(encoded) = deaths.encode() {
        assert_eq!(Deaths::parse(&encoded), Some(deaths));
    }
    forwarded(input).is_some_and(|stored| record(&stored))
}

fn death_lists() -> Vec<Vec<u8>> {
    vec![DEATHS.to_vec()]
}

fn forwarded(deaths: &[u8]) -> Option<Vec<u8>> {
    stored(&[(b"mortarmq-amqp", &with_headers()), (b"mortarmq-deaths", deaths)])
}

fn stored(headers: &[(&[u8], &[u8])]) -> Option<Vec<u8>> {
    let mut body = BytesMut::new();
    write_body(&mut body, b"", Some(headers), b"body").ok()?;
    Some(body.into())
}

fn delivery(body: &[u8], cause: Cause) -> Delivery {
    Delivery {
        topic: 1.into(),
        partition: 1.into(),
        seq: 1.into(),
        delivery_id: 2.into(),
        attempt: 1.into(),
        cause,
        previous: 1.into(),
        lease_until: 0.into(),
        send_before: 0.into(),
        published_at: 0.into(),
        position: Position::default(),
        first_received: 0,
        record: Record::from_verified(0.into(), 0.into(), true, body.to_vec().into()),
        salt: None,
    }
}

const SOURCE: Source<'_> = Source { queue: "queue", counts_deliveries: true, has_priorities: true };
const DEATHS: &[u8] =
    br#"[{"topic":"@a:b~20","reason":"ttl","count":1,"time_ms":1,"exchange":"x","routing_keys":["k"],"first":true}]"#;
