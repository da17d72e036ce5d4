//! The implicit group `default`, named groups, and order by key.

mod demand;
mod fair;
mod latest;
mod limits;
mod unique;

use serde_json::{Value, json};

use super::client::{Topic, assert_fields, sorted_payloads};
use crate::support::Cluster;

/// Produces the payloads 0, 1 and 2 with one key, and 3 with another.
fn produce_keyed(topic: &Topic) {
    let messages = ["a", "a", "a", "b"].iter().zip(0..).map(|(key, number)| json!({"key": key, "payload": number}));
    topic.produce_batch(Value::from_iter(messages)).expect(202);
}

/// Asserts that the group selected by `query` leases one message per key at a time, also after a nack.
fn assert_ordered_by_key(topic: &Topic, query: &str) {
    let leased = [topic.take(query), topic.take(query)];
    assert_eq!(sorted_payloads(&leased), [0, 3]);
    topic.consume(query).expect(204);
    topic.settle(&leased[0], &format!("extend=0&{query}")).expect(204);
    for payload in 0..3 {
        let message = topic.take(query);
        assert_eq!(message["payload"], payload);
        topic.consume(query).expect(204);
        topic.settle(&message, query).expect(204);
    }
}

#[test]
fn default_group_can_be_omitted() {
    let (node, api) = Cluster::single();
    let orders = api.create("orders", json!({"default_group": false}));
    node.nodes[0].rows(&["topics", "create", "child", "--parent", "orders", "--no-default-group"]);
    assert_eq!(api.topic("child").get("/groups").json()["groups"], json!([]));

    orders.fill(3);
    assert_eq!(orders.drain("group=billing").len(), 3);
    assert_fields(&api.get("/v1/summary").json()["totals"], json!({"groups": 1, "depth": 0}));
    assert_eq!(orders.drain("").len(), 3, "the first consumer creates it");

    for invalid in [
        json!({"name": "bad", "default_group": "no"}),
        json!({"name": "bad", "default_group": false, "visibility_timeout_ms": 5000}),
    ] {
        api.post("/v1/topics", invalid).expect_refused(400, "default_group");
    }
}

#[test]
#[ignore = "slow"]
fn put_creates_group_through_follower() {
    let cluster = Cluster::serving(3, &[]);
    let api = &cluster.apis[cluster.leader_and_followers()[1]];
    let orders = api.create("orders", json!({"partitions": 1}));
    let put = |group: &str, body| api.put(&format!("/v1/topics/orders/groups/{group}"), body);
    orders.fill(3);

    assert_eq!(put("all", json!({})).expect(201).json()["depth"], 3);
    assert_eq!(put("some", json!({"start": {"0": 2}})).expect(201).json()["depth"], 2);
    assert!(put("owned", json!({"type": "exclusive"})).expect(201).json()["assignment"].is_object());
    let tail = json!({"start": "latest", "lease_ms": "2m"});
    assert_eq!(put("tail", tail.clone()).expect(201).json()["settings"]["lease_ms"], 120_000);

    orders.produce("", "7").expect(202);
    assert!(put("tail", tail).expect(200).text.contains("keeps its position"));
    put("tail", json!({"lease_ms": "1m"})).expect_refused(409, "lease_ms");
    assert_eq!(sorted_payloads(&orders.drain("group=tail")), [7]);

    put("bad", json!({"start": {"1": 1}})).expect_refused(400, "partition");
    put("bad", json!({"partitions": 2})).expect_refused(400, "partitions");
    put("bad?start=latest", json!({})).expect_refused(400, "start");
    put("$bad", json!({})).expect_refused(400, "group");
    orders.get("/groups/bad").expect(404);
    api.put("/v1/topics/missing/groups/g", json!({})).expect(404);
}

#[test]
#[ignore = "slow"]
fn put_needs_consume_or_ownership() {
    let node = Cluster::secured(1, &[]);
    let user = |name, action: &str| node.apis[0].create_user(name, json!([{"action": action, "patterns": ["orders"]}]));
    let owner = user("owner", "create");
    owner.create("orders", json!({}));

    for (api, status) in [
        (user("writer", "produce"), 403),
        (user("other", "create"), 403),
        (owner, 201),
        (user("reader", "consume"), 200),
    ] {
        api.put("/v1/topics/orders/groups/g", json!({})).expect(status);
        api.put("/v1/topics/hidden/groups/g", json!({})).expect(403);
    }
}

#[test]
fn the_group_default_leases_several_messages_of_one_key() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    produce_keyed(&orders);
    assert_eq!([(); 4].map(|()| orders.take("")["offset"].take()), [0, 1, 2, 3]);
}

