//! A malformed request gets a 4xx that names the cause, and changes nothing.

use std::io::Write;
use std::net::Shutdown;

use serde_json::json;

use super::MIB;
use super::client::{assert_fields, column, handle, read_response};
use crate::support::Cluster;

/// Removes the age and the end of a lease, and the age of a poll, which change with time alone.
fn without_lease_age(json: &str) -> String {
    let mut json = json.to_owned();
    for key in [r#""oldest_leased_s":"#, r#""due_in_ms":"#, r#""due_at_ms":"#, r#""last_poll_s":"#, "another "] {
        json = json.split(key).map(|part| part.trim_start_matches(char::is_numeric)).collect();
    }
    json
}

#[test]
fn json_bodies_are_strict_on_every_route() {
    let node = Cluster::secured(1, &[]);
    let api = &node.apis[0];
    let orders = api.create("orders", json!({"partitions": 1}));
    api.create("audit", json!({}));
    api.create_user("anna", json!([]));
    orders.fill(1);
    let message = orders.take("");
    let state = || {
        ["/v1/topics", "/v1/users", "/v1/topics/orders/groups"]
            .map(|path| without_lease_age(&api.get(path).expect(200).text))
    };
    let before = state();
    let routes = [
        ("POST", "/v1/topics", json!({"name": "new"})),
        ("PATCH", "/v1/topics/orders", json!({"retention_ms": 0})),
        ("POST", "/v1/topics/orders/produce/batch", json!({"messages": [{"payload": 1}]})),
        ("POST", "/v1/topics/orders/ack", json!({"receipt_handles": [handle(&message)]})),
        ("POST", "/v1/topics/orders/children", json!({"child": "audit"})),
        ("POST", "/v1/users", json!({"username": "new", "password": "p"})),
        ("PUT", "/v1/users/anna/grants", json!({"grants": [{"action": "consume", "patterns": ["*"]}]})),
        ("PUT", "/v1/users/anna/password", json!({"new_password": "p"})),
        ("PUT", "/v1/topics/orders/groups/new", json!({"start": "latest"})),
        ("PATCH", "/v1/topics/orders/groups/default", json!({"max_attempts": 3})),
        ("POST", "/v1/topics/orders/groups/default/seek", json!({"to": "latest"})),
        ("POST", "/v1/topics/orders/purge", json!({"group": "default"})),
        ("POST", "/v1/topics/orders/dlq", json!({"action": "purge"})),
        ("PATCH", "/v1/defaults", json!({"max_attempts": 2})),
    ];
    for (method, path, valid) in &routes {
        let send = |body: String| api.send(method, path, body);
        let (field, value) = valid.as_object().and_then(|fields| fields.iter().next()).expect("a field");
        for (name, value, cause) in
            [("surprise", &json!(1), "surprise"), (&field.to_uppercase(), value, ""), (field, &json!({"a": 1}), "")]
        {
            let mut body = valid.clone();
            body[name] = value.clone();
            send(body.to_string()).expect_refused(400, cause);
        }
        let text = valid.to_string();
        let as_array = json!(valid.as_object().expect("an object").values().collect::<Vec<_>>()).to_string();
        for malformed in [format!("{text} {{}}"), text[..text.len() - 1].to_owned(), as_array, "[".repeat(50_000)] {
            send(malformed).expect_refused(400, "");
        }
    }
    orders.produce_batch(json!([{"payload": 1, "surprise": 1}])).expect_refused(400, "surprise");
    let grants = json!({"grants": [{"action": "consume", "patterns": ["*"], "surprise": 1}]});
    api.put("/v1/users/anna/grants", grants).expect_refused(400, "surprise");
    assert_eq!(state(), before);
    for (method, path, valid) in &routes {
        api.send(method, path, valid.to_string()).expect_any(&[200, 201, 202, 204]);
    }
}

#[test]
fn an_invalid_setting_creates_no_topic() {
    let (_node, api) = Cluster::single();
    for (field, value) in [
        ("partitions", json!(-1)),
        ("partitions", json!(1025)),
        ("partitions", json!("3")),
        ("visibility_timeout_ms", json!(-1)),
        ("visibility_timeout_ms", json!(43_200_001)),
        ("max_in_flight_per_partition", json!(-1)),
        ("max_acked_ahead_per_partition", json!(-1)),
        ("max_attempts", json!(1001)),
        ("order", json!("random")),
        ("fanout_delay_ms", json!(1000)),
    ] {
        api.post("/v1/topics", json!({"name": "orders", field: value})).expect_refused(400, field);
    }
    api.post("/v1/topics", json!({})).expect_refused(400, "name");
    // The size is checked before the content.
    api.post("/v1/topics", json!({"name": "orders", "surprise": "x".repeat(MIB)})).expect(413);
    assert_eq!(api.get("/v1/topics").json()["topics"], json!([]));
}

