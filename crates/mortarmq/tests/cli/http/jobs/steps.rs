//! The broker's part of steps: saved values, the wake of a postponed job, and the cancel of children.

use serde_json::{Value, json};

use super::{HOUR_MS, ack_with, enqueue, queue, status, trace};
use crate::http::LONG;
use crate::http::client::{Response, Topic, assert_fields, column, handle};
use crate::support::{Cluster, wait_for};

pub(super) fn send_save(topic: &Topic, message: &Value, body: &Value) -> Response {
    topic.post(&format!("/ack?settle=save&receipt_handle={}", handle(message)), body.to_string())
}

pub(super) fn save(topic: &Topic, message: &Value, values: Value) -> Response {
    send_save(topic, message, &json!({"values": values}))
}

#[track_caller]
pub(super) fn saved(topic: &Topic, job: &str) -> Value {
    let response = topic.api.get(&format!("{job}/saved")).expect(200).json();
    assert_eq!(response["complete"], true);
    response["values"].clone()
}

fn ids<const N: usize>(jobs: [&str; N]) -> Value {
    json!(jobs.map(|job| job.trim_start_matches("/v1/jobs/")).as_slice())
}

#[track_caller]
fn wait(topic: &Topic, message: &Value, until: Value) {
    let route = format!("/ack?settle=postpone&delay_ms=1h&receipt_handle={}", handle(message));
    topic.post(&route, json!({"until": until}).to_string()).expect(204);
}

