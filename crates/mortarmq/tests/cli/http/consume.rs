//! Consuming: long polls, batches, replay, and the per-partition caps.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::client::{Topic, assert_fields, handle, read_response, sorted_payloads};
use super::{SOON, assert_elapsed_at_least, let_requests_park};
use crate::support::Cluster;

/// Starts a long poll, runs `event`, and returns the message that the poll receives well before its wait ends.
fn woken_by(topic: &Topic, event: impl FnOnce()) -> Value {
    let poll = topic.api.open("GET", &format!("{}/consume?wait=10s", topic.path), 0);
    let_requests_park();
    event();
    let started = Instant::now();
    let (status, body) = read_response(poll).expect("a response");
    assert!(status == 200 && started.elapsed() < SOON, "{status} {body} after {:?}", started.elapsed());
    serde_json::from_str(&body).expect("a message")
}

#[test]
fn a_message_describes_its_delivery() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    orders.produce("key=k&partition=1", "7").expect(202);
    api.send("HEAD", "/v1/topics/orders/consume", "").expect(405);
    let response = orders.consume("").expect(200);
    let fields = ["topic", "partition", "offset", "key", "payload", "timestamp", "receipt_handle"];
    assert!(fields.map(|field| response.text.find(&format!(r#""{field}":"#)).expect(field)).is_sorted(), "{response}");
    let message = response.json();
    assert_fields(&message, json!({"topic": "orders", "partition": 1, "offset": 0, "key": "k", "payload": 7}));
    assert_fields(&message, json!({"attempt": 1, "cause": "first", "group": "default"}));
    for field in ["delivery_id", "commit_index", "epoch", "producer_id", "producer_seq"] {
        assert!(message[field].is_i64(), "`{field}` of {message}");
    }
    assert!((15_000..=30_000).contains(&message["lease_ms"].as_u64().expect("a number")), "{message}");
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    assert!(message["timestamp"].as_u64().expect("a number").abs_diff(now_s) < 600, "not in seconds: {message}");
    let nonce = handle(&message).strip_prefix("1:0:").expect("the partition and the offset");
    assert!(nonce.parse::<i64>().is_ok_and(|nonce| nonce >= 0), "not a 63-bit integer: {nonce}");
}

#[test]
fn wait_is_a_go_duration_and_is_clamped() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    for wait in ["-1s", "-1h", "0", "", "1ns", "5us", "5%C2%B5s", "5%CE%BCs", "%2B1ms", ".001s", "0h0m0.001s"] {
        let started = Instant::now();
        let response = orders.consume(&format!("wait={wait}")).expect(204);
        assert!(started.elapsed() < SOON && response.header("x-narad-wait-clamped").is_none(), "{response}");
    }
    for wait in ["5", "abc", "1d", "s", "1s2", "-", "1+s", "1e3s"] {
        orders.consume(&format!("wait={wait}")).expect_refused(400, "wait");
    }
    let started = Instant::now();
    assert_eq!(orders.consume("wait=0.1s100ms").expect(204).text, "");
    assert_elapsed_at_least(started, 200);
    orders.fill(2);
    assert_eq!(orders.consume("wait=1h").expect(200).header("x-narad-wait-clamped"), Some("10s"));
    assert_eq!(orders.consume("wait=10s").expect(200).header("x-narad-wait-clamped"), None);
}

#[test]
fn an_empty_poll_ends_at_the_configured_maximum_wait() {
    let (_node, api) = Cluster::single_with(&["--http-max-wait-ms", "300"]);
    let orders = api.create("orders", json!({}));
    let started = Instant::now();
    assert_eq!(orders.consume("wait=1h").expect(204).header("x-narad-wait-clamped"), Some("300ms"));
    assert_elapsed_at_least(started, 300);
    assert!(started.elapsed() < SOON);
}

#[test]
fn max_returns_a_list_of_what_is_available() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    orders.consume("max=5").expect(204);
    orders.fill(110);
    for query in ["max=0", "max=101", "max=-1", "max=x", "max=1&partition=0&offset=0"] {
        orders.consume(query).expect_refused(400, "max");
    }
    api.without("x-narad-client").topic("orders").consume("max=1").expect_refused(400, "X-Narad-Client");
    let started = Instant::now();
    let batches = ["max=1", "max=100", "max=100&wait=10s"].map(|query| orders.take_batch(query));
    assert!(started.elapsed() < SOON, "a batch waits only for its first message");
    assert_eq!(batches.each_ref().map(Vec::len), [1, 100, 9]);
    assert_eq!(sorted_payloads(&batches.concat()), Vec::from_iter(0..110));
}

#[test]
fn a_pinned_consume_reads_one_partition_and_an_unpinned_one_visits_all() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let messages = (0..60).map(|number| json!({"payload": number, "partition": number % 3}));
    orders.produce_batch(Value::from_iter(messages)).expect(202);
    orders.consume("partition=3").expect(204);
    assert_eq!(sorted_payloads(&orders.take_batch("partition=1&max=3")), [1, 4, 7]);
    let visited: Vec<Value> = (0..12).map(|_| orders.take("")["partition"].take()).collect();
    assert!((0..3).all(|partition| visited.contains(&json!(partition))), "{visited:?}");
}

