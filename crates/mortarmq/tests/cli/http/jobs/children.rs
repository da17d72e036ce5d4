//! Children that a job starts in one commit: their ids, the wake of their parent, its progress, and their cancel.

use std::io::Write;
use std::net::TcpStream;
use std::slice;

use serde_json::{Value, json};

use super::{HOUR_MS, enqueue, queue, status};
use crate::http::LONG;
use crate::http::client::{Response, Topic, assert_fields, handle};
use crate::support::{Cluster, wait_for};

fn start_body(parent: &Value, number: u32, count: usize) -> Value {
    let messages = vec![json!({"payload": 7}); count];
    json!({"receipt_handle": handle(parent), "number": number, "name": format!("step {number}"), "topic": "parts", "messages": messages})
}

fn try_start(topic: &Topic, parent: &Value, number: u32, count: usize) -> Response {
    topic.post("/start", start_body(parent, number, count).to_string())
}

#[track_caller]
fn start(topic: &Topic, parent: &Value, number: u32, count: usize) -> Vec<Value> {
    try_start(topic, parent, number, count).expect(202).json()["ids"].as_array().unwrap().clone()
}

#[track_caller]
fn wait(topic: &Topic, parent: &Value, ids: &[Value]) {
    let save = format!("/ack?settle=save&receipt_handle={}", handle(parent));
    topic.post(&save, json!({"values": {"waiting_for": ids}}).to_string()).expect(204);

    let postpone = format!("/ack?settle=postpone&delay_ms=1h&receipt_handle={}", handle(parent));
    topic.post(&postpone, json!({"until": ids}).to_string()).expect(204);
}

/// The topics `mail` with one running job, whose route it returns, and `parts`.
fn family() -> (Cluster, Topic, Topic, String, Value) {
    let (node, mail) = queue(json!({}));
    let parts = mail.api.create("parts", json!({"partitions": 1}));
    let job = enqueue(&mail);
    let lease = mail.take("lease_ms=600000");
    (node, mail, parts, job, lease)
}

/// Sends the cancel of the first job of `mail`, and returns its connection once that job is canceled.
fn begin_cancel(node: &Cluster, mail: &Topic, job: &str) -> TcpStream {
    let mut caller = TcpStream::connect(&node.nodes[0].listen.http).unwrap();
    let head = "Host: localhost\r\nContent-Type: application/json\r\nContent-Length: 2";
    write!(caller, "POST {job}/cancel HTTP/1.1\r\n{head}\r\n\r\n{{}}").unwrap();
    wait_for(LONG, || (status(mail, 0)["state_name"] == "canceled").then_some(()));
    caller
}

#[test]
fn p4_cancel_leaves_a_child_that_runs_in_place_of_another_job() {
    for query in ["", "?running=true"] {
        let (mut node, mail) = queue(json!({}));
        let parts = mail.api.create("parts", json!({"partitions": 1, "preset": "jobs"}));
        let unique = |key| json!({"payload": 7, "key": key, "headers": {"mortarmq-unique": "parts"}});
        parts.produce_batch(json!([unique("running"), unique("waiting")])).expect(202);
        let running = parts.take("wait=5s&lease_ms=600000");

        let job = enqueue(&mail);
        let lease = mail.take("lease_ms=600000");
        let mut body = start_body(&lease, 1, 0);
        body["messages"] = json!(["running", "waiting", "own"].map(unique));
        let ids = mail.post("/start", body.to_string()).expect(202).json()["ids"].as_array().unwrap().clone();
        wait(&mail, &lease, &ids);
        wait_for(LONG, || (status(&parts, 1)["cause"] == "superseded").then_some(()));
        node.nodes[0].kill();
        node.serve(&[0]);

        let canceled = mail.api.post(&format!("{job}/cancel{query}"), json!({})).expect(200).json();
        assert_eq!(canceled["children"], json!({"canceled": 1, "left": 2}));
        parts.settle(&running, "settle=nack").expect(204);
        assert_eq!([2, 3, 4].map(|offset| status(&parts, offset)["state_name"] == "canceled"), [false, false, true]);

        // A cancel of the child itself is what its caller has asked for.
        parts.post("/jobs/0/3/cancel", "{}").expect(200);
    }
}

