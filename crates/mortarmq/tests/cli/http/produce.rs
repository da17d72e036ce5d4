//! Producing one message or a batch: encoding, placement, deduplication and per-message options.

use std::time::Instant;

use serde_json::{Value, json};

use super::client::{Response, assert_fields, column, gzip, sorted_payloads, zstd};
use super::{MIB, assert_elapsed_at_least};
use crate::support::Cluster;

/// The `Mortar-Partition`, `Mortar-Sequence` and `Mortar-Deduplicated` headers of a 202.
#[track_caller]
fn position(response: Response) -> [String; 3] {
    let response = response.expect(202);
    ["mortar-partition", "mortar-sequence", "mortar-deduplicated"]
        .map(|name| response.header(name).unwrap_or_else(|| panic!("no {name}: {response}")).to_owned())
}

#[test]
fn a_key_is_any_bytes_and_comes_back_as_valid_json() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let longest = "k".repeat(255);
    for (query, expected) in [
        ("key=%00%01%83%FF", json!({"key": "AAGD/w==", "key_encoding": "base64"})),
        ("key=a%22b%0A", json!({"key": "a\"b\n", "key_encoding": null})),
        ("key=a+b%2B%5C%00%C3%A9", json!({"key": "a b+\\\0é", "key_encoding": null})),
        (&format!("key={longest}"), json!({"key": longest})),
        ("key=", json!({"key": null, "key_encoding": null})),
        ("unknown=ignored", json!({"key": null})),
    ] {
        orders.produce(query, "1").expect(202);
        assert_fields(&orders.take(""), expected);
    }
}