#[test]
fn p8_groups_inherit_order() {
    let (_node, api) = Cluster::single();
    let ordered = api.create("ordered", json!({"partitions": 1, "order": "key"}));
    produce_keyed(&ordered);
    assert_ordered_by_key(&ordered, "");
    assert_ordered_by_key(&ordered, "group=billing");
}

#[test]
fn p4_each_named_group_receives_every_message_from_the_earliest() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"preset": "standard"}));
    orders.fill(10);
    for query in ["", "group=billing"] {
        assert_eq!(sorted_payloads(&orders.drain(query)), Vec::from_iter(0..10), "{query}");
    }
    orders.consume("group=default").expect(204);
    let message = orders.take("group=audit");
    assert_eq!(message["group"], "audit");
    orders.settle(&message, "").expect(410);
    orders.settle(&message, "group=billing").expect(410);
    orders.settle(&message, "group=audit&extend=true").expect(204);
    orders.settle(&message, "group=audit").expect(204);
    let group = orders.get("/groups/audit").expect(200).json();
    assert_fields(&group, json!({"produced": 10, "delivered": 1, "depth": 9}));
    let settings = json!({"order": "key", "max_attempts": 40, "retry_backoff_base_ms": 2000, "max_in_flight": 0});
    assert_fields(&group["settings"], settings);
}

#[test]
fn the_first_consume_creates_the_group_default_on_a_topic_of_the_wire_protocol() {
    let (node, api) = Cluster::single();
    node.nodes[0].rows(&["topics", "create", "orders"]);
    node.nodes[0].rows(&["pub", "orders", "from the wire"]);
    let orders = api.topic("orders");
    orders.get("/groups/default").expect(404);
    assert_eq!(orders.take("")["payload"], "from the wire");
    let settings = json!({"order": "key", "retry_backoff_base_ms": 2000, "max_in_flight": 0, "max_acked_ahead": 0});
    assert_fields(&orders.get("/groups/default").expect(200).json()["settings"], settings);
    orders.produce("", "from HTTP").expect(202);
    let received = node.nodes[0].rows(&["sub", "orders", "--ack", "--group", "wire", "--count", "2"]);
    assert!(received.contains("from the wire") && received.contains("from HTTP"), "{received}");
}

#[test]
fn p6_a_later_group_starts_after_a_purge_and_after_its_own_deletion() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"default_group": false}));
    orders.fill(3);
    assert_eq!(orders.post("/purge", "{}").expect(200).json()["dropped"], 3);
    assert_eq!(orders.get("").json()["unread"].as_u64().unwrap_or(0), 0);

    orders.fill(2);
    assert_eq!(orders.drain("group=billing").len(), 2);
    api.delete("/v1/topics/orders/groups/billing").expect(200);
    orders.fill(1);
    assert_eq!([orders.drain("group=billing").len(), orders.drain("group=audit").len()], [1, 3]);
}

#[test]
fn p8_partitions_are_added_only_without_an_ordered_backlog() {
    let (_node, api) = Cluster::single();
    for (name, settings, status) in [
        ("ordered", json!({"preset": "standard"}), 409),
        ("unread", json!({"preset": "standard", "default_group": false}), 409),
        ("unordered", json!({"preset": "jobs"}), 200),
    ] {
        let topic = api.create(name, settings);
        topic.produce("key=anna", "1").expect(202);
        topic.patch(json!({"partitions": 8})).expect(status);
        topic.drain("");
        topic.patch(json!({"partitions": 8})).expect(200);
    }
}

#[test]
fn p3_an_idempotency_key_is_refused_for_another_value_or_key() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let send = |messages: &[(&str, u32, u32)]| {
        let message = |(key, payload, delay_ms): &(&str, u32, u32)| json!({"idempotency_key": "k", "key": key, "payload": payload, "delay_ms": delay_ms});
        orders.post("/produce/batch", json!({"messages": Vec::from_iter(messages.iter().map(message))}).to_string())
    };

    send(&[("anna", 1, 0), ("anna", 2, 0)]).expect_refused(409, "different message");
    send(&[("anna", 1, 0), ("anna", 1, 0)]).expect(202);
    assert_eq!(send(&[("anna", 1, 500)]).expect(202).json()["messages"][0]["deduplicated"], true);
    for other in [("anna", 2, 0), ("ben", 1, 0)] {
        send(&[other]).expect_refused(409, "different message");
    }
    assert_eq!(orders.drain("").len(), 1);
}
