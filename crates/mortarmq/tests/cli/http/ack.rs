//! Leases and the ways to end them: ack, nack, release, extend, expiry and dead-lettering.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::assert_elapsed_at_least;
use super::client::{Topic, assert_fields, column, handle, sorted_payloads};
use crate::support::Cluster;

/// Asserts that the handle of `message` can no longer ack, extend or nack, and is not reported as acked.
#[track_caller]
fn assert_stale(topic: &Topic, message: &Value) {
    for query in ["", "extend=true", "extend=0"] {
        let body = topic.settle(message, query).expect(410).json();
        let error = body["error"].as_str().expect("a message");
        assert!(error.contains("no longer matches an active reservation") && body["acked"] != true, "{body}");
    }
}

#[test]
fn p6_an_ack_is_final_and_its_repetition_says_so() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.fill(4);
    let leased = orders.take_batch("max=4");
    for (message, query) in leased.iter().rev().zip(["", "extend=", "extend=false", "settle=ack"]) {
        assert_eq!(orders.settle(message, query).expect(204).text, "");
        assert_eq!(orders.settle(message, "").expect(410).json()["acked"], true);
        orders.settle(message, "extend=0").expect(410);
        orders.settle(message, "extend=true").expect(410);
    }
    orders.consume("").expect(204);
    assert_fields(&orders.get("/groups/default").json(), json!({"delivered": 4, "depth": 0}));
}

#[test]
fn a_handle_settles_only_the_lease_that_it_names() {
    let (_node, api) = Cluster::single();
    let [orders, other] = ["orders", "other"].map(|name| api.create(name, json!({"partitions": 1})));
    orders.fill(2);
    other.fill(1);
    let (message, _neighbor, foreign) = (orders.take(""), orders.take(""), other.take(""));
    assert_stale(&orders, &foreign);
    let nonce = handle(&message).rsplit(':').next().expect("three numbers");
    for forged in ["0:0:1", "0:0:0", &format!("0:1:{nonce}"), &format!("0:9:{nonce}"), &format!("7:0:{nonce}")] {
        assert_stale(&orders, &json!({"receipt_handle": forged}));
    }
    orders.settle(&message, "").expect(204);
    other.settle(&foreign, "").expect(204);
}

#[test]
fn p7_an_expired_lease_is_redelivered_under_a_new_handle() {
    let (_node, api) = Cluster::single();
    let [untouched, orders] =
        ["untouched", "orders"].map(|name| api.create(name, json!({"visibility_timeout_ms": 1000})));
    untouched.fill(1);
    orders.fill(1);
    let earlier = untouched.take("");
    let started = Instant::now();
    let first = orders.take("");
    let second = orders.take("wait=10s&lease_ms=30000");
    assert_elapsed_at_least(started, 1000);
    let expected = json!({"attempt": 2, "cause": "lease_expired", "previous_delivery_id": first["delivery_id"]});
    assert_fields(&second, expected);
    assert_stale(&orders, &first);
    orders.settle(&second, "").expect(204);
    // This lease ended before the other one, and no consumer has taken its message since.
    assert_stale(&untouched, &earlier);
}

#[test]
#[ignore = "slow"]
fn extend_restarts_the_lease_and_keeps_the_handle() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"visibility_timeout_ms": 2400}));
    orders.fill(2);
    let (kept, abandoned) = (orders.take(""), orders.take(""));
    std::thread::sleep(Duration::from_millis(1200));
    let started = Instant::now();
    orders.settle(&abandoned, "extend=1").expect(204);
    orders.settle(&kept, "extend=true&lease_ms=60000").expect(204);
    let redelivered = orders.take("wait=10s");
    assert_elapsed_at_least(started, 2400);
    assert_eq!(redelivered["payload"], abandoned["payload"]);
    assert_stale(&orders, &abandoned);
    orders.settle(&redelivered, "").expect(204);
    orders.settle(&kept, "").expect(204);
}

#[test]
fn lease_ms_sets_the_length_of_one_lease() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    orders.fill(1);
    assert_eq!(orders.take("lease_ms=0")["attempt"], 1);
    let started = Instant::now();
    assert_eq!(orders.take("lease_ms=1000")["attempt"], 2);
    let long = orders.take("wait=10s&lease_ms=43200000");
    assert_elapsed_at_least(started, 1000);
    assert!(long["lease_ms"].as_u64() > Some(43_000_000), "{long}");
    let started = Instant::now();
    orders.settle(&long, "extend=true&lease_ms=200").expect(204);
    let ordinary = orders.take("wait=10s");
    assert_elapsed_at_least(started, 200);
    assert!((15_000..=30_000).contains(&ordinary["lease_ms"].as_u64().expect("a number")), "{ordinary}");
    orders.settle(&ordinary, "extend=true&lease_ms=0").expect(204);
    assert_eq!(orders.take("")["cause"], "nacked");
}

#[test]
fn a_nack_counts_an_attempt_and_a_release_does_not() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.fill(2);
    let mut message = orders.take("");
    for (query, attempt, cause) in
        [("extend=0", 2, "nacked"), ("settle=nack", 3, "nacked"), ("settle=release", 3, "released")]
    {
        orders.settle(&message, query).expect(204);
        orders.settle(&message, "").expect(410);
        if query == "settle=nack" {
            // After its second failure, the message goes behind the one that was waiting.
            assert_fields(&orders.take("lease_ms=600000"), json!({"offset": 1, "attempt": 1}));
        }
        let again = orders.take("");
        assert_fields(&again, json!({"offset": 0, "attempt": attempt, "cause": cause}));
        assert_stale(&orders, &message);
        message = again;
    }
    // Without `max_attempts`, a message never becomes a dead letter.
    for _ in 0..10 {
        orders.settle(&message, "extend=0").expect(204);
        message = orders.take("");
    }
    assert_fields(&message, json!({"offset": 0, "attempt": 13}));
    orders.settle(&message, "").expect(204);
}