#[test]
fn p1_only_a_live_lease_saves_and_every_later_run_sees_it() {
    let (mut node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let first = mail.take("");
    save(&mail, &first, json!({"page": 1, "secret": null})).expect(204);
    save(&mail, &first, json!({"page": 2})).expect(204);

    mail.settle(&first, "settle=dead").expect(204);
    mail.api.post(&format!("{job}/retry"), json!({})).expect(200);
    let second = mail.take("wait=5s");
    save(&mail, &first, json!({"page": "stale"})).expect(410);

    node.nodes[0].kill();
    node.serve(&[0]);
    assert!(mail.get("/jobs/0/0/saved").text.contains(r#""values":{"secret":null,"page":2},"complete":true"#));
    assert_eq!(mail.api.get(&format!("{job}/saved?name=page")).json()["values"], json!({"page": 2}));
    assert_fields(&trace(&mail)["events"][3], json!({"stage": "saved", "detail": "secret, 4 bytes"}));

    mail.api.post(&format!("{job}/cancel?running=true"), json!({})).expect(200);
    save(&mail, &second, json!({"page": "canceled"})).expect_refused(410, "canceled");
    assert_eq!(saved(&mail, &job)["page"], 2);
}

#[test]
fn step_that_succeeds_resets_the_attempts() {
    let (_node, mail) = queue(json!({"max_attempts": 2}));
    enqueue(&mail);
    mail.settle(&mail.take(""), "settle=nack&delay_ms=1").expect(204);

    for page in 0..3 {
        let message = mail.take("wait=5s");
        assert_eq!(status(&mail, 0)["attempts"], 2);
        send_save(&mail, &message, &json!({"values": {"page": page}, "advanced": true})).expect(204);
        assert_eq!(status(&mail, 0)["attempts"], 1);
        mail.settle(&message, "settle=nack&delay_ms=1").expect(204);
    }

    let message = mail.take("wait=5s");
    send_save(&mail, &message, &json!({"values": {"page": 3}, "advanced": true})).expect(204);
    mail.settle(&message, "settle=ack").expect(204);
    assert_fields(&status(&mail, 0), json!({"state_name": "done", "attempts": 1}));
}

#[test]
fn p4_successor_names_the_unique_job_that_has_begun() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let enqueue_unique = || {
        let message = json!({"payload": {}, "key": "sync", "headers": {"mortarmq-unique": "mail"}});
        let stored = mail.post("/produce/batch", json!({"messages": [message]}).to_string()).json();
        format!("/v1/jobs/{}", stored["messages"][0]["id"].as_str().unwrap())
    };

    let first = enqueue_unique();
    let message = mail.take("wait=5s");
    enqueue_unique();
    save(&mail, &message, json!({"begin": null})).expect(204);
    mail.settle(&message, "settle=postpone&delay_ms=1h").expect(204);

    enqueue_unique();
    wait_for(LONG, || (status(&mail, 1)["cause"] == "superseded").then_some(()));
    assert_eq!(status(&mail, 0)["state_name"], "delayed");
    assert_fields(&status(&mail, 2)["waiting"], json!({"reason": "unique_job", "sequence": 1}));

    mail.api.post(&format!("{first}/reschedule?delay_ms=0"), json!({})).expect(200);
    mail.settle(&mail.take("wait=5s"), "settle=ack").expect(204);
    assert_eq!(status(&mail, 0)["state_name"], "done");
    mail.take("wait=5s");
    assert_eq!(status(&mail, 2)["state_name"], "running");
}

#[test]
fn delayed_save_replaces_no_later_one() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let first = mail.take("");
    for number in [1, 3, 2] {
        send_save(&mail, &first, &json!({"values": {"page": number}, "number": number})).expect(204);
    }
    assert_eq!(saved(&mail, &job), json!({"page": 3}));

    mail.settle(&first, "settle=release").expect(204);
    send_save(&mail, &mail.take("wait=5s"), &json!({"values": {"page": 4}, "number": 1})).expect(204);
    assert_eq!(saved(&mail, &job), json!({"page": 4}));
}

#[test]
fn replay_and_other_groups_start_without_values() {
    let (_node, mail) = queue(json!({"keep_settled": true}));
    let job = enqueue(&mail);
    let message = mail.take("");
    save(&mail, &message, json!({"page": 1})).expect(204);

    mail.take("group=audit");
    assert_fields(&mail.get("/jobs/0/0/saved?group=audit").json(), json!({"values": {}, "complete": true}));

    let seek = || mail.post("/groups/default/seek", json!({"to": "earliest"}).to_string()).expect(200);
    mail.settle(&message, "settle=postpone&delay_ms=1").expect(204);
    seek();
    let resumed = mail.take("wait=5s");
    assert_eq!(saved(&mail, &job), json!({"page": 1}), "a job that has not ended is not replayed");

    mail.settle(&resumed, "").expect(204);
    seek();
    assert_eq!(mail.take("wait=5s")["cause"], "replayed");
    assert_eq!(saved(&mail, &job), json!({}));
    assert!(mail.get("/jobs/0/0/saved?group=default").json()["replay"].is_u64());
    assert_eq!(mail.get("/jobs/0/0/saved?group=audit").json().get("replay"), None);
}

#[test]
fn job_that_died_before_its_first_run_lacks_no_value() {
    let (_node, mail) = queue(json!({"dead_letter_exchange": "absent"}));
    mail.consume("").expect(204);
    let job = enqueue(&mail.with("mortar-ttl-ms", "1"));
    wait_for(LONG, || (status(&mail, 0)["state"] == "dead").then_some(()));

    mail.api.post(&format!("{job}/retry"), json!({})).expect(200);
    mail.take("wait=5s");
    assert_eq!(saved(&mail, &job), json!({}));
}

#[test]
fn invalid_save_stores_nothing() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let message = mail.take("");
    let [largest, result] = [1088 << 10, 1 << 20].map(|bytes: usize| json!("x".repeat(bytes - 2)));

    for (values, code, cause) in [
        (json!({}), 400, "values required"),
        (json!([1]), 400, "an object"),
        (json!({"a": 1, "": 1}), 400, "invalid name"),
        (json!({"a\nb": 1}), 400, "invalid name"),
        (json!({"n".repeat(201): 1}), 400, "invalid name"),
        (json!({"a": 1, "b": [largest]}), 413, "1114114 bytes"),
        ((0..1001).map(|name| (name.to_string(), 1)).collect(), 400, "limit is 1000"),
    ] {
        save(&mail, &message, values).expect_refused(code, cause);
    }
    mail.settle(&message, "settle=save&lease_ms=5000").expect_refused(400, "takes no lease_ms");
    ack_with(&mail, &message, r#"{"until": ["a"]}"#).expect(400);
    assert_eq!(saved(&mail, &job), json!({}));

    save(&mail, &message, json!({"n".repeat(200): largest})).expect(204);
    ack_with(&mail, &message, &json!({"result": result}).to_string()).expect(204);
    assert_eq!(saved(&mail, &job), json!({"n".repeat(200): largest}));
    assert_eq!(status(&mail, 0)["result"], result);
}

#[test]
#[ignore = "slow"]
fn values_need_consume_except_progress() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let mail = admin.create("mail", json!({"partitions": 1}));
    let job = enqueue(&mail);
    let message = mail.take("");
    save(&mail, &message, json!({"salary": 1, "progress": 2})).expect(204);

    for (action, topic, codes) in [
        ("consume", "mail", [200, 200, 200, 204]),
        ("produce", "mail", [403, 403, 200, 403]),
        ("create", "mail", [403; 4]),
        ("consume", "other", [403; 4]),
    ] {
        let user = admin.create_user(&format!("{action}-{topic}"), json!([{"action": action, "patterns": [topic]}]));
        let [all, one, progress] =
            ["", "?name=salary", "?name=progress"].map(|query| user.get(&format!("{job}/saved{query}")));
        let saving = save(&user.topic("mail"), &message, json!({"salary": 1}));
        assert_eq!([all.status, one.status, progress.status, saving.status], codes, "{action} on {topic}");
        assert!(!progress.text.contains("salary"));
    }
}

