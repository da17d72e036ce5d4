//! Priorities: their order, their settings, and the copies that keep them.

mod interfaces;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::LONG;
use super::client::{Topic, assert_fields, column, handle};
use crate::support::{Cluster, wait_for};

fn produce(topic: &Topic, priorities: &[u8]) {
    let messages = priorities.iter().map(|priority| json!({"payload": priority, "priority": priority}));
    topic.produce_batch(Value::from_iter(messages)).expect(202);
}

fn priorities(messages: &[Value]) -> Vec<u64> {
    messages.iter().map(|message| message["priority"].as_u64().expect("a priority")).collect()
}

#[test]
fn highest_goes_first() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 5}));
    assert_fields(&jobs.get("").json(), json!({"max_priority": 5, "partitions": 6}));

    jobs.produce("", "1").expect(202);
    jobs.produce("key=anna", "2").expect(202);
    jobs.with("idempotency-key", "once").produce("", "3").expect(202);
    jobs.produce("priority=2", "4").expect(202);
    jobs.with("mortar-priority", "255").produce("key=anna", "5").expect(202);
    jobs.produce("partition=2", "6").expect(202);

    assert_eq!(jobs.get("/peek?partition=5").json()["messages"][0]["priority"], 5);
    assert_eq!(jobs.take("partition=2&offset=0")["priority"], 2);
    let batch = jobs.take_batch("max=10");
    assert_eq!(priorities(&batch), [5, 2, 2, 0, 0, 0]);
    assert_eq!(column(&json!(batch), "payload"), json!([5, 4, 6, 1, 2, 3]));
}

#[test]
fn p3_mixed_batch_is_stored_once() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 2})).with("mortar-priority", "1");
    let batch = json!([{"payload": 1, "priority": 2}, {"payload": 2}, {"payload": 3, "priority": 0}]);

    let numbered = jobs.with("mortar-producer-id", "7").with("mortar-producer-seq", "1");
    for producer in [numbered, jobs.with("idempotency-key", "once")] {
        for _ in 0..2 {
            let stored = producer.produce_batch(batch.clone()).expect(202).json();
            assert_eq!(column(&stored["messages"], "partition"), json!([2, 1, 0]));
        }
    }
    assert_eq!(jobs.high_watermarks(), [2, 2, 2]);
}

#[test]
fn unusable_priority_is_refused() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 2}));
    let plain = api.create("plain", json!({}));

    plain.produce("priority=1", "1").expect_refused(400, "max_priority");
    plain.produce_batch(json!([{"payload": 1}, {"payload": 2, "priority": 1}])).expect_refused(400, "message 1");
    jobs.produce("priority=0&partition=1", "1").expect_refused(400, "conflicts with partition 1");
    jobs.with("mortar-priority", "1").produce("priority=2", "1").expect_refused(400, "different values");
    jobs.consume("priority=2").expect_refused(400, "priority");
    for bad in [json!(256), json!(-1), json!(1.5), json!("high")] {
        jobs.with("mortar-priority", &bad.to_string()).produce("", "1").expect_refused(400, "0 to 255");
        jobs.produce_batch(json!([{"payload": 1, "priority": bad}])).expect_refused(400, "0 to 255");
    }
    assert_eq!(jobs.stored() + plain.stored(), 0);

    plain.produce("priority=0", "1").expect(202);
    assert_fields(&plain.take(""), json!({"priority": null}));
}

#[test]
fn settings_are_fixed() {
    let (node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 2, "partitions": 3}));

    api.post("/v1/topics", json!({"name": "a", "max_priority": 2, "partitions": 4}))
        .expect_refused(400, "cannot have 4");
    api.post("/v1/topics", json!({"name": "a", "max_priority": 256})).expect_refused(400, "0 to 255");
    jobs.patch(json!({"partitions": 4})).expect_refused(400, "cannot have 4");
    jobs.patch(json!({"max_priority": 3})).expect_refused(400, "fixed at creation");
    assert_eq!(jobs.patch(json!({"lease_ms": 5000})).expect(200).json()["settings"]["max_priority"], 2);

    let exclusive = node.nodes[0].run(&["sub", "jobs", "--ack", "--group", "owned", "--exclusive", "--timeout", "30s"]);
    assert!(exclusive.stderr.contains("cannot have an exclusive group"), "{}", exclusive.stderr);
}