#[test]
fn a_nack_with_a_delay_hides_the_message_for_that_long() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    orders.fill(1);
    let mut message = orders.take("");
    for query in ["extend=0&delay_ms=300", "settle=nack&delay_ms=300"] {
        let started = Instant::now();
        orders.settle(&message, query).expect(204);
        message = orders.take("wait=10s");
        assert_elapsed_at_least(started, 300);
    }
}

#[test]
fn a_batch_ack_has_one_result_per_handle_in_order() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    orders.fill(3);
    let leased = orders.take_batch("max=3");
    let [good, stale, other] = [0, 1, 2].map(|index| handle(&leased[index]));
    let statuses = |handles: &[&str], query: &str| {
        let results = orders.settle_batch(handles, query).expect(200).json()["results"].take();
        for result in results.as_array().expect("a list") {
            assert_eq!(result["error"].is_string(), result["status"] != 204, "{result}");
        }
        column(&results, "status")
    };
    assert_eq!(statuses(&[stale], "extend=0"), json!([204]));
    assert_eq!(statuses(&[good, stale, other], "extend=true"), json!([204, 410, 204]));
    assert_eq!(statuses(&[good, stale, "bad-handle", good], ""), json!([204, 410, 400, 410]));
    assert_eq!(statuses(&["bad-handle"; 100], ""), json!(vec![400; 100]));
    orders.settle_batch(&[other; 101], "").expect_refused(400, "100");
    orders.settle_batch(&[], "").expect_refused(400, "receipt_handle");
    orders.settle_batch(&[other, &"9".repeat(64 << 10)], "").expect(413);
    // With a handle in the query, a body that asks for nothing is ignored.
    orders.post(&format!("/ack?receipt_handle={other}"), "not JSON").expect(204);
    assert_eq!(column(&json!(orders.drain("")), "payload"), json!([leased[1]["payload"]]));
}

#[test]
fn dead_letters_can_be_consumed_replayed_and_redriven() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1, "max_attempts": 2}));
    orders.fill(2);
    for attempt in 1..=2 {
        let message = orders.take("");
        assert_fields(&message, json!({"payload": 0, "attempt": attempt}));
        orders.settle(&message, "extend=0").expect(204);
    }
    let rejected = orders.take("");
    assert_fields(&rejected, json!({"payload": 1, "attempt": 1}));
    orders.settle(&rejected, "settle=dead&reason=no+such+customer").expect(204);
    orders.consume("").expect(204);
    let listed = orders.get("/dlq").expect(200).json()["dead_letters"].take();
    assert_eq!(column(&listed, "reason"), json!(["nacked", "rejected"]));
    assert_eq!(listed[1]["error"], "no such customer");

    let dead_letters = api.topic("$dlq.orders");
    let message = dead_letters.take("wait=10s");
    assert_fields(&message, json!({"topic": "$dlq.orders", "payload": 0, "group": "default"}));
    api.topic("%24dlq.orders").settle(&message, "").expect(204);
    assert_eq!(dead_letters.take("partition=0&offset=1")["payload"], 1);
    dead_letters.produce("", "1").expect_any(&[400, 403, 409]);
    assert_eq!(orders.post("/dlq", r#"{"action":"redrive"}"#).expect(200).json()["done"], 1);
    assert_eq!(sorted_payloads(&orders.drain("")), [1]);
    dead_letters.consume("").expect(204);
}

#[test]
fn an_ack_receives_the_next_message_of_its_key_and_waits_for_none() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1, "order": "key", "max_in_flight": 1}));
    orders.produce("key=k", "1").expect(202);
    orders.produce("key=k", "2").expect(202);
    let first = orders.take("");

    let query = "receive=5&receive_lease_ms=7000&receive_encoding=base64";
    let body = orders.settle_batch(&[handle(&first)], query).expect(200).json();
    assert_eq!(body["results"], json!([{"status": 204}]));
    assert_eq!(column(&body["messages"], "payload"), json!(["Mg=="]));
    let second = &body["messages"][0];
    assert!((1..=7000).contains(&second["lease_ms"].as_u64().expect("a number")), "{second}");

    let body = orders.settle_batch(&[handle(second)], query).expect(200).json();
    assert_eq!(body, json!({"results": [{"status": 204}], "messages": []}));
    assert_fields(&orders.get("/groups/default").json(), json!({"delivered": 2, "depth": 0}));
}

#[test]
fn p6_a_failed_receive_does_not_hide_its_ack() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.fill(2);
    let first = orders.take("");

    orders.settle(&first, "receive=1").expect_refused(400, "receive needs receipt_handles");
    for query in ["receive=101", "receive_lease_ms=1000", "receive_encoding=base64", "receive=1&receive_encoding=hex"] {
        orders.settle_batch(&[handle(&first)], query).expect_refused(400, "receive");
    }

    let body = orders.settle_batch(&[handle(&first)], "receive=1&receive_lease_ms=5").expect(200).json();
    assert_eq!((&body["results"], body.get("messages")), (&json!([{"status": 204}]), None));
    assert_fields(&body["receive_error"], json!({"code": "MALFORMED_PAYLOAD", "outcome": "refused"}));
    assert_fields(&orders.get("/groups/default").json(), json!({"delivered": 1, "depth": 1, "in_flight": 0}));
}
