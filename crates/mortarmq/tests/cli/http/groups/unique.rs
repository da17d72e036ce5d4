//! Unique and distinct messages, on real nodes.

use serde_json::{Value, json};

use super::fair::set;
use super::latest::{payloads, produce, wait_for_depth};
use crate::support::Cluster;

/// A message for the topic `jobs` that is `unique` or `distinct`.
fn message(uniqueness: &str, payload: u64) -> Value {
    json!({"payload": payload, "headers": {format!("mortarmq-{uniqueness}"): "jobs"}})
}

#[test]
fn p4_only_unique_messages_are_superseded() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs"}));
    produce(&jobs, json!({"payload": 0}));
    produce(&jobs, message("unique", 1));
    produce(&jobs, message("distinct", 2));
    produce(&jobs, message("unique", 3));
    produce(&jobs, json!({"payload": 4, "headers": {"mortarmq-unique": "another"}}));

    // Nobody has created the group.
    assert_eq!(wait_for_depth(&jobs, 4)["settings"]["keep_latest"], false);
    assert_eq!(payloads(&[jobs.take(""), jobs.take(""), jobs.take("")]), [0, 2, 3]);
}

#[test]
fn unique_message_runs_alone_after_a_restart() {
    let (mut cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs"}));
    produce(&jobs, message("unique", 0));
    let running = jobs.take("");
    cluster.nodes[0].restart();

    produce(&jobs, message("unique", 1));
    jobs.consume("").expect(204);
    assert_eq!(jobs.get("/groups/default/demand").json()["demand"], 1);

    jobs.settle(&running, "settle=nack").expect(204);
    assert_eq!(payloads(&jobs.drain("")), [1]);
    assert_eq!(wait_for_depth(&jobs, 0)["dropped_by"], json!({"superseded": 1}));
}

#[test]
fn other_groups_and_children_ignore_the_headers() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs"}));
    let copies = api.create("copies", json!({"preset": "jobs"}));
    jobs.post("/children", r#"{"child":"copies"}"#).expect(200);
    set(&api, "default", json!({"keep_latest": true}));
    api.put("/v1/topics/jobs/groups/audit", json!({})).expect(201);
    api.put("/v1/topics/jobs/groups/latest", json!({"keep_latest": true})).expect(201);

    produce(&copies, json!({"payload": 0, "headers": {"mortarmq-unique": "copies"}}));
    for (payload, uniqueness) in (1..).zip(["distinct", "unique", "unique", "distinct"]) {
        produce(&jobs, message(uniqueness, payload));
    }

    wait_for_depth(&copies, 5);
    assert_eq!(payloads(&copies.drain("")), [0, 1, 2, 3, 4]);
    assert_eq!(payloads(&jobs.drain("")), [1, 3, 4]);
    assert_eq!(jobs.take("group=latest")["payload"], 4);
    assert_eq!(jobs.take("group=audit")["payload"], 1);
    assert_eq!(jobs.get("/groups/audit").json()["depth"], 4);
}
