//! The results of jobs, and the wait for them.

use std::thread;
use std::time::Instant;

use serde_json::{Value, json};

use super::{ack_with, enqueue, queue};
use crate::http::assert_elapsed_at_least;
use crate::http::client::{assert_fields, handle};
use crate::support::Cluster;

#[test]
fn p6_result_is_final_with_its_ack() {
    let (mut node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let first = mail.take("");
    assert!(mail.api.get(&job).json().get("result").is_none());

    mail.settle(&first, "settle=release").expect(204);
    let second = mail.take("wait=5s");
    ack_with(&mail, &first, r#"{"result": "stale"}"#).expect(410);
    ack_with(&mail, &second, r#"{"result": {"total": 12345678901234567890123}}"#).expect(204);
    ack_with(&mail, &second, r#"{"result": "repeat"}"#).expect(410);
    let from_memory = mail.api.get(&job).expect(200).json();

    node.nodes[0].kill();
    node.serve(&[0]);
    let status = mail.api.get(&job).expect(200);
    assert!(
        status.text.contains(r#""result":{"total": 12345678901234567890123},"result_error":null"#),
        "{}",
        status.text
    );
    for field in ["state", "attempts", "started_at_ms", "ended_at_ms", "result"] {
        assert_eq!(status.json().get(field), Some(&from_memory[field]), "{field}");
    }
    assert!(!mail.get("/trace?partition=0&sequence=1").text.contains("total"));
}

#[test]
#[ignore = "slow"]
fn batch_stores_a_result_for_each_handle() {
    let (_node, mail) = queue(json!({}));
    let jobs: Vec<_> = (0..100).map(|_| enqueue(&mail)).collect();
    let taken = mail.take_batch("max=100");

    let mut results: Vec<_> = (0..100).map(|index| json!(format!("{index:04094}"))).collect();
    results[7] = Value::Null;
    let body = json!({"receipt_handles": taken.iter().map(handle).collect::<Vec<_>>(), "results": results});
    mail.post("/ack?receive=1", body.to_string()).expect(200);

    for (job, result) in jobs.iter().zip(results) {
        assert_eq!(mail.api.get(job).json().get("result"), Some(&result));
    }
}

#[test]
fn invalid_result_settles_nothing() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let message = mail.take("");
    let large = "x".repeat((1 << 20) - 1);

    ack_with(&mail, &message, &json!({"result": large}).to_string()).expect_refused(413, "1048577 bytes");
    for body in [
        r#"{"result": oops}"#,
        r#"{"results": [1]}"#,
        r#"{"result": 1, "result_error": "x"}"#,
        r#"{"resultError": "x"}"#,
        "result=1",
    ] {
        ack_with(&mail, &message, body).expect(400);
    }
    mail.settle(&message, "result=1").expect(400);
    mail.post("/ack?settle=nack", json!({"receipt_handles": [handle(&message)], "results": [1]}).to_string())
        .expect(400);
    for (results, status) in [(json!([large]), 413), (json!([1, 2]), 400)] {
        mail.post("/ack", json!({"receipt_handles": [handle(&message)], "results": results}).to_string())
            .expect(status);
    }
    assert_eq!(mail.api.get(&job).json()["state"], "leased");

    ack_with(&mail, &message, r#"{"result_error": "too large"}"#).expect(204);
    assert_fields(&mail.api.get(&job).json(), json!({"state": "acked", "result_error": "too large"}));
}

#[test]
fn failure_keeps_its_stack_trace() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let trace = "at: frame\n".repeat(500);

    for settle in ["nack&delay_ms=1", "dead"] {
        let query = format!("/ack?settle={settle}&receipt_handle={}", handle(&mail.take("wait=5s")));
        mail.post(&query, json!({"reason": trace}).to_string()).expect(204);
        assert_eq!(mail.api.get(&job).json()["last_error"], trace[..4096]);
    }
}

#[test]
fn wait_returns_at_every_end() {
    let (_node, api) = Cluster::single_with(&["--http-max-wait-ms", "300000"]);
    let mail = api.create("mail", json!({"partitions": 1}));

    for end in ["acked", "dead", "canceled", "dropped", "deleted"] {
        let job = enqueue(&mail);
        thread::scope(|scope| {
            let waiter = scope.spawn(|| api.get(&format!("{job}?wait=5m")));

            let started = Instant::now();
            assert_eq!(api.get(&format!("{job}?wait=200ms")).json()["state"], "pending");
            assert_elapsed_at_least(started, 200);
            assert!(!waiter.is_finished());

            match end {
                "acked" => ack_with(&mail, &mail.take(""), r#"{"result": 1}"#),
                "dead" => mail.settle(&mail.take(""), "settle=dead"),
                "canceled" => api.post(&format!("{job}/cancel"), json!({})),
                "dropped" => mail.post("/purge", "{}"),
                _ => mail.delete(),
            };
            let response = waiter.join().unwrap();
            assert!(
                if end == "deleted" { response.status == 404 } else { response.json()["state"] == end },
                "{}",
                response.text
            );
        });
    }
}

#[test]
#[ignore = "slow"]
fn wait_survives_a_failover() {
    let mut cluster = Cluster::start_with(&["--http-max-wait-ms", "20000"]);
    let [leader, origin, _] = cluster.leader_and_followers();
    let api = cluster.apis[origin].clone();
    let mail = api.create("mail", json!({"partitions": 1}));
    let [before, after] = [enqueue(&mail), enqueue(&mail)];
    ack_with(&mail, &mail.take(""), r#"{"result": "before"}"#).expect(204);
    let message = mail.take("");

    thread::scope(|scope| {
        let waiter = scope.spawn(|| api.get(&format!("{after}?wait=20s")));
        api.get(&format!("{after}?wait=200ms")).expect(200);

        cluster.nodes[leader].kill();
        while ack_with(&mail, &message, r#"{"result": "after"}"#).status >= 500 {}
        assert_eq!(waiter.join().unwrap().expect(200).json()["result"], "after");
    });
    assert_eq!(api.get(&before).json()["result"], "before");
}

#[test]
#[ignore = "slow"]
fn old_wait_survives_a_move() {
    let (node, api) = Cluster::single_with(&["--http-max-wait-ms", "60000", "--publish-timeout-ms", "1000"]);
    let mail = api.create("mail", json!({"partitions": 1}));
    node.rows(&["shards", "add"]);
    let [before, after] = [enqueue(&mail), enqueue(&mail)];
    ack_with(&mail, &mail.take(""), r#"{"result": "before"}"#).expect(204);

    thread::scope(|scope| {
        let waiter = scope.spawn(|| api.get(&format!("{after}?wait=60s")));
        api.get(&format!("{after}?wait=1500ms")).expect(200);

        node.rows(&["topics", "move", "mail", "--shard", "1"]);
        ack_with(&mail, &mail.take("wait=5s"), r#"{"result": "after"}"#).expect(204);
        assert_eq!(waiter.join().unwrap().expect(200).json()["result"], "after");
    });
    assert_eq!(api.get(&before).json()["result"], "before");
}

#[test]
#[ignore = "slow"]
fn result_needs_produce_or_consume() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let mail = admin.create("mail", json!({"partitions": 1}));
    let job = enqueue(&mail);
    ack_with(&mail, &mail.take(""), r#"{"result": "salary"}"#).expect(204);

    for (action, topic, status, may_read) in [
        ("produce", "mail", 200, true),
        ("consume", "mail", 200, true),
        ("create", "mail", 200, false),
        ("consume", "other", 403, false),
    ] {
        let user = admin.create_user(&format!("{action}-{topic}"), json!([{"action": action, "patterns": [topic]}]));
        for query in ["", "?wait=1s"] {
            let response = user.get(&format!("{job}{query}")).expect(status);
            assert_eq!(response.text.contains("result"), may_read, "{action} on {topic}: {}", response.text);
        }
    }
}