#[test]
fn an_invalid_produce_stores_nothing() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"max_message_bytes": 100}));
    orders.produce("", "").expect_refused(400, "message required");
    orders.produce("", "x".repeat(101)).expect(413);
    for query in ["key=a&key=b", "key=%zz", "key=%4", &format!("key={}", "k".repeat(256))] {
        orders.produce(query, "1").expect_refused(400, "key");
    }
    for partition in ["4", "-1", "x", "1.5", "65535", "65536", "99999999999999999999", "0&partition=0", "%zz"] {
        orders.produce(&format!("partition={partition}"), "1").expect_refused(400, "partition");
    }
    for (header, value, cause) in [
        ("mortar-delay-ms", "soon", "mortar-delay-ms"),
        ("mortar-delay-ms", "-1", "mortar-delay-ms"),
        ("mortar-delay-ms", "18446744073709551615", "delay"),
        ("mortar-ttl-ms", "1.5", "mortar-ttl-ms"),
        ("mortar-producer-id", "7", "mortar-producer-seq"),
        ("mortar-producer-seq", "1", "mortar-producer-id"),
        ("idempotency-key", &"k".repeat(256), "idempotency"),
        ("mortar-header-large", &"v".repeat(17 << 10), "header"),
    ] {
        let response = orders.with(header, value).produce("", "1").expect_any(&[400, 413]);
        assert!(response.text.to_lowercase().contains(cause), "{header}: {response}");
    }
    let mut truncated = api.open("POST", "/v1/topics/orders/produce", 10);
    truncated.write_all(b"12345").and_then(|()| truncated.shutdown(Shutdown::Write)).expect("the node reads");
    assert!(read_response(truncated).is_none_or(|(status, _)| status == 400));
    assert_eq!(orders.stored(), 0);
}

#[test]
fn an_invalid_consume_or_ack_changes_no_lease() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.fill(2);
    let message = orders.take("");
    for (query, cause) in [
        ("partition=1", "partition"),
        ("partition=-1", "partition"),
        ("partition=1&offset=0", "partition"),
        ("partition=0&offset=-1", "offset"),
        ("partition=0&offset=x", "offset"),
        ("lease_ms=43200001", "lease_ms"),
        ("lease_ms=-1", "lease_ms"),
        ("lease_ms=1", "lease_ms must be 0 or at least 1000"),
        ("lease_ms=999", "lease_ms must be 0 or at least 1000"),
        ("group=a%2Fb", "group"),
    ] {
        orders.consume(query).expect_refused(400, cause);
    }
    for (query, cause) in [
        ("extend=2", "extend"),
        ("settle=later", "settle"),
        ("extend=true&lease_ms=43200001", "lease_ms"),
        ("settle=nack&delay_ms=-1", "delay_ms"),
    ] {
        orders.settle(&message, query).expect_refused(400, cause);
    }
    for malformed in ["bad-handle", "0:0", "0:0:1:1", "0:0:x", "0:-1:1", &"1".repeat(200)] {
        orders.post(&format!("/ack?receipt_handle={malformed}"), "").expect_refused(400, "receipt handle is malformed");
    }
    orders.post("/ack?receipt_handle=%zz", "").expect_refused(400, "receipt");
    for path in ["/ack", "/ack?receipt_handle="] {
        orders.post(path, "").expect_refused(400, "receipt_handle required");
    }
    let groups = orders.get("/groups").json()["groups"].take();
    assert_eq!(column(&groups, "group"), json!(["default"]));
    assert_fields(&groups[0], json!({"in_flight": 1, "depth": 2}));
    orders.settle(&message, "").expect(204);
}

#[test]
fn an_invalid_path_method_parameter_or_header_block_is_refused() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    for limit in ["0", "-1", "x"] {
        api.get(&format!("/v1/topics?limit={limit}")).expect_refused(400, "limit");
    }
    for partition in ["4", "-1", "x"] {
        orders.get(&format!("?partition={partition}")).expect_refused(400, "partition");
    }
    api.get("/v1/cluster/members?detail=maybe").expect_refused(400, "detail");
    assert_eq!(api.get("/v1/unknown").expect(404).text.trim(), "404 page not found");
    assert_eq!(orders.get("/produce").expect(405).header("allow"), Some("POST"));
    for name in ["%FF", "a%2Fb", "%00"] {
        api.topic(name).produce("", "1").expect_any(&[400, 404]);
    }
    let oversized = api.with("x-padding", &"x".repeat(65 << 10)).open("GET", "/v1/topics", 0);
    assert_eq!(read_response(oversized).map(|(status, _)| status), Some(431));
}
