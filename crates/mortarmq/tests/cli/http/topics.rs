//! Creating, listing, changing and deleting topics, and the cluster's member list.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::client::{Api, assert_fields, column};
use crate::support::Cluster;

#[test]
fn a_new_topic_has_the_defaults_and_the_group_default() {
    let (_node, api) = Cluster::single();
    let created = api.post("/v1/topics", json!({"name": "orders", "owner": "ignored"})).expect(201).json();
    let defaults = json!({
        "name": "orders", "partitions": 4, "retention_ms": 604_800_000, "visibility_timeout_ms": 30_000,
        "max_in_flight_per_partition": 1024, "max_acked_ahead_per_partition": 0, "owner": null,
    });
    assert_fields(&created, defaults.clone());
    let id = created["id"].as_str().expect("a string");
    assert!(id.len() == 16 && id.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')), "{id}");
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    assert!(created["created_at"].as_u64().expect("an integer").abs_diff(now_s) < 600, "not in seconds: {created}");

    let orders = api.topic("orders");
    let details = orders.get("").expect(200).json();
    assert_fields(&details, defaults);
    assert_fields(&details, json!({"id": id, "role": "standalone", "schema_version": 0, "schema": null}));
    assert_eq!(column(&details["partition_stats"], "index"), json!([0, 1, 2, 3]));
    assert_eq!(column(&orders.get("?partition=2").expect(200).json()["partition_stats"], "index"), json!([2]));
    let settings = json!({
        "lease_ms": 30_000, "max_attempts": 0, "retry_backoff_base_ms": 0, "retry_backoff_max_ms": 0, "order": "none",
        "max_in_flight": 1024, "max_acked_ahead": 0,
    });
    assert_fields(&orders.get("/groups/default").expect(200).json()["settings"], settings);
}

#[test]
fn zero_selects_a_default_and_a_short_visibility_timeout_is_raised() {
    let (_node, api) = Cluster::single();
    for (field, given, effective) in [
        ("partitions", 0, 4),
        ("partitions", 1, 1),
        ("visibility_timeout_ms", 0, 30_000),
        ("visibility_timeout_ms", 999, 1000),
        ("visibility_timeout_ms", 43_200_000, 43_200_000),
        ("max_in_flight_per_partition", 0, 1024),
        ("max_acked_ahead_per_partition", 0, 0),
    ] {
        let body = json!({"name": format!("{field}-{given}"), field: given});
        assert_fields(&api.post("/v1/topics", body).expect(201).json(), json!({field: effective}));
    }
}

#[test]
fn a_name_must_be_valid_and_differ_from_others_in_more_than_case() {
    let (_node, api) = Cluster::single();
    api.create("Orders", json!({}));
    let same = api.post("/v1/topics", json!({"name": "Orders"})).expect_refused(409, "topic already exists");
    assert!(!same.text.contains("letter case"), "{same}");
    let clash = api.post("/v1/topics", json!({"name": "orders"})).expect_refused(409, "differs only in letter case");
    assert!(clash.text.contains("Orders"), "the existing topic is not named: {clash}");
    api.get("/v1/topics/orders").expect(404);
    api.create(&"n".repeat(200), json!({})).produce("", "1").expect(202);
    for name in [&"n".repeat(201), ".", "..", "", "a b", "a/b", "$dlq.other", "é"] {
        api.post("/v1/topics", json!({"name": name})).expect_refused(400, "name");
    }
}

#[test]
fn retention_is_forever_or_at_least_an_hour() {
    let (_node, api) = Cluster::single();
    let changed = api.create("changed", json!({}));
    for retention_ms in [0, 3_600_000] {
        let expected = json!({"retention_ms": retention_ms});
        let body = json!({"name": format!("kept-{retention_ms}"), "retention_ms": retention_ms});
        assert_fields(&api.post("/v1/topics", body).expect(201).json(), expected.clone());
        assert_fields(&changed.patch(expected.clone()).expect(200).json(), expected.clone());
        assert_fields(&changed.patch(json!({"max_in_flight_per_partition": 7})).expect(200).json(), expected);
    }
    for retention_ms in [3_599_999, 1, -1] {
        let body = json!({"name": "short", "retention_ms": retention_ms});
        api.post("/v1/topics", body).expect_refused(400, "retention_ms");
        changed.patch(json!({"retention_ms": retention_ms})).expect_refused(400, "retention_ms");
    }
    api.get("/v1/topics/short").expect(404);
    assert_eq!(changed.get("").json()["retention_ms"], 3_600_000);
}

#[test]
fn a_patch_applies_all_of_its_fields_or_none() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 2}));
    orders.patch(json!({})).expect(200);
    orders.patch(json!({"partitions": 2})).expect(200);
    let change = json!({"retention_ms": 0, "max_in_flight_per_partition": 5, "partitions": 3});
    assert_fields(&orders.patch(change.clone()).expect(200).json(), change.clone());
    orders.produce("partition=2", "1").expect(202);
    assert_eq!(orders.take("")["partition"], 2);
    for (field, value) in [
        ("partitions", json!(2)),
        ("partitions", json!(1025)),
        ("max_acked_ahead_per_partition", json!(-1)),
        ("visibility_timeout_ms", json!(5000)),
        ("name", json!("other")),
        ("owner", json!("anna")),
        ("schema", json!(null)),
        ("schema", json!({"type": 123})),
        ("schema_base_version", json!(0)),
    ] {
        let body = json!({"retention_ms": 7_200_000, "max_in_flight_per_partition": 9, field: value});
        orders.patch(body).expect_refused(400, field);
    }
    assert_fields(&orders.get("").json(), change);
    let reset = orders.patch(json!({"max_in_flight_per_partition": 0})).expect(200).json();
    assert_eq!(reset["max_in_flight_per_partition"], 1024);
    api.topic("missing").patch(json!({"retention_ms": 0})).expect(404);
}

