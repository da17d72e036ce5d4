use amq_protocol::types::{AMQPValue, DecimalValue};
use bytes::BytesMut;
use mortarmq_calls::Delivery;
use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::record::Record;
use mortarmq_types::Cause;
use mortarmq_wire::{RecordBody, write_body};
use proptest::prelude::*;
use serde_json::json;
use std::assert_matches;

use super::properties::{Fields, Property};
use super::table::{Table, Value, Writer};
use super::*;

const SOURCE: Source<'_> = Source { queue: "queue", counts_deliveries: true, has_priorities: true };

/// One entry of each type, named by its code and out of order.
const EVERY_TYPE: &[u8] = b"\x01tt\x01\x01bb\xff\x01BB\xff\x01ss\xff\xfe\x01uu\xff\xfe\x01II\xff\xff\xff\xfd\
    \x01ii\xff\xff\xff\xfd\x01ll\0\0\0\0\0\0\0\x04\x01LL\0\0\0\0\0\0\0\x05\x01ff\x3f\xc0\0\0\x01dd\x40\0\0\0\0\0\0\0\
    \x01DD\x02\0\0\x01\x3a\x01TT\0\0\0\0\0\0\0\x06\x01SS\0\0\0\x01s\x01xx\0\0\0\x01x\x01VV\
    \x01AA\0\0\0\x01V\x01FF\0\0\0\x03\x01nV";

fn properties(values: &[(Property, &[u8])], headers: &Writer) -> Vec<u8> {
    let mut fields = Fields::default();
    for (property, value) in values {
        fields.set(*property, value);
    }
    fields.encode(&[], headers)
}

fn keys(names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Writer {
    let mut array = Writer::default();
    for name in names {
        array.string(name);
    }
    array
}

fn message(properties: &[u8]) -> Result<Publish<'_>, MessageError> {
    let properties = Properties::parse(properties)?;
    Ok(Publish {
        exchange: "@shop:a~20b",
        exchange_name: "a b",
        routing_key: "key",
        properties,
        reply_to: None,
        body: b"body",
    })
}

fn store(publish: Publish<'_>) -> Result<(Encoded<'_>, Delivery), MessageError> {
    let mut body = BytesMut::new();
    let encoded = publish.encode(&mut body).inspect_err(|_| assert!(body.is_empty()))?;

    assert!(RecordBody::parse(&body, true).expect("within the limits of a publish").1.is_empty());
    Ok((encoded, delivery(body)))
}

fn publish(properties: &[u8]) -> Result<(Encoded<'_>, Delivery), MessageError> {
    store(message(properties)?)
}