#[test]
fn a_poll_pinned_to_an_empty_partition_does_not_block_other_polls() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let pinned = api.open("GET", "/v1/topics/orders/consume?wait=10s&partition=3", 0);
    let message = woken_by(&orders, || drop(orders.produce("partition=0", "1").expect(202)));
    assert_eq!(message["payload"], 1);
    orders.produce("partition=3", "2").expect(202);
    let (status, body) = read_response(pinned).expect("a response");
    assert!(status == 200 && body.contains(r#""payload":2"#), "{status} {body}");
}

#[test]
fn the_in_flight_cap_pauses_a_partition_until_a_slot_is_free() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1, "max_in_flight_per_partition": 2}));
    orders.fill(5);
    let leased = orders.take_batch("max=5");
    assert_eq!(sorted_payloads(&leased), [0, 1]);
    orders.consume("").expect(204);
    let after_ack = woken_by(&orders, || drop(orders.settle(&leased[1], "").expect(204)));
    assert_eq!(after_ack["offset"], 2);
    let after_nack = woken_by(&orders, || drop(orders.settle(&leased[0], "extend=0").expect(204)));
    assert_eq!(after_nack["offset"], 0);
    let after_raise = woken_by(&orders, || drop(orders.patch(json!({"max_in_flight_per_partition": 3})).expect(200)));
    assert_eq!(after_raise["offset"], 3);
    orders.consume("").expect(204);
}

#[test]
fn the_acked_ahead_cap_delivers_only_the_oldest_message_but_accepts_every_ack() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1, "max_acked_ahead_per_partition": 2}));
    orders.fill(6);
    let leased = orders.take_batch("max=4");
    for message in &leased[1..] {
        orders.settle(message, "").expect(204);
    }
    orders.consume("").expect(204);
    orders.settle(&leased[0], "extend=0").expect(204);
    let oldest = orders.take_batch("max=5");
    assert_eq!(sorted_payloads(&oldest), [0]);
    orders.settle(&oldest[0], "").expect(204);
    assert_eq!(sorted_payloads(&orders.drain("")), [4, 5]);
}

#[test]
fn replay_reads_any_committed_message_and_leases_nothing() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.fill(3);
    orders.settle(&orders.take(""), "").expect(204);
    let leased = orders.take("");
    for offset in 0..3 {
        let expected = json!({"offset": offset, "payload": offset, "receipt_handle": null, "value_base64": null});
        assert_fields(&orders.take(&format!("partition=0&offset={offset}")), expected);
    }
    let started = Instant::now();
    orders.consume("partition=0&offset=3&wait=10s").expect(204);
    assert!(started.elapsed() < SOON, "replay ignores `wait`");
    orders.consume("partition=0&offset=9223372036854775807").expect(204);
    orders.consume("offset=0").expect_refused(400, "partition required for replay-mode consume");
    orders.settle(&leased, "").expect(204);
    assert_fields(&orders.take(""), json!({"offset": 2, "attempt": 1}));
}

#[test]
fn replay_of_a_message_that_retention_removed_is_410() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1, "retention_bytes": 1024}));
    orders.fill(500);
    let started = Instant::now();
    while orders.get("").json()["partition_stats"][0]["oldest_offset"] == 0 {
        assert!(started.elapsed().as_secs() < 30, "retention removes nothing");
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    orders.consume("partition=0&offset=0").expect_refused(410, "offset");
    assert_eq!(orders.take("partition=0&offset=499")["payload"], 499);
}

#[test]
#[ignore = "slow"]
fn a_consumer_that_disconnects_while_waiting_holds_no_message() {
    let cluster = Cluster::serving(3, &[]);
    let orders = cluster.apis[0].create("orders", json!({}));
    for api in &cluster.apis {
        let polls: Vec<_> = (0..10).map(|_| api.open("GET", "/v1/topics/orders/consume?wait=10s", 0)).collect();
        let_requests_park();
        drop(polls);
        // A response that races with the disconnect cannot be told from one that was received.
        let_requests_park();
        orders.produce("", "1").expect(202);
        assert_eq!(orders.take("wait=5s")["attempt"], 1);
    }
}
