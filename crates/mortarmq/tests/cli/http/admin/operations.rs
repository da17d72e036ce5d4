//! Purges, seeks, deletions and changes of settings do what the request says, and respond with their position.

use serde_json::{Value, json};

use super::{commit_index, expect_committed, start};
use crate::http::LONG;
use crate::http::client::{Api, Topic, assert_fields, column, sorted_payloads};
use crate::support::wait_for;

#[test]
fn purge_and_delete() {
    let (_node, api) = start();
    let orders = api.create("orders", json!({}));
    api.put("/v1/topics/orders/groups/billing", json!({})).expect(201);

    for body in ["", "{}", r#"{"group":null}"#] {
        orders.fill(3);
        expect_committed(&api, r#""dropped":6"#, || orders.post("/purge", body));
    }

    orders.fill(7);
    expect_committed(&api, r#""dropped":7"#, || orders.post("/purge", r#"{"group":"billing"}"#));
    assert_eq!(groups(&orders, "depth"), json!([0, 7]));

    orders.fill(2);
    expect_committed(&api, r#""dropped":2"#, || api.delete("/v1/topics/orders/groups/billing"));
    assert_eq!(groups(&orders, "group"), json!(["default"]));

    assert_eq!(api.without("x-narad-client").topic("orders").delete().expect(204).text, "");
    orders.get("").expect(404);
    orders.delete().expect(404);
    orders.post("/purge", "").expect(404);
}

fn groups(topic: &Topic, field: &str) -> Value {
    column(&topic.get("/groups").expect(200).json()["groups"], field)
}

#[test]
fn seek() {
    let (_node, api) = start();
    assert_targets(&api, &api.create("orders", json!({"partitions": 4})));
    assert_partial(&api, &api.create("deep", json!({"partitions": 1, "max_in_flight_per_partition": 2000})));
}

fn assert_targets(api: &Api, orders: &Topic) {
    api.put("/v1/topics/orders/groups/billing", json!({})).expect(201);
    orders.produce_batch(Value::from_iter((1..=5).map(|n| json!({"payload": n, "partition": 3})))).expect(202);
    let stored_ms = orders.get("/peek?partition=3&from=5").json()["messages"][0]["timestamp_ms"].as_u64();
    let later_ms = stored_ms.expect("a number") + 1;
    wait_for(LONG, || (std::time::UNIX_EPOCH.elapsed().ok()?.as_millis() > later_ms.into()).then_some(()));
    orders.produce_batch(Value::from_iter((6..=7).map(|n| json!({"payload": n, "partition": 0})))).expect(202);

    for (body, moved) in [
        (r#"{"to":"latest"}"#, r#""replayed":0,"dropped":7"#),
        (r#"{"to":"earliest"}"#, r#""replayed":7,"dropped":0"#),
        (&format!(r#"{{"time_ms":{later_ms}}}"#), r#""replayed":0,"dropped":5"#),
        (r#" {"sequence":3, "partition":3} "#, r#""replayed":3,"dropped":0"#),
    ] {
        expect_committed(api, moved, || orders.post("/groups/billing/seek", body));
    }
    assert_eq!(sorted_payloads(&orders.drain("group=billing")), [3, 4, 5, 6, 7]);
}

/// A seek into the middle of more leases than one command can visit does not know its counts yet.
fn assert_partial(api: &Api, deep: &Topic) {
    for _ in 0..12 {
        deep.fill(100);
        assert_eq!(deep.take_batch("max=100").len(), 100);
    }

    let moved = r#""replayed":0,"dropped":0,"partial":true"#;
    expect_committed(api, moved, || deep.post("/groups/default/seek", r#"{"partition":0,"sequence":2}"#));
}

#[test]
fn change_settings() {
    let (_node, api) = start();
    let orders = api.create("orders", json!({"partitions": 2, "order": "key"}));
    api.put("/v1/topics/orders/groups/billing", json!({})).expect(201);

    let topic = patch(&api, &orders.path, r#"{"partitions":6,"lease_ms":2000}"#, r#""name":"orders","id":""#);
    assert_eq!([&topic["partitions"], &topic["settings"]["lease_ms"]], [6, 2000]);
    let unchanged = patch(&api, &orders.path, "", r#""name":"orders","id":""#);
    assert_eq!(unchanged["settings"], topic["settings"]);

    let group = patch(&api, "/v1/topics/orders/groups/billing", r#"{"order":"none"}"#, r#""group":"billing","#);
    assert_fields(&group["settings"], json!({"order": "none", "lease_ms": 2000}));
    assert_eq!(orders.get("/groups/default").json()["settings"]["order"], "key");

    let fields = r#""defaults":*,"sources":*"#;
    let changed =
        expect_committed(&api, fields, || api.send("PATCH", "/v1/defaults", r#"{"partition_default_count":3}"#));
    assert_eq!(changed["defaults"]["partition_default_count"], 3);
    let shown = api.get("/v1/defaults").expect_line(200, &format!(r#"{{"commit_index":*,"epoch":1,{fields}}}"#));
    assert_eq!(shown["defaults"], changed["defaults"]);
    assert!(shown["commit_index"].as_u64() >= changed["commit_index"].as_u64(), "{shown}");

    api.send("PATCH", &orders.path, "[1]").expect(400);
    api.without("x-narad-client").send("PATCH", &orders.path, r#"{"lease_ms":3000}"#).expect(415);
    assert_eq!(orders.get("").json()["settings"], topic["settings"]);
}

/// Sends a PATCH, and asserts that the response starts with its position and `view`.
#[track_caller]
fn patch(api: &Api, path: &str, body: &str, view: &str) -> Value {
    let before = commit_index(api);
    let response = api.send("PATCH", path, body).expect(200);
    let changed = response.json();

    let index = changed["commit_index"].as_u64().expect("a number");
    assert!(response.text.starts_with(&format!(r#"{{"commit_index":{index},"epoch":1,{view}"#)), "{response}");
    assert!(index > before || (index == before && body.is_empty()), "after {before}: {response}");
    changed
}