#[test]
fn p3_repeated_start_returns_the_same_children() {
    let (mut node, mail) = queue(json!({}));
    let parts = mail.api.create("parts", json!({"partitions": 3}));
    let job = enqueue(&mail);
    let lease = mail.take("lease_ms=600000");

    let mut body = start_body(&lease, 1, 7);
    body["digest"] = json!("f0");
    let ids = mail.post("/start", body.to_string()).expect(202).json()["ids"].clone();
    start(&mail, &lease, 2, 1);

    node.nodes[0].kill();
    node.serve(&[0]);
    assert_eq!(mail.post("/start", body.to_string()).expect(202).json()["ids"], ids);
    let saved = mail.api.get(&format!("{job}/saved")).json();
    assert_eq!(saved["values"]["step 1"], json!({"$step": "children", "ids": ids, "digest": "f0"}));

    mail.settle(&lease, "settle=release").expect(204);
    try_start(&mail, &lease, 3, 1).expect(410);
    assert_eq!(parts.take_batch("max=100").len(), 8);
}

#[test]
fn invalid_start_stores_nothing() {
    let (_node, mail, parts, _, lease) = family();
    for (field, value, code, cause) in [
        ("name", json!(""), 400, "invalid name"),
        ("digest", json!("a b"), 400, "letters and digits"),
        ("receipt_handle", json!("x"), 400, "malformed"),
        ("messages", json!([]), 400, "messages"),
        ("messages", json!([{"payload": 1, "idempotency_key": "k"}]), 400, "no idempotency key"),
        ("topic", json!("absent"), 404, "absent"),
    ] {
        let mut body = start_body(&lease, 1, 1);
        body[field] = value;
        mail.post("/start", body.to_string()).expect_refused(code, cause);
    }
    parts.consume("").expect(204);
}

#[test]
fn wait_outlasts_a_restart_and_has_a_progress() {
    let (mut node, mail, parts, job, lease) = family();
    wait(&mail, &lease, &start(&mail, &lease, 1, 2));
    let progress = || mail.api.get(&format!("{job}/progress")).expect(200).json();

    parts.settle(&parts.take(""), "").expect(204);
    node.nodes[0].kill();
    node.serve(&[0]);
    mail.consume("wait=100ms").expect(204);
    assert!(status(&mail, 0)["due_in_ms"].as_u64().unwrap() > HOUR_MS / 2, "the parent makes no check");
    assert_fields(&progress(), json!({"ended": 1, "total": 2}));
    assert_eq!(progress().get("value"), None);

    parts.settle(&parts.take(""), "").expect(204);
    let resumed = mail.take("wait=20s");
    let save = format!("/ack?settle=save&receipt_handle={}", handle(&resumed));
    mail.post(&save, json!({"values": {"progress": "done"}}).to_string()).expect(204);
    assert_fields(&progress(), json!({"value": "done", "ended": 2, "total": 2}));
}

#[test]
fn parent_wakes_when_its_children_are_removed() {
    let removals: [fn(&Topic); 4] = [
        |parts| _ = parts.post("/purge", "{}").expect(200),
        |parts| _ = parts.post("/groups/default/seek", json!({"to": "latest"}).to_string()).expect(200),
        |parts| _ = parts.settle(&parts.take(""), "settle=dead").expect(204),
        |parts| _ = parts.delete(),
    ];
    let (_node, mail, parts, _, mut lease) = family();
    parts.consume("").expect(204);

    for remove in removals {
        wait(&mail, &lease, &start(&mail, &lease, 1, 1));
        mail.consume("").expect(204);
        remove(&parts);
        lease = mail.take("wait=20s");
    }
}

#[test]
fn cancel_takes_the_children_by_default() {
    let (node, mail, parts, job, lease) = family();
    let ids = start(&mail, &lease, 1, 2);
    wait(&mail, &lease, &ids);
    let states = || Vec::from_iter((0..3).map(|offset| status(&parts, offset)["state_name"].clone()));

    let middle = parts.take("");
    wait(&parts, &middle, slice::from_ref(&start(&parts, &middle, 1, 1)[0]));
    assert_eq!(node.run(&["jobs", "cancel", "mail", "0", "1", "--no-children"]).code, Some(0));
    assert_eq!(states(), ["delayed", "pending", "pending"]);

    let canceled = mail.api.post(&format!("{job}/cancel"), json!({})).expect(200).json();
    assert_eq!(canceled["children"], json!({"canceled": 3, "left": 0}));
    assert_eq!(states(), ["canceled"; 3]);
}

