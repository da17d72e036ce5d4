//! Requests that a link forbids, or that cannot create one. Each has its status, and changes nothing.

use serde_json::json;

use super::super::client::{Api, assert_fields};
use super::super::{MIB, in_parallel};
use super::{attach, detach, link_counters};
use crate::support::Cluster;

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

fn state(api: &Api) -> (String, serde_json::Value) {
    (api.get("/v1/topics?limit=1000").expect(200).text, link_counters(api))
}

#[test]
fn an_impossible_link_is_refused_and_changes_nothing() {
    let (_node, api) = Cluster::single();
    api.create("orders", json!({"retention_ms": 2 * HOUR_MS}));
    api.create("audit", json!({"parent": "orders"}));
    api.create("free", json!({}));
    api.create("typed", json!({"schema": {"type": "integer"}}));
    api.create("titled", json!({"schema": {"type": "integer", "title": "a number"}}));
    let before = state(&api);
    for (parent, body, status, cause) in [
        ("orders", json!({}), 400, "child"),
        ("orders", json!({"child": ""}), 400, "child required"),
        ("orders", json!({"child": "orders"}), 400, "its own child"),
        ("orders", json!({"child": "free", "delay_ms": -1}), 400, "-1"),
        ("orders", json!({"child": "missing", "delay_ms": YEAR_MS + 1}), 400, "one year"),
        ("orders", json!({"child": "free", "fanout_delay_ms": 1}), 400, "fanout_delay_ms"),
        ("orders", json!({"child": "free", "dry_run": true}), 400, "dry_run"),
        ("orders", json!({"child": "x".repeat(MIB)}), 400, "exceeds the limit"),
        ("orders", json!({"child": "free", "remote": "west", "lanes": 2}), 501, "remotes are not available"),
        ("orders", json!({"child": "missing"}), 404, "missing"),
        ("missing", json!({"child": "free"}), 404, "missing"),
        ("audit", json!({"child": "orders"}), 409, "itself a child"),
        ("free", json!({"child": "orders"}), 409, "children of its own"),
        ("free", json!({"child": "audit"}), 409, "already has a parent"),
        ("orders", json!({"child": "audit"}), 409, "already has a parent"),
        ("orders", json!({"child": "free", "delay_ms": HOUR_MS + 1}), 409, "too short"),
        ("orders", json!({"child": "typed"}), 409, "schema history differs"),
        ("typed", json!({"child": "titled"}), 409, "schema history differs"),
    ] {
        api.topic(parent).post("/children", body.to_string()).expect_refused(status, cause);
    }
    for (body, status, cause) in [
        (json!({"name": "new", "parent": "new"}), 400, "its own child"),
        (json!({"name": "new", "parent": "orders", "fanout_delay_ms": -1}), 400, "fanout_delay_ms"),
        (json!({"name": "new", "parent": "orders", "fanout_delay_ms": YEAR_MS + 1}), 400, "one year"),
        (json!({"name": "new", "parent": "missing"}), 404, "missing"),
        (json!({"name": "free", "parent": "orders"}), 409, "already exists"),
        (json!({"name": "new", "parent": "audit"}), 409, "itself a child"),
        (json!({"name": "new", "parent": "orders", "fanout_delay_ms": HOUR_MS + 1}), 409, "too short"),
        (json!({"name": "new", "parent": "typed", "schema": true}), 409, "schema history differs"),
    ] {
        api.post("/v1/topics", body).expect_refused(status, cause);
    }
    for (parent, child) in [("orders", "free"), ("free", "audit"), ("audit", "orders"), ("orders", "missing")] {
        detach(&api.topic(parent), child).expect_refused(404, "");
    }
    detach(&api.topic("orders"), "audit?force=maybe").expect_refused(400, "force");
    api.topic("missing").get("/children").expect_refused(404, "missing");
    assert_eq!(state(&api), before);
}

#[test]
fn a_parent_takes_108_children() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    in_parallel(9, |thread| {
        (0..12).for_each(|number| drop(api.create(&format!("child-{thread}-{number}"), json!({"parent": "orders"}))));
    });
    api.create("free", json!({}));
    let before = state(&api);
    attach(&orders, "free").expect_refused(409, "108 children");
    api.post("/v1/topics", json!({"name": "new", "parent": "orders"})).expect_refused(409, "108 children");
    assert_eq!(state(&api), before);
    detach(&orders, "child-0-0").expect(204);
    assert_eq!(attach(&orders, "free").expect(200).json()["children"][107], "free");
}

#[test]
fn a_delay_child_takes_no_direct_produce_and_holds_its_parents_retention() {
    const CAUSE: &str = "direct produce to a delayed child topic is not allowed";
    let (node, api) = Cluster::single();
    let orders = api.create("orders", json!({"retention_ms": 2 * HOUR_MS}));
    let later = api.create("later", json!({}));
    orders.post("/children", json!({"child": "later", "delay_ms": HOUR_MS}).to_string()).expect(200);
    assert_fields(&later.get("").json(), json!({"fanout_delay_ms": HOUR_MS}));
    orders.fill(3);
    let before = state(&api);
    later.produce("", "1").expect_refused(409, CAUSE);
    later.produce_batch(json!([{"payload": 1}, {"payload": 2}])).expect_refused(409, CAUSE);
    let done = node.nodes[0].run(&["pub", "later", "1"]);
    assert!(done.code == Some(4) && done.stderr.contains(CAUSE) && done.stderr.contains("LINK_CONFLICT"), "{done:?}");
    orders.patch(json!({"retention_ms": 2 * HOUR_MS - 1})).expect_refused(409, "too short");
    assert_eq!((state(&api), later.stored()), (before, 0));
    assert_eq!(detach(&orders, "later").expect(204).header("mortar-dropped"), Some("3"));
    later.produce("", "1").expect(202);
    orders.patch(json!({"retention_ms": HOUR_MS})).expect(200);
}