#[test]
fn a_recreated_topic_keeps_nothing_of_the_deleted_one() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1, "schema": {"type": "integer"}}));
    orders.fill(3);
    let (old_id, old_message) = (orders.get("").json()["id"].clone(), orders.take(""));
    api.delete("/v1/topics/orders?force=maybe").expect_refused(400, "force");
    api.delete("/v1/topics/orders?force=true").expect(204);
    orders.produce("", "1").expect_refused(404, "topic not found");
    for response in [orders.get(""), orders.consume(""), orders.settle(&old_message, ""), orders.delete()] {
        response.expect_refused(404, "topic");
    }
    api.create("orders", json!({"partitions": 1}));
    assert_ne!(orders.get("").json()["id"], old_id);
    orders.consume("").expect(204);
    orders.produce("", "not an integer").expect(202);
    let message = orders.take("");
    assert_eq!(message["offset"], 0);
    orders.settle(&old_message, "").expect(410);
    orders.settle(&message, "").expect(204);
}

#[test]
fn a_page_of_topics_names_none_that_the_grants_hide() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    for name in ["e", "a", "d", "B", "c"] {
        admin.create(name, json!({"partitions": 1}));
    }
    let reader = admin.create_user("reader", json!([{"action": "consume", "patterns": ["e"]}]));
    let page = |api: &Api, query: &str| {
        let page = api.get(&format!("/v1/topics?{query}")).expect(200).json();
        json!([column(&page["topics"], "name"), page["next_page_token"]])
    };
    // The first token skips the dead-letter topics, whose names sort before letters.
    assert_eq!(page(admin, "limit=999999&page_token=A"), json!([["B", "a", "c", "d", "e"], ""]));
    assert_eq!(page(admin, "limit=2&page_token=A"), json!([["B", "a"], "a"]));
    assert_eq!(page(&reader, "limit=2&page_token=A"), json!([["e"], ""]));
}

#[test]
#[ignore = "slow"]
fn both_listeners_serve_the_queue_and_differ_only_in_the_member_list() {
    let cluster = Cluster::serving(3, &[]);
    let [leader, follower, _] = cluster.leader_and_followers();
    let orders = Api::new(&cluster.nodes[follower].admin_addr).create("orders", json!({}));
    orders.produce("", "1").expect(202);
    orders.settle(&orders.take(""), "").expect(204);
    let http_addresses = json!(cluster.apis.iter().map(|api| &api.address).collect::<Vec<_>>());
    for node in [leader, follower] {
        let members = cluster.apis[node].get("/v1/cluster/members").expect(200).json()["members"].take();
        assert_eq!(column(&members, "id"), json!(["0", "1", "2"]));
        assert_eq!(column(&members, "addr"), http_addresses);
        assert_fields(&members[leader], json!({"leader": true, "voter": true, "status": "alive", "draining": false}));
        assert_fields(&members[follower], json!({"leader": false, "voter": true, "owned_partitions": 0}));
        assert!(members[leader]["owned_partitions"].as_u64() >= Some(4), "{members}");
        let admin = Api::new(&cluster.nodes[node].admin_addr);
        let members = admin.get("/v1/cluster/members").expect(200).json()["members"].take();
        assert_eq!(column(&members, "id"), json!([0, 1, 2]));
        assert_ne!(column(&members, "addr"), http_addresses);
    }
}

#[test]
fn durations_and_sizes_take_units() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"visibility_timeout_ms": "90s", "max_message_bytes": "64KiB"}));
    let created = orders.get("").json();
    assert_eq!(created["visibility_timeout_ms"], 90_000);
    assert_eq!(created["settings"]["max_message_bytes"], 65_536);

    for (path, field) in [
        ("/v1/topics/orders", "settings"),
        ("/v1/topics/orders/groups/default", "settings"),
        ("/v1/defaults", "defaults"),
    ] {
        let set = |text: &str| api.send("PATCH", path, json!({"lease_ms": text}).to_string());
        assert_eq!(set("2m").expect(200).json()[field]["lease_ms"], 120_000, "{path}");
        for invalid in ["", "2M", "1GiB", "-1s", "13h", "1.5", &"9".repeat(9000)] {
            set(invalid).expect_refused(400, "lease_ms");
        }
    }

    let attached = api.create("attached", json!({}));
    api.post("/v1/topics/orders/children", json!({"child": "attached", "delay_ms": "1h"})).expect(200);
    for child in [attached, api.create("child", json!({"parent": "orders", "fanout_delay_ms": "1h"}))] {
        assert_eq!(child.get("").json()["fanout_delay_ms"], 3_600_000);
    }

    orders.fill(1);
    assert!(orders.take("lease_ms=1h")["lease_ms"].as_u64() > Some(3_000_000));
}