#[test]
fn parent_wakes_however_its_last_child_ends() {
    let (_node, mail) = queue(json!({}));
    let [small, large, gone] = ["small", "large", "gone"].map(|name| mail.api.create(name, json!({"partitions": 1})));
    enqueue(&mail);
    let children = [&small, &small, &large, &gone].map(enqueue);
    let [acked, dead, canceled, deleted] = &children;

    let item = json!({"topic": "mail", "receipt_handle": handle(&mail.take("")), "action": "postpone", "delay_ms": HOUR_MS,
        "until": ids([dead, acked, canceled, deleted, "no id"])});
    let worker = mail.api.with("x-narad-client", "test 1");
    assert_eq!(worker.post("/v1/work", json!({"settle": [item]})).json()["results"][0]["status"], 204);

    small.settle(&small.take(""), "").expect(204);
    mail.api.post(&format!("{canceled}/cancel"), json!({})).expect(200);
    gone.delete();
    mail.consume("wait=100ms").expect(204);

    small.settle(&small.take(""), "settle=dead").expect(204);
    let resumed = mail.take("wait=20s");
    assert_fields(&resumed, json!({"attempt": 1, "cause": "released"}));

    wait(&mail, &resumed, ids([acked]));
    mail.take("wait=20s");
}

#[test]
#[ignore = "slow"]
fn large_values_and_wakes_cross_nodes_shards_and_moves() {
    let mut cluster = Cluster::start_with(&[]);
    let [leader, origin, _] = cluster.leader_and_followers();
    let api = cluster.apis[origin].clone();
    let [mail, parts] = ["mail", "parts"].map(|name| api.create(name, json!({"partitions": 1})));
    let [parent, child] = [&mail, &parts].map(enqueue);
    let message = mail.take("lease_ms=600000");

    let value = "x".repeat(65_000);
    for request in 0..16 {
        save(&mail, &message, (0..16).map(|name| (format!("{request}.{name}"), &*value)).collect()).expect(204);
    }
    wait(&mail, &message, ids([&child]));
    assert_eq!(saved(&mail, &parent).as_object().unwrap().len(), 256);

    cluster.rows(&["shards", "add"]);
    cluster.rows(&["topics", "move", "mail", "--shard", "1"]);
    cluster.nodes[leader].kill();
    let taken = wait_for(LONG, || Some(parts.consume("wait=1s")).filter(|it| it.status == 200)).json();
    let read = wait_for(LONG, || Some(api.get(&format!("{parent}/saved"))).filter(|it| it.status == 200)).json();
    assert_eq!((read["values"].as_object().unwrap().len(), &read["complete"]), (256, &json!(true)));

    parts.settle(&taken, "").expect(204);
    wait_for(LONG, || (mail.consume("wait=1s").status == 200).then_some(()));
}

#[test]
#[ignore = "slow"]
fn responses_are_bounded() {
    let (_node, mail) = queue(json!({}));
    let value = "x".repeat(65_000);
    let job = enqueue(&mail);
    let message = mail.take("");
    for request in 0..21 {
        save(&mail, &message, (0..16).map(|name| (format!("{request}.{name}"), &*value)).collect()).expect(204);
    }
    mail.api.get(&format!("{job}/saved")).expect_refused(413, "by name");
    mail.api.get(&format!("{job}/saved?name=0.0")).expect(200);
    ack_with(&mail, &message, &json!({"result": value}).to_string()).expect(204);

    let results = mail.api.post("/v1/jobs/status", json!({"ids": vec![&ids([&job])[0]; 200]})).expect(200).json();
    let codes = column(&results["results"], "status");
    assert_eq!([&codes[0], &codes[128], &codes[199]], [200, 200, 429]);
}

#[test]
fn cancel_takes_the_children_on_request() {
    let (node, mail) = queue(json!({}));
    let child_of =
        |parent: &str| enqueue(&mail.with("mortar-header-mortarmq-parent", ids([parent])[0].as_str().unwrap()));
    let parent = enqueue(&mail);
    let [middle, running, done] = [&*parent; 3].map(child_of);
    let [leaf, unrelated] = [&*middle, &*done].map(child_of);
    let leases = mail.take_batch("max=4");
    let children = |ids| json!({"$step": "children", "ids": ids});

    let values = json!({"parts": children(ids([&middle, &running, &done, &unrelated]))});
    save(&mail, &leases[0], values).expect(204);
    save(&mail, &leases[1], json!({"cycle": children(ids([&leaf, &parent, &middle]))})).expect(204);
    save(&mail, &leases[3], json!({"outlives": children(ids([&unrelated]))})).expect(204);
    mail.settle(&leases[3], "").expect(204);

    mail.api.post(&format!("{parent}/cancel?children=true"), json!({})).expect_refused(409, "already running");
    for lease in &leases[..2] {
        wait(&mail, lease, ids([&running]));
    }
    let canceled = mail.api.post(&format!("{parent}/cancel"), json!({"children": true})).expect(200).json();
    assert_eq!(canceled["children"], json!({"canceled": 2, "left": 1}));

    let again = node.run(&["jobs", "cancel", "mail", "0", "1", "--children", "--running"]);
    assert!(again.code == Some(0) && again.stderr.contains("children canceled: 1"), "{}", again.stderr);
    let states = (0..6).map(|offset| status(&mail, offset)["state"].clone());
    assert_eq!(Vec::from_iter(states), ["canceled", "canceled", "canceled", "acked", "canceled", "pending"]);
}
