//! `keep_latest`, on real nodes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::fair::{flood, set, under_faults, work};
use crate::http::LONG;
use crate::http::client::{Api, Topic, assert_fields};
use crate::support::{Cluster, wait_for};

/// The topic `jobs`, whose group `default` keeps the latest messages.
fn create(api: &Api, settings: Value) -> Topic {
    let topic = api.create("jobs", settings);
    set(api, "default", json!({"keep_latest": true}));
    topic
}

/// Publishes a message with the key `a`, and returns its position.
pub(super) fn produce(topic: &Topic, mut message: Value) -> Value {
    message["key"] = "a".into();
    topic.produce_batch(json!([message])).expect(202).json()["messages"][0].take()
}

pub(super) fn wait_for_depth(topic: &Topic, depth: u64) -> Value {
    wait_for(LONG, || Some(topic.get("/groups/default").json()).filter(|view| view["depth"] == depth))
}

pub(super) fn payloads(messages: &[Value]) -> Vec<u64> {
    messages.iter().map(|message| message["payload"].as_u64().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn backlog_shrinks_to_one_message_per_key() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs"}));
    api.put("/v1/topics/jobs/groups/audit", json!({})).expect(201);
    jobs.post("/groups/default/pause", "").expect(200);

    // The first half is packed when the setting is turned on.
    for half in 0..2 {
        (0..10).for_each(|key| flood(&jobs, &format!("key{key}"), 500 + half));
        set(&api, "default", json!({"keep_latest": true}));
    }
    flood(&jobs, "", 2);

    assert_eq!(wait_for_depth(&jobs, 12)["dropped_by"], json!({"superseded": 10_000}));
    jobs.post("/groups/default/resume", "").expect(200);
    let mut ran = payloads(&jobs.drain(""));
    ran.sort_unstable();
    assert_eq!(ran, [&[0, 1][..], &[500; 10]].concat());
    assert_eq!(jobs.get("/groups/audit").json()["depth"], 10_012);
}

#[test]
#[ignore = "slow"]
fn last_value_runs_once_after_a_running_job() {
    for (settle, state) in [("", "acked"), ("settle=nack", "dropped"), ("settle=dead", "dead"), ("expire", "dropped")] {
        let (_cluster, api) = Cluster::single();
        let jobs = create(&api, json!({"partitions": 1}));
        jobs.produce("key=a", "0").expect(202);
        let running = jobs.take(if settle == "expire" { "lease_ms=2000" } else { "" });
        jobs.produce("key=a", "1").expect(202);
        let last = produce(&jobs, json!({"payload": 2}));

        if settle != "expire" {
            jobs.consume("").expect(204);
            jobs.settle(&running, settle).expect(204);
        }
        assert_eq!(jobs.take("wait=10s")["payload"], 2);
        assert_eq!(jobs.get("/groups/default").json()["depth"], 1);
        assert_eq!(jobs.get("/jobs/0/0").json()["state"], state);

        let successor = json!({"id": last["id"], "partition": 0, "offset": 2, "sequence": 3});
        assert_fields(
            &jobs.get("/jobs/0/1").json(),
            json!({"state": "dropped", "cause": "superseded", "superseded_by": successor}),
        );
        jobs.post("/jobs/0/1/cancel", "{}").expect_refused(409, "dropped");
    }
}

#[test]
fn key_supersedes_none_that_only_shares_its_hash() {
    let [key, colliding] = [
        "n6mj3zucrnx8y9tp126x5xbybatxbcxmqx79q7bbb22cv1kkfvcpy2hv13pajo5iovcysuo8cx21bzb1vzhm4xu769",
        "n6mj3g4nh31bp0echyu2cw81satxbc0ulei9q7bbb22cvflcxbcpy2hv13pa82mkhv16ha55oihw89nbxzrsbxu769",
    ];
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    let publish = |first: u64| {
        let messages = [key, key, colliding].into_iter().zip(first..);
        jobs.produce_batch(messages.map(|(key, payload)| json!({"key": key, "payload": payload})).collect::<Value>())
            .expect(202);
    };

    // Once as a backlog from before the setting, and once with it.
    publish(0);
    set(&api, "default", json!({"keep_latest": true}));
    assert_eq!(payloads(&jobs.drain("")), [1, 2]);
    publish(3);
    assert_eq!(payloads(&jobs.drain("")), [4, 5]);
}

#[test]
fn delays_make_an_inactivity_timer() {
    let (_cluster, api) = Cluster::single();
    let jobs = create(&api, json!({}));
    for number in 0..9 {
        produce(&jobs, json!({"payload": number, "delay_ms": 60_000}));
    }
    let sent = Instant::now();
    produce(&jobs, json!({"payload": 9, "delay_ms": 1000}));

    assert_eq!(jobs.take("wait=10s")["payload"], 9);
    assert!(sent.elapsed() >= Duration::from_millis(998));
    assert_fields(&jobs.get("/groups/default").json(), json!({"depth": 1, "scheduled": 0, "dropped": 9}));
}

#[test]
fn nothing_is_left_of_a_removed_message() {
    let (_cluster, api) = Cluster::single();
    let jobs = create(&api, json!({"partitions": 1}));
    let removals: [&dyn Fn(); 5] = [
        &|| _ = jobs.post("/jobs/0/0/cancel", "{}").expect(200),
        &|| _ = jobs.post("/purge", "{}").expect(200),
        &|| _ = jobs.post("/groups/default/seek", r#"{"to":"latest"}"#).expect(200),
        &|| _ = jobs.settle(&jobs.take(""), "settle=dead").expect(204),
        &|| _ = wait_for_depth(&jobs, 0),
    ];

    for (number, remove) in removals.iter().enumerate() {
        produce(&jobs, json!({"payload": 0, "ttl_ms": if number == 4 { 100 } else { 600_000 }}));
        remove();
        jobs.produce("key=a", "1").expect(202);
        assert_eq!(payloads(&jobs.drain("")), [1], "removal {number}");
    }
    assert_eq!(jobs.get("/groups/default").json()["dropped_by"].get("superseded"), None);

    // A replay supersedes by sequence.
    jobs.post("/groups/default/seek", r#"{"to":"earliest"}"#).expect(200);
    wait_for_depth(&jobs, 1);
}

#[test]
fn returning_dead_letter_supersedes_nothing() {
    let (mut cluster, api) = Cluster::single();
    let jobs = create(&api, json!({"partitions": 1, "dead_letter_exchange": "", "dead_letter_routing_key": "retries"}));
    let copies = api.create("copies", json!({}));
    jobs.post("/children", r#"{"child":"copies"}"#).expect(200);
    api.create("retries", json!({"ttl_ms": 100, "dead_letter_exchange": "", "dead_letter_routing_key": "jobs"}));

    jobs.produce("key=a", "1").expect(202);
    let running = jobs.take("");
    jobs.produce("key=a", "2").expect(202);
    jobs.settle(&running, "settle=dead").expect(204);
    wait_for_depth(&copies, 3);

    // A group that scans its backlog later knows it too.
    cluster.nodes[0].restart();
    api.send("PATCH", "/v1/topics/copies/groups/default", r#"{"keep_latest":true}"#).expect(200);
    for name in ["jobs", "copies"] {
        let topic = api.topic(name);
        assert_eq!(payloads(&[topic.take("")]), [2], "{name}");
        assert_eq!(topic.get("/groups/default").json()["depth"], 2, "{name}");
    }
}

#[test]
fn only_a_group_can_set_it() {
    let (cluster, api) = Cluster::single();
    let broker = &cluster.nodes[0];
    let jobs = create(&api, json!({}));
    let setting = json!({"keep_latest": true});
    jobs.patch(setting.clone()).expect_refused(400, "mortarmq groups set");
    api.send("PATCH", "/v1/defaults", setting.to_string()).expect_refused(400, "mortarmq groups set");

    flood(&jobs, "", 2);
    jobs.settle(&jobs.take(""), "settle=dead").expect(204);
    api.put("/v1/topics/$dlq.jobs/groups/readers", setting.clone()).expect_refused(400, "dead-letter topic");
    api.send("PATCH", "/v1/topics/$dlq.jobs/groups/default", setting.to_string())
        .expect_refused(400, "dead-letter topic");
    assert!(broker.run(&["doctor"]).stdout.contains("keep_latest has no effect"));

    let file = cluster.path("topology.toml");
    std::fs::write(&file, "[topics.first]\n[topics.second]\nkeep_latest = true\n").unwrap();
    assert!(broker.run(&["topology", "apply", &file]).stderr.contains("no group inherits it"));
    api.topic("first").get("").expect(404);

    let exported = broker.rows(&["topology", "export"]);
    assert!(exported.contains("keep_latest = true") && !exported.contains("fair"), "{exported}");
}

#[test]
#[ignore = "slow"]
fn values_never_fall_under_faults() {
    let mut cluster = Cluster::serving(3, &[]);
    let topic = create(&cluster.apis[0], json!({"lease_ms": 2000}));

    // A value is repeated until it is confirmed, so the values of a key are stored in order.
    let confirmed = [Mutex::new(0_u64), Mutex::new(0)];
    let produce = |api: &Api, key: usize| {
        let mut value = confirmed[key].lock().unwrap();
        let api = api.with("idempotency-key", &format!("{key}-{value}"));
        let response =
            api.try_send("POST", &format!("/v1/topics/jobs/produce?key={key}"), (*value + 1).to_string().as_bytes());
        *value += u64::from(response.is_ok_and(|response| response.status == 202));
        std::thread::sleep(Duration::from_millis(10));
    };
    let jobs = Mutex::new(Vec::new());
    let worker = |api: &Api| {
        let job = work(api, Duration::from_millis(100));
        jobs.lock().unwrap().extend(job);
    };
    let clients: [&(dyn Fn(&Api) + Sync); 5] =
        [&|api| produce(api, 0), &|api| produce(api, 1), &worker, &worker, &worker];
    under_faults(&mut cluster, &clients, || jobs.lock().unwrap().len());

    for (key, value) in confirmed.iter().enumerate() {
        let before = *value.lock().unwrap();
        wait_for(LONG, || {
            produce(&cluster.apis[0], key);
            (*value.lock().unwrap() > before).then_some(())
        });
    }
    let view = wait_for(LONG, || {
        worker(&cluster.apis[0]);
        Some(topic.get("/groups/default").json()).filter(|view| view["depth"] == 0)
    });
    assert!(view["dropped"].as_u64() > Some(0) && view["dropped"] == view["dropped_by"]["superseded"], "{view}");

    let mut jobs = jobs.into_inner().unwrap();
    jobs.sort_by_key(|job| job.received);
    let mut latest = BTreeMap::new();
    for job in &jobs {
        let value = job.message["payload"].as_u64();
        assert!(
            latest.insert(job.message["key"].as_str().unwrap(), value) <= Some(value),
            "a value has fallen to {value:?}"
        );
    }
    assert!(latest.into_values().eq(confirmed.map(|value| value.into_inner().ok())));
}