#[test]
fn running_children_of_a_canceled_parent_finish_only_their_run() {
    let (_node, mail, parts, job, lease) = family();
    wait(&mail, &lease, &start(&mail, &lease, 1, 2));
    let [succeeds, suspends] = [parts.take(""), parts.take("")];
    start(&parts, &suspends, 1, 1);

    let canceled = mail.api.post(&format!("{job}/cancel"), json!({})).expect(200).json();
    assert_eq!(canceled["children"], json!({"canceled": 1, "left": 2}));
    try_start(&parts, &suspends, 2, 1).expect(410);
    parts.settle(&succeeds, "").expect(204);
    parts.settle(&suspends, "settle=postpone&delay_ms=1").expect(204);

    let states = Vec::from_iter((0..3).map(|offset| status(&parts, offset)["state_name"].clone()));
    assert_eq!(states, ["done", "canceled", "canceled"]);
}

#[test]
fn cancel_outlasts_its_caller_and_a_later_save_of_the_step() {
    let (node, mail, parts, job, lease) = family();
    let ids = start(&mail, &lease, 1, 300);
    let save = format!("/ack?settle=save&receipt_handle={}", handle(&lease));
    mail.post(&save, json!({"values": {"step 1": "replaced"}, "number": 2}).to_string()).expect(204);
    wait(&mail, &lease, &ids);

    drop(begin_cancel(&node, &mail, &job));
    wait_for(LONG, || (status(&parts, 299)["state_name"] == "canceled").then_some(()));
}

#[test]
fn cancel_outlasts_its_node() {
    let (mut node, mail, parts, job, lease) = family();
    wait(&mail, &lease, &start(&mail, &lease, 1, 1000));

    let _caller = begin_cancel(&node, &mail, &job);
    node.nodes[0].kill();
    node.serve(&[0]);
    wait_for(LONG, || (status(&parts, 999)["state_name"] == "canceled").then_some(()));
    parts.consume("").expect(204);
}

#[test]
fn retry_from_a_step_cancels_the_children_that_it_discards() {
    let (_node, mail, parts, job, lease) = family();
    start(&mail, &lease, 1, 1);
    start(&mail, &lease, 2, 1);
    mail.settle(&lease, "settle=dead").expect(204);

    mail.api.post(&format!("{job}/retry"), json!({"from_step": "step 2"})).expect(200);
    assert_eq!([0, 1].map(|offset| status(&parts, offset)["state_name"].clone()), ["pending", "canceled"]);
}

#[test]
fn parent_wakes_when_its_children_have_no_status_any_more() {
    let (_node, mail, parts, _, lease) = family();
    wait(&mail, &lease, &start(&mail, &lease, 1, 1));

    for group in ["workers", "audit"] {
        parts.take(&format!("group={group}"));
    }
    mail.api.delete("/v1/topics/parts/groups/default");
    mail.take("wait=20s");
}

#[test]
fn canceled_parent_starts_no_children() {
    let (_node, mail, parts, job, lease) = family();
    mail.api.post(&format!("{job}/cancel?running=true"), json!({})).expect(200);
    try_start(&mail, &lease, 1, 1).expect(410);
    parts.consume("").expect(204);
}

#[test]
#[ignore = "slow"]
fn children_and_waits_cross_shards_moves_and_failovers() {
    let mut cluster = Cluster::start_with(&[]);
    let [leader, origin, _] = cluster.leader_and_followers();
    let api = cluster.apis[origin].clone();
    let [mail, parts] = ["mail", "parts"].map(|name| api.create(name, json!({"partitions": 1})));
    cluster.rows(&["shards", "add"]);
    cluster.rows(&["topics", "move", "parts", "--shard", "1"]);

    enqueue(&mail);
    let lease = mail.take("lease_ms=600000");
    let started = wait_for(LONG, || Some(try_start(&mail, &lease, 1, 1)).filter(|it| it.status == 202));
    wait(&mail, &lease, started.json()["ids"].as_array().unwrap());

    let untie = json!({"topic": "parts", "shard": 0, "untie": true});
    api.post("/v1/cluster/shards/moves", untie).expect_refused(400, "unfinished jobs");
    cluster.rows(&["shards", "add"]);
    cluster.rows(&["topics", "move", "mail", "--shard", "2"]);
    cluster.nodes[leader].kill();

    let child = wait_for(LONG, || Some(parts.consume("wait=1s")).filter(|it| it.status == 200)).json();
    assert_eq!(status(&mail, 0)["state_name"], "delayed");
    parts.settle(&child, "").expect(204);
    wait_for(LONG, || (mail.consume("wait=1s").status == 200).then_some(()));
    parts.consume("").expect(204);
}
