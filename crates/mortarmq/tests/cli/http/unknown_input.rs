//! Input that a route does not read is refused if it shows that the caller meant something else, and otherwise ignored.

use serde_json::json;

use super::client::{assert_fields, handle};
use crate::support::Cluster;

#[test]
fn mistaken_settle_is_no_ack() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    jobs.fill(1);
    let message = jobs.take("");
    let ack = format!("/ack?receipt_handle={}", handle(&message));

    for (query, cause) in [
        ("setle=nack", "did you mean settle?"),
        ("Settle=nack", "did you mean settle?"),
        ("amp;settle=nack", "did you mean settle?"),
        ("extned=true", "did you mean extend?"),
        ("delay=5", "did you mean delay_ms?"),
        ("nack", "nack"),
        ("action=nack", "action"),
        ("settle=ack&settle=nack", "twice"),
    ] {
        jobs.settle(&message, query).expect_refused(400, cause);
        jobs.settle_batch(&[handle(&message)], query).expect_refused(400, cause);
    }
    for body in [
        r#"{"settle":"nack"}"#,
        r#"{"lease_ms":9000}"#,
        r#"{"receipt_handles":[]}"#,
        "{settle:nack}",
        "extend=0",
        "nack",
    ] {
        jobs.post(&ack, body).expect_refused(400, "in the body");
    }
    jobs.settle(&message, "receipt_handle=0:0:1").expect_refused(400, "twice");
    jobs.with("mortar-settle", "nack").post(&ack, "").expect_refused(400, "mortar-settle");
    jobs.with("mortar-delay-ms", "9").settle(&message, "settle=nack").expect_refused(400, "delay_ms");

    jobs.post(&ack, message.to_string()).expect(204);
}

#[test]
fn ack_may_echo_a_large_message() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    jobs.produce("", "x".repeat(100 << 10)).expect(202);
    let message = jobs.take("");
    let ack = format!("/ack?receipt_handle={}", handle(&message));

    jobs.post(&ack, json!({"message": message, "settle": "nack"}).to_string()).expect_refused(400, "in the body");
    jobs.post(&ack, message.to_string()).expect(204);
}

#[test]
fn misplaced_option_changes_nothing() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    jobs.fill(1);

    let batch = r#"{"messages":[{"payload":1}]}"#;
    for (method, suffix, body, cause) in [
        ("POST", "/produce?delay_ms=600000", "1", "Mortar-Delay-Ms"),
        ("POST", "/produce?ttl=5", "1", "Mortar-Ttl-Ms"),
        ("POST", "/produce?idempotencyKey=a", "1", "Idempotency-Key"),
        ("POST", "/produce?partiton=1", "1", "did you mean partition?"),
        ("POST", "/produce/batch?delay_ms=5", batch, "delay_ms"),
        ("POST", "/transaction?settle=nack", "", "settle"),
        ("GET", "/consume?grup=x", "", "did you mean group?"),
        ("GET", "/consume?group_id=x", "", "did you mean group?"),
        ("GET", "/consume?partition=0&sequence=1", "", "sequence"),
        ("GET", "/peek?offset=5", "", "offset"),
        ("GET", "/dlq?reason=rejected", "", "reason"),
        ("POST", "/purge?dry=1", "", "dry"),
        ("POST", "/purge?group=other", "", "JSON body"),
        ("POST", "/dlq?dry_run=true", r#"{"action":"purge"}"#, "dry_run"),
        ("POST", "/dlq?sequences=1", r#"{"action":"purge"}"#, "sequences"),
        ("POST", "/groups/default/seek?partition=1", r#"{"to":"latest"}"#, "partition"),
        ("DELETE", "/groups/default?dry-run", "", "dry-run"),
        ("DELETE", "?group=other", "", "group"),
    ] {
        api.send(method, &format!("{}{suffix}", jobs.path), body).expect_refused(400, cause);
    }
    for header in [
        "mortar-delay",
        "x-mortar-delay-ms",
        "mortarmq-delay-ms",
        "mortar_delay_ms",
        "mortar-key",
        "idempotency_key",
        "idempotence-key",
    ] {
        jobs.with(header, "5").produce("", "1").expect_refused(400, header);
        jobs.with(header, "5").post("/produce/batch", batch).expect_refused(400, header);
    }
    api.post("/v1/cluster/members/0/decommission", json!({"dry_run": true})).expect_refused(400, "dry_run");
    jobs.consume(&"a&".repeat(101)).expect_refused(400, "too many");

    assert_fields(&jobs.get("/groups/default").json(), json!({"produced": 1, "depth": 1, "in_flight": 0}));
}

#[test]
fn unrelated_input_is_ignored() {
    let (_node, api) = Cluster::single();
    let jobs = api.with("mortar-header-tenant", "a").with("mortar-ttl-ms", "600000").create("jobs", json!({}));
    let query = "_=1&t=1&ts=1&v=1&cb=1&date=1&time=1&rand=1&nocache&utm_source=a&request_id=1&api_key=a&region=a&%ff";

    jobs.produce(query, "1").expect(202);
    jobs.settle(&jobs.take(query), query).expect(204);
    jobs.post(&format!("/purge?{query}"), "").expect(200);
}
