//! Fan-out links: attach, copy, list and detach.

mod access;
mod delay;
mod refusals;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::LONG;
use super::client::{Api, Response, Topic, assert_fields, column, sorted_payloads};
use crate::support::{Cluster, wait_for};

#[track_caller]
fn attach(parent: &Topic, child: &str) -> Response {
    parent.post("/children", json!({"child": child}).to_string())
}

#[track_caller]
fn detach(parent: &Topic, child: &str) -> Response {
    parent.api.delete(&format!("{}/children/{child}", parent.path))
}

/// Waits until every link of `parent` has copied everything.
#[track_caller]
fn wait_until_copied(parent: &Topic) {
    let is_done = |child: &Value| child["lag_messages"] == 0 && child["lag_complete"] == true;
    wait_for(LONG, || parent.get("/children").json()["children"].as_array()?.iter().all(is_done).then_some(()));
}

#[track_caller]
fn link_counters(api: &Api) -> Value {
    api.get("/v1/balance").expect(200).json()["links"].take()
}

#[test]
#[ignore = "slow"]
fn a_child_gets_each_new_message_once_and_in_the_order_of_its_key() {
    let cluster = Cluster::serving(3, &[]);
    let [_, first, second] = cluster.leader_and_followers().map(|node| &cluster.apis[node]);
    let orders = first.create("orders", json!({"partitions": 3}));
    let audit = second.create("audit", json!({"partitions": 5}));
    orders.produce("partition=1", "1000").expect(202);
    let parent = attach(&orders, "audit").expect(200).json();
    assert_fields(&parent, json!({"name": "orders", "role": "parent", "children": ["audit"], "parent": null}));
    let child = audit.get("").json();
    let link = json!({"role": "child", "parent": "orders", "attach_offsets": [0, 1, 0], "fanout_delay_ms": null});
    assert_fields(&child, link);
    assert_eq!(child["attach_epoch"].as_str().map(str::len), Some(16));
    let listed = json!([{"name": "audit", "delay_ms": 0, "lag_messages": 0, "lag_complete": true}]);
    let expected = json!({"parent": "orders", "parent_id": parent["id"], "children": listed});
    assert_eq!(orders.get("/children").expect(200).json(), expected);
    assert_eq!(audit.get("/children").expect(200).json()["children"], json!([]));

    for number in 0..100 {
        orders.produce(&format!("key=k{}", number % 7), number.to_string()).expect(202);
    }
    wait_until_copied(&orders);
    let copies = audit.drain("");
    assert_eq!(sorted_payloads(&copies), Vec::from_iter(0..100));
    let mut last_of_key = BTreeMap::new();
    for copy in &copies {
        let number = copy["payload"].as_u64().expect("a number");
        assert_fields(copy, json!({"topic": "audit", "key": format!("k{}", number % 7)}));
        let previous = last_of_key.insert(number % 7, (&copy["partition"], number));
        assert!(previous.is_none_or(|previous| previous == (&copy["partition"], number - 7)), "{previous:?} {copy}");
    }
    assert_eq!(orders.drain("").len(), 101, "the parent's own consumers get every message too");
}

#[test]
fn a_detached_child_keeps_its_messages_and_never_gets_those_of_the_gap() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 3}));
    let created = api.post("/v1/topics", json!({"name": "audit", "parent": "orders", "partitions": 0}));
    let (created, audit) = (created.expect(201).json(), api.topic("audit"));
    assert_fields(&created, json!({"role": "child", "parent": "orders", "partitions": 3}));
    orders.produce("", "1").expect(202);
    audit.produce("", "2").expect(202);
    wait_until_copied(&orders);
    assert_eq!(detach(&orders, "audit?force=true").expect(204).header("mortar-dropped"), Some("0"));
    for topic in [&orders, &audit] {
        let standalone = json!({"role": "standalone", "children": null, "parent": null, "attach_epoch": null});
        assert_fields(&topic.get("").json(), standalone);
    }
    orders.produce("", "3").expect(202);
    attach(&orders, "audit").expect(200);
    assert_ne!(audit.get("").json()["attach_epoch"], created["attach_epoch"]);
    orders.produce("", "4").expect(202);
    wait_until_copied(&orders);
    assert_eq!(sorted_payloads(&audit.drain("")), [1, 2, 4]);
}