#[test]
#[ignore = "slow"]
fn uncached_backlog_stays_strict() {
    let (mut node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 255, "default_group": false}));
    // A topic without a group caches no index entries.
    for _ in 0..5 {
        produce(&jobs, &[200; 1000]);
        produce(&jobs, &[1, 64, 255]);
    }
    node.nodes[0].rows(&["groups", "create", "jobs/default"]);
    node.nodes[0].rows(&["groups", "create", "jobs/pushed"]);
    produce(&jobs, &[0, 100]);

    let expected = [&[255; 5][..], &vec![200; 5000], &[100], &[64; 5], &[1; 5], &[0]].concat();
    for signal in [Signal::KILL, Signal::TERM] {
        node.nodes[0].signal(signal);
        node.nodes[0].wait_for_end();
        node.serve(&[0]);
    }

    let mut received = Vec::new();
    while received.len() < expected.len() {
        let batch = jobs.take_batch("max=100&wait=10s");
        jobs.settle_batch(&Vec::from_iter(batch.iter().map(handle)), "").expect(200);
        received.extend(priorities(&batch));
    }
    assert_eq!(received, expected);

    let count = expected.len().to_string();
    let pushed = node.nodes[0].rows(&[
        "sub",
        "jobs",
        "--ack",
        "--group",
        "pushed",
        "--raw",
        "--timeout",
        "30s",
        "--count",
        &count,
    ]);
    assert!(pushed.lines().eq(expected.iter().map(u64::to_string)));
}

#[test]
fn only_ready_messages_go_first() {
    let (_node, api) = Cluster::single();
    let ordered = json!({"name": "jobs", "max_priority": 3, "order": "key"});
    api.post("/v1/topics", ordered).expect_refused(400, "order cannot be combined with max_priority");

    let jobs = api.create("jobs", json!({"max_priority": 3, "preset": "standard", "max_in_flight": 2}));
    jobs.with("mortar-delay-ms", "3600000").produce("priority=3", "1").expect(202);
    jobs.produce_batch(vec![json!({"payload": 1, "priority": 2, "key": "anna"}); 2]).expect(202);
    produce(&jobs, &[0, 1, 1, 1]);

    let group = jobs.get("/groups/default").expect(200).json();
    let wait = group["waiting"].as_array().expect("a list").iter().find(|wait| wait["reason"] == "priority");
    assert_fields(wait.expect("a stated reason"), json!({"limit": 2, "partitions": 2, "blocking": false}));

    assert_eq!(jobs.take("")["priority"], 2);
    assert_eq!(priorities(&jobs.take_batch("max=10")), [1, 1, 0]);
}

#[test]
fn isolated_message_keeps_its_priority() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 2}));
    produce(&jobs, &[1]);
    for _ in 0..3 {
        jobs.take("lease_ms=0");
    }

    produce(&jobs, &[0, 2]);
    assert_eq!(priorities(&[jobs.take(""), jobs.take(""), jobs.take("")]), [2, 1, 0]);
}

#[test]
fn links_keep_priority() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 3}));
    let plain = api.create("plain", json!({}));
    let same = api.create("same", json!({"parent": "jobs"}));
    let capped = api.create("capped", json!({"parent": "jobs", "max_priority": 2}));
    let lowest = api.create("lowest", json!({"parent": "plain", "max_priority": 3}));

    for parent in [jobs, plain] {
        parent.produce("partition=1&key=anna", "1").expect(202);
        parent.produce("partition=3", "2").expect(202);
    }
    for (child, expected) in [(same, [3, 1]), (capped, [2, 1]), (lowest, [0, 0])] {
        wait_for(LONG, || (child.stored() == 2).then_some(()));
        assert_eq!(priorities(&child.drain("")), expected, "{}", child.path);
    }
}

#[test]
fn redrive_keeps_priority() {
    let (node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 3, "max_attempts": 1}));
    produce(&jobs, &[1, 3]);
    jobs.take_batch("max=2&lease_ms=0");
    assert_eq!(jobs.get("/dlq?partition=3").json()["dead_letters"][0]["message"]["priority"], 3);
    assert_eq!(priorities(&api.topic("$dlq.jobs").drain("group=audit")), [3, 1]);

    produce(&jobs, &[2]);
    jobs.post("/dlq", json!({"action": "redrive"}).to_string()).expect(200);
    assert_eq!(priorities(&jobs.drain("")), [3, 2, 1]);

    let exported = node.nodes[0].rows(&["topology", "export"]);
    let diff = node.nodes[0].run_with_stdin(&["topology", "diff", "-"], exported.as_bytes());
    assert_eq!(diff.code, Some(0), "{}{}", diff.stdout, diff.stderr);
}

#[test]
fn transaction_sets_priorities() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 3}));
    let plain = api.create("plain", json!({}));
    plain.fill(1);

    let input = plain.take("");
    let messages = json!([{"payload": 1}, {"payload": 2, "priority": 3}]);
    let body = |topic| json!({"receipt_handles": [handle(&input)], "topic": topic, "messages": messages}).to_string();
    plain.post("/transaction", body("plain")).expect_refused(400, "max_priority");
    plain.post("/transaction", body("jobs")).expect(202);
    assert_eq!(priorities(&jobs.drain("")), [3, 0]);
}
