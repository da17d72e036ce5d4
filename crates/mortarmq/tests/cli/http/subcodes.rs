//! The subcodes of errors, and the codes that they refine.

use serde_json::json;

use super::client::Api;
use crate::support::Cluster;

#[test]
fn one_node_gives_each_subcode() {
    let (_cluster, api) = Cluster::single_with(FLAGS);
    expect_subcodes(&api);
}

#[test]
#[ignore = "slow"]
fn a_follower_passes_on_each_subcode() {
    let cluster = Cluster::serving(3, FLAGS);
    let [_, follower, _] = cluster.leader_and_followers();
    expect_subcodes(&Api::new(&cluster.nodes[follower].listen.http));
}

fn expect_subcodes(api: &Api) {
    let jobs = api.create("jobs", json!({"partitions": 1, "max_ready_bytes": 1000, "overflow": "reject"}));
    jobs.produce("", "1".repeat(1001)).expect(429).expect_subcode("QUEUE_FULL", Some("EXCEEDS_MAX_READY_BYTES"));
    jobs.produce("", "1".repeat(600)).expect(202);
    jobs.produce("", "1".repeat(600)).expect(429).expect_subcode("QUEUE_FULL", None);

    let delayed = || jobs.produce_batch(json!([{"payload": 1, "delay_ms": 600_000}]));
    delayed().expect(202);
    delayed().expect(429).expect_subcode("BACKPRESSURE", Some("DELAY_LIMIT"));

    let typed = api.create("typed", json!({"schema": {"type": "object"}}));
    let change = |kind| typed.patch(json!({"schema": {"type": kind}})).expect(400);
    change("string").expect_subcode("SCHEMA_REFUSED", Some("SCHEMA_INCOMPATIBLE"));
    change("no such type").expect_subcode("SCHEMA_REFUSED", None);

    let events = api.create("events", json!({"partitions": 1, "default_group": false}));
    events.fill(1);
    api.put("/v1/topics/events/groups/audit", json!({})).expect(201);
    api.put("/v1/topics/events/groups/tail", json!({"start": "latest"})).expect(201);
    events.get("/jobs/0/0").expect(400).expect_subcode("MALFORMED_PAYLOAD", Some("GROUP_REQUIRED"));
    events.get("/jobs/0/0?group=tail").expect(404).expect_subcode("UNKNOWN_JOB", Some("GROUP_STARTS_LATER"));
    events.get("/jobs/0/9?group=tail").expect(404).expect_subcode("UNKNOWN_JOB", None);
}

const FLAGS: &[&str] = &["--max-delayed-per-partition", "1"];