#[test]
fn p9_deleting_either_topic_ends_the_link_and_counts_what_it_had_not_copied() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"retention_ms": 0}));
    let [audit, spare] = ["audit", "spare"].map(|name| api.create(name, json!({"parent": "orders"})));
    let later = api.create("later", json!({"parent": "orders", "fanout_delay_ms": 600_000}));
    orders.fill(5);
    wait_for(LONG, || (audit.stored() == 5).then_some(()));
    let metrics = api.get("/metrics").text;
    for (name, value) in [("enqueued_total", 5), ("copied_total", 0), ("lag", 5), ("due", 0)] {
        let row = format!("mortarmq_link_{name}{{parent=\"orders\",child=\"later\"}} {value}\n");
        assert!(metrics.contains(&row), "{row} in {metrics}");
    }
    spare.delete().expect(204);
    assert_eq!(column(&orders.get("/children").json()["children"], "name"), json!(["audit", "later"]));
    orders.delete().expect(204);
    assert_fields(&later.get("").json(), json!({"role": "standalone", "parent": null, "fanout_delay_ms": null}));
    let links = link_counters(&api);
    let expected = json!({"child": ["audit", "later"], "attached": [false, false], "enqueued": [5, 5],
        "copied": [5, 0], "dropped": [0, 5], "lag": [0, 0]});
    for (field, values) in expected.as_object().expect("an object") {
        assert_eq!(&column(&links, field), values, "{field}");
    }
    // A new topic with the parent's name has no children.
    api.create("orders", json!({})).fill(1);
    later.produce("", "1").expect(202);
    assert_eq!(sorted_payloads(&audit.drain("")), [0, 1, 2, 3, 4]);
}

#[test]
fn a_child_shares_the_schemas_of_its_parent_until_it_is_detached() {
    let (_node, api) = Cluster::single();
    let schema = |maximum: u64| json!({"schema": {"type": "integer", "maximum": maximum}});
    let versions = |topic: &Topic| topic.get("/schema").expect(200).json()["versions"].take();
    let orders = api.create("orders", schema(10));
    // The same JSON value as the parent's schema, in another spelling.
    let respelled = r#""schema": { "type": "integer", "maximum": 1e1 }"#;
    api.send("POST", "/v1/topics", format!(r#"{{"name":"equal",{respelled}}}"#)).expect(201);
    api.send("POST", "/v1/topics", format!(r#"{{"name":"born","parent":"orders",{respelled}}}"#)).expect(201);
    attach(&orders, "equal").expect(200);
    orders.patch(schema(20)).expect(200);
    let blank = api.create("blank", json!({}));
    attach(&orders, "blank").expect(200);
    assert_eq!(versions(&blank), versions(&orders));
    orders.patch(schema(30)).expect(200);
    for child in ["equal", "born", "blank"].map(|name| api.topic(name)) {
        assert_eq!(versions(&child)[2], versions(&orders)[2]);
        child.produce("", "30").expect(202);
        child.produce("", "31").expect(400);
        child.patch(schema(40)).expect_refused(409, "follows its parent");
    }
    detach(&orders, "blank").expect(204);
    attach(&orders, "blank").expect(200);
    detach(&orders, "blank").expect(204);
    blank.patch(schema(40)).expect(200);
    orders.patch(schema(50)).expect(200);
    blank.produce("", "41").expect(400);
    // The histories have the same length, and differ only in their last version.
    attach(&orders, "blank").expect_refused(409, "schema history differs");
}