fn foreign(headers: &[Header<'_>], value: &[u8]) -> Delivery {
    let mut body = BytesMut::new();
    write_body(&mut body, b"", Some(headers), value).unwrap();
    delivery(body)
}

fn delivery(body: BytesMut) -> Delivery {
    Delivery {
        topic: 1.into(),
        partition: 3.into(),
        seq: 1.into(),
        delivery_id: 9.into(),
        attempt: 1.into(),
        cause: Cause::First,
        previous: 0.into(),
        lease_until: 0.into(),
        send_before: 0.into(),
        published_at: 0.into(),
        position: mortarmq_types::Position::default(),
        first_received: 0,
        record: Record::from_verified(0.into(), 0.into(), true, body.freeze()),
        salt: None,
    }
}

fn text_headers(delivery: &Delivery) -> Vec<String> {
    let own = Contents::of(&delivery.record).headers.into_iter().filter(|(name, _)| !name.starts_with(b"mortarmq-"));
    own.map(|(name, value)| format!("{}={}", name.escape_ascii(), value.escape_ascii())).collect()
}

fn delivered_headers(delivery: &Delivery) -> serde_json::Value {
    let delivered = Delivered::new(delivery, SOURCE);
    to_json(Value::Table(Properties::parse(&delivered.properties).unwrap().fields.headers()))
}

fn to_json(value: Value<'_>) -> serde_json::Value {
    match value {
        Value::String(text) => str::from_utf8(text).unwrap().into(),
        Value::Integer(number) => number.into(),
        Value::Array(array) => array.values().map(to_json).collect(),
        Value::Table(table) => {
            table.entries().map(|it| (str::from_utf8(it.name).unwrap(), to_json(it.value))).collect()
        }
        other => format!("{other:?}").into(),
    }
}

#[test]
fn every_property_and_type_arrives_unchanged() {
    let length = u32::try_from(EVERY_TYPE.len()).unwrap().to_be_bytes();
    let rest = b"\x02\x07\x01\xff\x01r\x010\x01m\0\0\0\0\0\0\0\x01\x01t\x02me\x01a\x00";
    let bytes = [b"\xff\xfc\x01t\x01e".as_slice(), &length, EVERY_TYPE, rest].concat();
    let (encoded, delivery) = publish(&bytes).unwrap();

    assert_eq!(encoded, Encoded { priority: 7, ttl_ms: 1, more_keys: vec![], omitted_headers: 0 });
    assert_eq!(Properties::parse(&bytes).unwrap().user_id(), Some(b"me".as_slice()));
    assert_eq!(
        Delivered::new(&delivery, SOURCE),
        Delivered { exchange: "a b".into(), routing_key: "key", properties: (&bytes).into(), body: b"body" }
    );
    assert_eq!(
        text_headers(&delivery).join(" "),
        "content-type=t content-encoding=e correlation-id=\\xff reply-to=r message-id=m t=true b=-1 B=255 s=-2 u=65534 \
         I=-3 i=4294967293 l=4 L=5 f=1.5 d=2 D=3.14 T=6 S=s x=x V="
    );
    for length in 0..bytes.len() {
        assert!(Properties::parse(&bytes[..length]).is_err(), "cut to {length}");
    }
}

#[test]
fn bindings_share_the_text() {
    let decimal = AMQPValue::DecimalValue(DecimalValue { scale: 2, value: 150 });

    assert_eq!(value_text(&decimal), Some(b"1.5".into()));
    assert_eq!([json!(2.0), json!(true), json!("s")].map(|value| json_text(&value).unwrap()), ["2", "true", "s"]);
    assert_eq!((value_text(&AMQPValue::Void), json_text(&json!([]))), (None, None));
}

#[test]
fn malformed_properties_are_refused() {
    for bytes in [b"\0\x01".as_slice(), b"\0\0x", b"\x20\0\0\0\0\x02\0?", b"\x20\0\0\0\0\x07\0A\0\0\0\x01t"] {
        assert_matches!(Properties::parse(bytes), Err(MessageError::Malformed(_)), "{bytes:?}");
    }
}

#[test]
fn nesting_is_limited() {
    let mut table = Writer::default();
    for depth in 1..=66 {
        assert_eq!(Table(&table.0).check().is_ok(), depth <= 64, "depth {depth}");

        let inner = std::mem::take(&mut table);
        table.name("n").table(&inner);
    }
}

#[test]
fn invalid_expiration_is_refused() {
    for expiration in ["", "-1", "1.5", "soon", "315360000001"] {
        let bytes = properties(&[(Property::EXPIRATION, expiration.as_bytes())], &Writer::default());
        assert_matches!(publish(&bytes), Err(MessageError::Invalid(_)), "{expiration:?}");
    }
}

#[test]
fn blind_copies_route_and_stay_hidden() {
    let mut headers = Writer::default();
    headers.name("BCC").array(&keys(["secret", "a"]));
    headers.name("CC").array(&keys(["a", "key"]));
    let bytes = properties(&[], &headers);
    let (encoded, delivery) = publish(&bytes).unwrap();

    assert_eq!(encoded.more_keys, ["a", "secret"]);
    assert_eq!(delivered_headers(&delivery), json!({"CC": ["a", "key"]}));
    for (_, value) in Contents::of(&delivery.record).headers {
        assert!(!value.escape_ascii().to_string().contains("secret"));
    }
}

#[test]
fn routing_keys_are_limited() {
    for (count, width, is_valid) in [(63, 2, true), (64, 2, false), (1, 255, true), (1, 256, false)] {
        let mut headers = Writer::default();
        headers.name("CC").array(&keys((0..count).map(|number| format!("{number:width$}"))));
        assert_eq!(publish(&properties(&[], &headers)).is_ok(), is_valid, "{count} keys of {width} bytes");
    }

    let mut headers = Writer::default();
    headers.name("CC").string("not an array");
    assert_matches!(publish(&properties(&[], &headers)), Err(MessageError::Invalid(_)));
}

#[test]
fn oversized_message_is_refused() {
    let body = vec![0; mortarmq_wire::frame::MAX_VALUE_LEN];
    assert_matches!(store(Publish { body: &body, ..message(b"\0\0").unwrap() }), Err(MessageError::Invalid(_)));
}

#[test]
fn reply_queue_replaces_the_property() {
    let (_, delivery) = store(Publish { reply_to: Some("new"), ..message(b"\x02\0\x01r").unwrap() }).unwrap();

    assert_eq!(*Delivered::new(&delivery, SOURCE).properties, *b"\x02\0\x03new");
    assert_eq!(text_headers(&delivery), ["reply-to=new"]);
}

#[test]
fn table_entry_wins_unless_reserved() {
    let mut headers = Writer::default();
    headers.name("reply-to").string("entry");
    headers.name("mortarmq-routing-key").string("forged");
    let (_, delivery) = publish(&properties(&[(Property::REPLY_TO, b"property")], &headers)).unwrap();

    assert_eq!(text_headers(&delivery), ["reply-to=entry"]);
    assert_eq!(Delivered::new(&delivery, SOURCE).routing_key, "key");
}

#[test]
fn large_properties_precede_the_body() {
    let mut headers = Writer::default();
    headers.name("large").string([b'x'; 70_000]);
    headers.name("small").integer(1);
    let bytes = properties(&[], &headers);
    let (encoded, delivery) = publish(&bytes).unwrap();
    let delivered = Delivered::new(&delivery, SOURCE);

    assert_eq!(encoded.omitted_headers, 1);
    assert_eq!((&*delivered.properties, delivered.body), (&*bytes, b"body".as_slice()));
    assert_eq!(Contents::of(&delivery.record).value, b"body");
    assert_eq!(text_headers(&delivery), ["small=1"]);
}

#[test]
fn shortest_headers_are_kept() {
    for count in [48, 49] {
        let mut headers = Writer::default();
        for length in (1..=count).rev() {
            headers.name("n".repeat(length)).string("");
        }
        let bytes = properties(&[], &headers);
        let (encoded, delivery) = publish(&bytes).unwrap();

        assert_eq!(encoded.omitted_headers, count - 48);
        assert_eq!(text_headers(&delivery).iter().map(|pair| pair.len() - 1).max(), Some(48));
    }
}

#[test]
fn foreign_record_is_converted() {
    let headers: [Header<'_>; 6] = [
        (b"mortarmq-amqp", b"invalid"),
        (b"mortarmq-amqp-bytes", b"1"),
        (b"mortarmq-routing-key", &[b'k'; 256]),
        (b"content-type", b"t"),
        (b"\xff", b"skipped"),
        (b"b", b"\xff"),
    ];
    let delivery = foreign(&headers, b"123");
    let properties = b"\xb8\0\x01t\0\0\0\x08\x01bx\0\0\0\x01\xff\x02\x03".into();

    assert_eq!(
        Delivered::new(&delivery, SOURCE),
        Delivered { exchange: "".into(), routing_key: "queue", properties, body: b"123" }
    );
    assert_eq!(Contents::of(&delivery.record).value, b"123", "a forged length cannot cut JSON");
}

#[test]
fn large_sqs_attributes_become_headers() {
    let delivery =
        foreign(&[(b"mortarmq-sqs-attribute-bytes", b"21")], b"\0\0\0\x01n\0\0\0\x06String\x01\0\0\0\x01vbody");

    assert_eq!(Delivered::new(&delivery, SOURCE).body, b"body");
    assert_eq!(delivered_headers(&delivery), json!({"n": "v"}));
}

#[test]
fn p7_redelivery_names_its_cause() {
    let (_, first) = publish(b"\0\0").unwrap();
    let third = Delivery { cause: Cause::ConsumerLost, attempt: 3.into(), previous: 8.into(), ..first };

    assert_eq!(
        delivered_headers(&third),
        json!({"x-mortarmq-cause": "consumer_lost", "x-mortarmq-previous-delivery": 8, "x-delivery-count": 2})
    );
}

#[test]
fn deaths_replace_republished_ones() {
    let mut headers = Writer::default();
    headers.name("x-death").string("republished");
    let bytes = properties(&[(Property::EXPIRATION, b"50")], &headers);
    let deaths = br#"[
        {"topic":"@v:b~20","reason":"overflow","count":2,"time_ms":2000,"exchange":"@v:x","routing_keys":["k"]},
        {"topic":"@v:a","reason":"ttl","count":1,"time_ms":1000,"exchange":"","routing_keys":["a"],"first":true}]"#;
    let delivery = foreign(&[(b"mortarmq-amqp", &bytes), (b"mortarmq-deaths", deaths)], b"");

    let expected = json!({
        "x-death": [
            {"count": 2, "reason": "maxlen", "queue": "b ", "time": "Timestamp(2)", "exchange": "x", "routing-keys": ["k"]},
            {"count": 1, "reason": "expired", "queue": "a", "time": "Timestamp(1)", "exchange": "", "routing-keys": ["a"],
             "original-expiration": "50"},
        ],
        "x-first-death-exchange": "", "x-first-death-queue": "a", "x-first-death-reason": "expired",
        "x-last-death-exchange": "x", "x-last-death-queue": "b ", "x-last-death-reason": "maxlen",
    });
    assert_eq!(delivered_headers(&delivery), expected);

    let delivered = Delivered::new(&delivery, SOURCE);
    let fields = Properties::parse(&delivered.properties).unwrap().fields;
    assert_eq!((fields.get(Property::EXPIRATION), fields.headers().entries().count()), (None, 7));
}

proptest! {
    #[test]
    fn damaged_properties_are_refused_or_kept(index in 0..EVERY_TYPE.len() + 6, byte: u8) {
        let mut bytes = properties(&[], &Writer(EVERY_TYPE.into()));
        bytes[index] = byte;

        if let Ok((_, delivery)) = publish(&bytes) {
            prop_assert_eq!(&*Delivered::new(&delivery, SOURCE).properties, &*bytes);
        }
        let forged = Delivery { cause: Cause::ConsumerLost, ..foreign(&[(b"mortarmq-amqp", &bytes)], b"") };
        prop_assert!(Properties::parse(&Delivered::new(&forged, SOURCE).properties).is_ok());
    }
}