#[test]
fn a_payload_comes_back_as_verbatim_json_or_text_or_base64() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
    let (deepest, too_deep, largest) = (nested(96), nested(97), "x".repeat(MIB));
    for (payload, expected) in [
        (&br#"{"a": 1.0}"#[..], r#"{"a": 1.0}"#),
        (b"[1,2]", "[1,2]"),
        (br#""""#, r#""""#),
        (b"hello", r#""hello""#),
        (b"{not", r#""{not""#),
        (b"1 2", r#""1 2""#),
        (b"\xff\xfe", r#""//4=","payload_encoding":"base64""#),
        (b"null", "null"),
        (deepest.as_bytes(), &deepest),
        (too_deep.as_bytes(), &format!(r#""{too_deep}""#)),
        (largest.as_bytes(), &format!(r#""{largest}""#)),
    ] {
        assert_eq!(orders.with("content-type", "application/json").produce("", payload).expect(202).text, "");
        let response = orders.consume("").expect(200);
        assert!(response.text.contains(&format!(r#""payload":{expected},"#)), "expected {expected:.40}: {response}");
        assert_eq!(response.text.contains("payload_encoding"), expected.contains("base64"), "{response}");
        assert!(!response.text.contains("value_base64"), "{response}");
    }
    orders.produce("", largest + "x").expect(413);
    assert_eq!(orders.stored(), 11);
}

#[test]
fn a_payload_comes_back_byte_for_byte_if_the_request_asks_for_base64() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.produce("", r#" "a" "#).expect(202);
    let expected = json!({"payload": "ICJhIiA=", "payload_encoding": "base64", "value_base64": null});
    let read = |route: &str| orders.get(&format!("/{route}payload_encoding=base64")).expect(200).json();

    let leased = read("consume?");
    assert_fields(&leased, expected.clone());
    assert_fields(&read("consume?partition=0&offset=0&"), expected.clone());
    assert_fields(&read("peek?")["messages"][0], expected.clone());
    orders.settle(&leased, "settle=dead").expect(204);
    assert_fields(&read("dlq?")["dead_letters"][0]["message"], expected);

    for route in ["consume", "peek", "dlq"] {
        orders.get(&format!("/{route}?payload_encoding=hex")).expect_refused(400, "payload_encoding must be base64");
    }
}

#[test]
fn the_partition_is_the_explicit_one_or_the_fnv_hash_of_the_key_or_the_next_in_turn() {
    let (_node, api) = Cluster::single();
    for partitions in [3, 7] {
        let topic = api.create(&format!("keyed-{partitions}"), json!({"partitions": partitions}));
        for (key, hash) in [
            ("k", 0xee0c_38ea_u32),
            ("k1", 0x983d_80c1),
            ("k2", 0x953d_7c08),
            ("customer-42", 0xfe68_adbe),
            ("customer-7", 0x104f_aef1),
            ("%00%01%83%FF", 0x70ea_d38c),
        ] {
            topic.produce(&format!("key={key}"), "1").expect(202);
            assert_eq!(topic.take("")["partition"], hash % partitions, "{key}");
        }
    }
    let keyed = api.topic("keyed-3");
    keyed.produce("key=k&partition=2", "1").expect(202);
    assert_fields(&keyed.take(""), json!({"partition": 2, "key": "k"}));
    let keyless = api.create("keyless", json!({"partitions": 3}));
    for _ in 0..30 {
        keyless.produce("", "1").expect(202);
        // Traffic on another topic must not disturb the rotation.
        keyed.produce("", "1").expect(202);
    }
    assert_eq!(keyless.high_watermarks(), [10, 10, 10]);
}

#[test]
fn produce_and_ack_report_their_log_position_in_headers() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    assert_eq!(position(orders.produce("partition=2", "1")), ["2", "1", "false"]);
    assert_eq!(position(orders.produce("partition=2", "2")), ["2", "2", "false"]);
    let responses = [
        orders.produce("partition=2", "3").expect(202),
        orders.produce_batch(json!([{"payload": 4}])).expect(202),
        orders.settle(&orders.take(""), "").expect(204),
    ];
    let number = |response: &Response, name| response.header(name).expect(name).parse::<u64>().expect("a number");
    let indexes = responses.each_ref().map(|response| number(response, "mortar-commit-index"));
    assert!(indexes[0] < indexes[1] && indexes[1] < indexes[2], "{indexes:?}");
    let epoch = api.get("/v1/cluster/leader").json()["leader_epoch"].as_u64().expect("a number");
    assert_eq!(responses.each_ref().map(|response| number(response, "mortar-epoch")), [epoch; 3]);
}

#[test]
fn p3_an_idempotency_key_stores_a_message_once_even_across_a_crash() {
    let (mut node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let produce = |key: &str| position(orders.with("idempotency-key", key).produce("", "1"));
    let [partition, sequence, deduplicated] = produce("first");
    assert_eq!(deduplicated, "false");
    assert_eq!(produce("first"), [&partition, &sequence, "true"]);
    assert_eq!(produce("second")[2], "false");
    let batch = json!([{"payload": 1, "idempotency_key": "first"}, {"payload": 3, "idempotency_key": "third"}]);
    assert_eq!(orders.produce_batch(batch.clone()).expect(202).json()["accepted"], 2);
    node.nodes[0].kill();
    node.serve(&[0]);
    assert_eq!(produce("first"), [&partition, &sequence, "true"]);
    orders.produce_batch(batch).expect(202);
    assert_eq!(sorted_payloads(&orders.drain("")), [1, 1, 3]);
}

#[test]
fn p3_a_producer_sequence_number_stores_a_message_once() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let numbered = |seq: &str| orders.with("mortar-producer-id", "77").with("mortar-producer-seq", seq);
    let [partition, sequence, _] = position(numbered("1").produce("", "1"));
    assert_eq!(position(numbered("1").produce("", "1")), [&partition, &sequence, "true"]);
    assert_fields(&orders.take(""), json!({"payload": 1, "producer_id": 77, "producer_seq": 1}));
    let batch = json!([{"payload": 2, "partition": 0}, {"payload": 3, "partition": 1}, {"payload": 4, "key": "k"}]);
    for _ in 0..2 {
        assert_eq!(numbered("2").produce_batch(batch.clone()).expect(202).json()["accepted"], 3);
    }
    let gap = numbered("9").produce("", "9").expect_any(&[400, 409]).json();
    assert_fields(&gap, json!({"code": "SEQ_GAP", "outcome": "refused"}));
    let reused = numbered("1").produce("", "other content").expect_any(&[400, 409]).json();
    assert_fields(&reused, json!({"code": "PRODUCER_SEQ_INVALID", "outcome": "refused"}));
    assert_eq!(position(numbered("5").produce("", "5"))[2], "false");
    assert_eq!(sorted_payloads(&orders.drain("")), [2, 3, 4, 5]);
}

#[test]
fn p3_producer_zero_is_not_idempotent() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    let producer = |id, seq| orders.with("mortar-producer-id", id).with("mortar-producer-seq", seq);
    let batch = json!([{"payload": 1}, {"payload": 2}]);

    for _ in 0..2 {
        assert_eq!(position(producer("0", "0").produce("", "1"))[2], "false");
        producer("0", "0").produce_batch(batch.clone()).expect(202);
    }
    let message = orders.take("lease_ms=600000");
    assert_fields(&message, json!({"producer_id": 0, "producer_seq": 0}));

    let transaction = json!({"receipt_handles": [message["receipt_handle"]], "topic": "orders", "messages": batch});
    for (id, seq) in [("0", "1"), ("0", "18446744073709551615"), ("7", "0")] {
        let invalid = producer(id, seq);
        for response in [
            invalid.produce("", "1"),
            invalid.with("idempotency-key", "k").produce("", "1"),
            invalid.produce_batch(batch.clone()),
            invalid.post("/transaction", transaction.to_string()),
        ] {
            assert_fields(&response.expect(400).json(), json!({"code": "PRODUCER_SEQ_INVALID", "outcome": "refused"}));
        }
    }
    assert_eq!(orders.stored(), 6);

    producer("0", "0").post("/transaction", transaction.to_string()).expect(202);
    assert_eq!(orders.stored(), 8);
}

#[test]
fn redelivery_keeps_64_bit_producer() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let producer = orders.with("mortar-producer-id", &u64::MAX.to_string());
    producer.with("mortar-producer-seq", "1").produce("", "1").expect(202);

    let first = orders.take("");
    orders.settle(&first, "extend=0").expect(204);
    let second = orders.take_batch("max=2&wait=10s").remove(0);

    for message in [&first, &second] {
        assert_fields(message, json!({"producer_id": u64::MAX, "producer_seq": 1}));
    }
    assert_ne!(second["delivery_id"], first["delivery_id"]);
    assert_eq!(second["previous_delivery_id"], first["delivery_id"]);
}

#[test]
fn a_delayed_message_waits_and_an_expired_one_is_dropped() {
    let (_node, api) = Cluster::single();
    let expiring = api.create("expiring", json!({}));
    expiring.with("mortar-ttl-ms", "100").produce("", "1").expect(202);
    expiring.with("mortar-ttl-ms", "600000").produce("", "2").expect(202);
    expiring.produce_batch(json!([{"payload": 3, "ttl_ms": 100}, {"payload": 4}])).expect(202);
    let delayed = api.create("delayed", json!({"partitions": 1}));
    let started = Instant::now();
    delayed.with("mortar-delay-ms", "600000").produce("", "0").expect(202);
    delayed.with("mortar-delay-ms", "300").produce("", "1").expect(202);
    delayed.produce_batch(json!([{"payload": 2, "delay_ms": 600}])).expect(202);
    for (payload, delay_ms) in [(1, 300), (2, 600)] {
        assert_eq!(delayed.take("wait=10s")["payload"], payload);
        assert_elapsed_at_least(started, delay_ms);
    }
    delayed.consume("").expect(204);
    assert_eq!(sorted_payloads(&expiring.drain("")), [2, 4]);
}

#[test]
fn only_message_tracing_and_cloudevents_headers_are_stored() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let sender = orders.with("Mortar-Header-tenant", "Acme Inc").with("traceparent", trace).with("ce-id", "7");
    sender.with("cookie", "secret").produce("", "1").expect(202);
    let expected = json!({"tenant": "Acme Inc", "traceparent": trace, "ce-id": "7"});
    orders.produce_batch(json!([{"payload": 2, "headers": expected}])).expect(202);
    for _ in 0..2 {
        let message = orders.take("");
        let pair = |header: &Value| (header["name"].as_str().expect("a name").to_owned(), header["value"].clone());
        assert_eq!(Value::from_iter(message["headers"].as_array().expect("a list").iter().map(pair)), expected);
    }
}

#[test]
fn a_batch_stores_each_payload_as_written_and_in_order() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 3}));
    let body = r#"{"messages": [
        {"payload":  {"a": 1.50} , "key": "k"},
        {"payload": "hi", "key": "customer-42", "partition": 0},
        {"payload": "//4=", "payload_encoding": "base64", "key": "AAGD/w==", "key_encoding": "base64", "partition": 0},
        {"payload": null, "payload_encoding": "", "key": "", "partition": 0},
        {"payload": 5, "key": "customer-42"}
    ]}"#;
    assert_eq!(orders.post("/produce/batch", body).expect(202).json()["accepted"], 5);
    assert_eq!(orders.high_watermarks(), [4, 1, 0]);
    let stored = orders.get("/peek?partition=0").expect(200).json()["messages"].take();
    assert_eq!(column(&stored, "value_base64"), json!(["eyJhIjogMS41MH0=", "ImhpIg==", "//4=", "bnVsbA=="]));
    assert_eq!(column(&stored, "key"), json!(["k", "customer-42", "AAGD/w==", null]));
}

#[test]
fn one_bad_message_refuses_the_whole_batch() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    for (bad, status, cause) in [
        (json!({"key": "k"}), 400, "payload"),
        (json!({"payload": "!", "payload_encoding": "base64"}), 400, "Base64"),
        (json!({"payload": 1, "payload_encoding": "base64"}), 400, "Base64"),
        (json!({"payload": "", "payload_encoding": "base64"}), 400, "message required"),
        (json!({"payload": "aGk=", "payload_encoding": "hex"}), 400, "payload_encoding"),
        (json!({"payload": 1, "key": "!", "key_encoding": "base64"}), 400, "key"),
        (json!({"payload": 1, "key": "k".repeat(256)}), 400, "key"),
        (json!({"payload": 1, "partition": 4}), 400, "partition"),
        (json!({"payload": 1, "partition": -1}), 400, "partition"),
        (json!({"payload": "x".repeat(MIB - 1)}), 413, "message too large"),
    ] {
        let response = orders.produce_batch(json!([{"payload": 0}, bad, {"payload": 2}])).expect_refused(status, cause);
        assert!(response.json()["error"].as_str().is_some_and(|error| error.starts_with("message 1: ")), "{response}");
    }
    orders.produce_batch(json!([])).expect_refused(400, "messages required");
    orders.post("/produce/batch", "{}").expect_refused(400, "messages required");
    orders.produce_batch(vec![json!({"payload": 1}); 1001]).expect_refused(400, "1000");
    for parameter in ["key", "partition"] {
        let path = format!("/produce/batch?{parameter}=1");
        orders.post(&path, r#"{"messages":[{"payload":1}]}"#).expect_refused(400, parameter);
    }
    assert_eq!(orders.stored(), 0);
    orders.fill(1000);
    assert_eq!(orders.stored(), 1000);
}

#[test]
fn a_batch_may_be_compressed_with_zstd_or_gzip() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let send = |encoding: &str, body: &[u8]| orders.with("content-encoding", encoding).post("/produce/batch", body);
    let body = br#"{"messages":[{"payload":7}]}"#;
    send("zstd", &zstd(20, 2, body)).expect(202);
    send("gzip", &gzip(body)).expect(202);
    send("br", body).expect_refused(415, "unsupported Content-Encoding: want zstd, gzip or none");
    send("zstd", &zstd(20, 16, body)).expect(413);
    for (encoding, compressed) in [("zstd", zstd(20, 0, body)), ("gzip", gzip(body))] {
        send(encoding, body).expect_refused(400, "decompress");
        send(encoding, &compressed[..compressed.len() - 3]).expect_refused(400, "decompress");
    }
    assert_eq!(sorted_payloads(&orders.drain("")), [7, 7]);
}

#[test]
#[ignore = "slow"]
fn a_batch_of_nearly_16_mib_is_stored() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    let payload = "x".repeat(MIB - 32);
    orders.produce_batch(vec![json!({"payload": payload}); 16]).expect(202);
    let response = orders.consume("max=100").expect(200);
    assert!(response.text.len() <= 8 * MIB, "a response of {} bytes", response.text.len());
    let first = response.json()["messages"].as_array().expect("a list").len();
    assert!((3..=5).contains(&first), "a batch consume stops near 4 MiB, but returned {first} messages");
    let rest = orders.drain("");
    assert_eq!(first + rest.len(), 16, "the messages that did not fit are not leased");
    assert!(rest.iter().all(|message| message["payload"] == payload && message["attempt"] == 1));
}
