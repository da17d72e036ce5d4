//! The JSON of the queries, field by field and in order.

use std::collections::BTreeSet;
use std::time::Duration;

use mortarmq_testbed::cluster::{Process, agent};
use serde_json::{Value, json};

use super::{commit_index, expect_invalid, start, topic_summary};
use crate::http::client::{Api, Topic, column};
use crate::http::{LONG, MIB};
use crate::support::wait_for;

#[test]
fn counters_and_groups() {
    let (cluster, api) = start();
    let orders = api.create("orders", json!({"partitions": 1, "default_group": false}));
    api.create("audit", json!({"parent": "orders", "fanout_delay_ms": "1h", "default_group": false}));
    api.create("zoo", json!({"partitions": 1, "default_group": false})).fill(7);

    // Of nine messages, two are acked, three are delayed, and a consumer holds four, one of them after a nack.
    orders.fill(6);
    for query in ["", "", "settle=nack"] {
        orders.settle(&orders.take("group=billing"), &format!("group=billing&{query}")).expect(204);
    }
    orders.with("mortar-delay-ms", "3600000").fill(3);
    let subscribe = cluster.nodes[0].command(&["sub", "orders", "--group", "billing", "--no-ack"]);
    let _consumer = Process::spawn(subscribe, cluster.path("sub.log").into(), Duration::ZERO).expect("it runs");
    wait_for(LONG, || (orders.get("/groups/billing").json()["in_flight"] == 4).then_some(()));

    let id = orders.get("").json()["id"].take();
    assert_stats(&api, &id);
    assert_balance(&api);

    let children = r#""children":[{"name":"audit","delay_ms":3600000,"lag_messages":9,"lag_complete":true}]"#;
    orders.get("/children").expect_line(200, &format!(r#"{{"parent":"orders","parent_id":{id},{children}}}"#));

    let members = r#""members":[{"member":*,"held_messages":4,"held_bytes":*}]"#;
    let group = format!(r#"{{{GROUP},"settings":*,"sources":*,{members},"workers":*,"waiting":*}}"#);
    orders.get("/groups").expect_line(200, &format!(r#"{{"groups":[{group}]}}"#));
    assert_eq!(orders.get("/groups/billing").expect_line(200, &group)["settings"]["lease_ms"], 30_000);
}

fn assert_stats(api: &Api, id: &Value) {
    let head = r#""node":0,"shard":0,"epoch":1,"commit_index":*,"quorum_state":0,"stale":false,"groups_expired":0"#;
    let partition = r#"{"partition":0,"leader":0,"first_seq":1,"last_seq":9,"bytes":*}"#;
    let orders =
        format!(r#"{{"topic":"orders","id":{id},"produced":9,"partitions":[{partition}],"groups":[{{{GROUP}}}]}}"#);

    api.get("/stats").expect_line(200, &format!(r#"{{{head},"topics":[{orders},*,*],"links":[{LINK}]}}"#));
    api.get("/stats?topic=orders").expect_line(200, &format!(r#"{{{head},"topics":[{orders}],"links":[{LINK}]}}"#));
}

fn assert_balance(api: &Api) {
    let path = r#"{"topic":"orders","group":"billing","produced":9,"delivered":2,"dropped":0,"dlq":0,"depth":7}"#;
    let head = format!(r#""commit_index":*,"epoch":1,"paths":[{path}],"links":[{LINK}]"#);

    for (query, without_group) in
        [("", r#"{"topic":"audit","messages":0},{"topic":"zoo","messages":7}"#), ("?topic=orders", "")]
    {
        let expected = format!(r#"{{{head},"without_group":[{without_group}]}}"#);
        api.get(&format!("/v1/balance{query}")).expect_line(200, &expected);
    }
}

#[test]
fn topics() {
    let (_node, api) = start();
    let [orders, ..] =
        ["orders", "audit", "zoo"].map(|name| api.create(name, json!({"partitions": 2, "retention_ms": 0})));

    for (query, names, token) in [
        ("", &["audit", "orders", "zoo"][..], ""),
        ("?limit=2", &["audit", "orders"], "orders"),
        ("?limit=2&page_token=orders", &["zoo"], ""),
        ("?limit=3", &["audit", "orders", "zoo"], ""),
        ("?limit=999999&page_token=zoo", &[], ""),
    ] {
        let topics = Vec::from_iter(names.iter().map(|name| format!("{{{}}}", topic_summary(name)))).join(",");
        let page = format!(r#"{{"topics":[{topics}],"next_page_token":"{token}"}}"#);
        api.get(&format!("/v1/topics{query}")).expect_line(200, &page);
    }

    for partition in [0, 1] {
        orders.produce_batch(vec![json!({"payload": 1, "partition": partition}); 5]).expect(202);
    }
    let both = topic_view(&[0, 1]);
    assert_eq!(orders.get("").expect_line(200, &both)["settings"]["retention_ms"], 0);
    api.get("/v1/topics/%6frders?unknown=%zz").expect_line(200, &both);
    orders.get("?partition=1").expect_line(200, &topic_view(&[1]));

    let unknown = orders.get("?partition=2");
    assert_eq!(unknown.json()["error"], "invalid partition 2: orders has partitions 0 to 1");
    expect_invalid(unknown, "invalid partition 2");
}

fn topic_view(partitions: &[u16]) -> String {
    let fields = concat!(
        r#""leader":0,"first_seq":1,"last_seq":5,"depth":5,"size_bytes":*,"segments":1,"oldest_offset":0,"#,
        r#""next_offset":5,"high_watermark":5,"owner_node":"0","status":"ok""#,
    );
    let stats = Vec::from_iter(partitions.iter().map(|index| format!(r#"{{"index":{index},{fields}}}"#))).join(",");
    let summary = topic_summary("orders");
    format!(
        r#"{{{summary},"settings":*,"sources":*,"preset":"simple","schema_version":0,"partition_stats":[{stats}],"supports_unique":true}}"#
    )
}

#[test]
fn node_and_cluster() {
    let (_node, api) = start();
    api.create("orders", json!({"partitions": 6}));

    let broker = concat!(
        r#"{"node_id":0,"uptime_s":*,"connections":0,"version":""#,
        env!("CARGO_PKG_VERSION"),
        r#"","quorum_state":0,"role":"leader","leader_id":0,"health":*,"apply_version":*,"apply_version_max":*}"#,
    );
    api.get("/v1/broker").expect_line(200, broker);
    api.get("/v1/cluster/leader").expect_line(200, r#"{"leader_id":0,"leader_epoch":1,"quorum_state":0}"#);
    api.get("/healthz").expect_line(200, r#"{"status":"ok"}"#);

    let member = concat!(
        r#""id":0,"addr":"localhost:7190","status":"alive","draining":false,"owned_partitions":6,"#,
        r#""outbound_moves":0,"voter":true,"leader":true,"heartbeat_age_seconds":0,"#,
        r#""incarnation":1,"role":"voter","state":"leading","lag_entries":0,"lag_bytes":0"#,
    );
    for (query, detail) in
        [("", ""), ("?detail=true", r#","status_error":"node_status is not implemented in this version""#)]
    {
        let members = api.with("host", "localhost:7190").get(&format!("/v1/cluster/members{query}"));
        members.expect_line(200, &format!(r#"{{"members":[{{{member}{detail}}}]}}"#));
    }

    let metrics = api.get("/metrics").expect(200);
    assert!(metrics.text.contains("\nmortarmq_connections 0\n"), "{metrics}");
    assert_eq!(metrics.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
}

#[test]
#[ignore = "slow"]
fn messages() {
    let (_node, api) = start();
    assert_peek(&api.create("orders", json!({"partitions": 2})));
    assert_peek_limits(&api.create("large", json!({"partitions": 1})));
    assert_trace(&api.create("traced", json!({"partitions": 2})));
}

fn assert_peek(orders: &Topic) {
    let producer = orders.with("mortar-producer-id", "7");
    orders.produce("partition=1", "before").expect(202);
    producer.with("mortar-producer-seq", "1").produce("partition=1&key=k1", r#"{"n": 1}"#).expect(202);
    let url = format!("http://{}{}/produce?partition=1", orders.api.address, orders.path);
    let binary = agent(LONG).post(url).header("x-narad-client", "tests").header("traceparent", "00-1");
    assert_eq!(binary.header("mortar-header-bin", &b"\xff"[..]).send(b"\xff\xfe").expect("a response").status(), 202);
    orders.produce("partition=1", "after").expect(202);

    let expected = concat!(
        r#"{"messages":[{"topic":"orders","id":*,"#,
        r#""partition":1,"offset":1,"sequence":2,"key":"k1","payload":{"n": 1},"#,
        r#""value_base64":"eyJuIjogMX0=","timestamp":*,"commit_index":*,"epoch":1,"producer_id":7,"#,
        r#""producer_seq":1,"timestamp_ms":*},"#,
        r#"{"topic":"orders","id":*,"partition":1,"offset":2,"sequence":3,"payload":"//4=","#,
        r#""payload_encoding":"base64","value_base64":"//4=","timestamp":*,"commit_index":*,"epoch":1,"#,
        r#""producer_id":0,"producer_seq":0,"headers":[{"name":"traceparent","value":"00-1"},"#,
        r#"{"name":"bin","value":"/w==","value_encoding":"base64"}],"timestamp_ms":*}]}"#,
    );
    let page = orders.get("/peek?partition=1&from=2&max=2").expect_line(200, expected);
    let first = &page["messages"][0];
    assert_eq!(first["timestamp"], first["timestamp_ms"].as_u64().expect("a number") / 1000);

    orders.produce_batch(vec![json!({"payload": 1, "partition": 0}); 101]).expect(202);
    let page = orders.get("/peek").expect(200).json();
    assert_eq!(column(&page["messages"], "sequence"), Value::from_iter(1..=100), "the defaults of the parameters");
}

fn assert_peek_limits(large: &Topic) {
    for _ in 0..4 {
        large.produce("", "x".repeat(MIB)).expect(202);
    }
    let page = large.get("/peek?max=10").expect(200).json();
    assert_eq!(column(&page["messages"], "sequence"), json!([1, 2]), "the page ends early");
}

fn assert_trace(traced: &Topic) {
    traced.produce("partition=1", "other").expect(202);
    let before = commit_index(&traced.api);
    let producer = traced.with("mortar-producer-id", "9").with("mortar-producer-seq", "1");
    producer.produce("partition=1", "traced").expect(202);
    traced.settle(&traced.take_batch("max=2")[1], "").expect(204);

    let expected = concat!(
        r#"{"commit_index":*,"epoch":1,"events":[{"time_ms":*,"commit_index":*,"path":"-","stage":"stored","#,
        r#""delivery_id":null,"attempt":null,"member":null,"cause":null,"#,
        r#""detail":"producer 0000000000000009 number 1"},*,*],"#,
        r#""standing":[{"path":"traced/default","standing":"acked","state_name":"done"}],"message_id":*}"#,
    );
    let trace = traced.get("/trace?partition=1&sequence=2").expect_line(200, expected);
    assert_eq!(column(&trace["events"], "stage"), json!(["stored", "leased", "acked"]), "P7");

    let stored_at = trace["events"][0]["commit_index"].as_u64().expect("a number");
    assert!(before < stored_at && Some(stored_at) < trace["commit_index"].as_u64(), "after {before}: {trace}");
}

#[test]
fn openapi_names_served_routes() {
    let (_node, api) = start();
    let response = api.get("/v1/openapi.json").expect(200);
    let document = response.json();
    assert_eq!(document["openapi"], "3.1.0");

    for reference in response.text.split(r##""$ref":"#"##).skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(document.pointer(reference).is_some(), "{reference}");
    }

    let mut ids = BTreeSet::new();
    for (path, item) in document["paths"].as_object().expect("paths") {
        for (method, operation) in item.as_object().expect("operations") {
            assert!(ids.insert(operation["operationId"].to_string()), "{method} {path} reuses an operation id");
            let response = api.send(&method.to_uppercase(), &path.replace(['{', '}'], ""), "");
            assert!(!matches!(response.status, 405 | 501) && response.text != "404 page not found\n", "{response}");
        }
    }
    assert!(ids.contains("\"consume\"") && ids.len() > 30, "{ids:?}");
}

/// The counters of the group in [`counters_and_groups`].
const GROUP: &str = concat!(
    r#""group":"billing","produced":9,"delivered":2,"dropped":0,"dlq":0,"depth":7,"dropped_by":{},"#,
    r#""in_flight":4,"scheduled":3,"unreadable":0,"oldest_ready_s":0,"oldest_leased_s":*,"#,
    r#""retries_by":{"nacked":1},"waiting_by":*,"consumers":*,"demand":4,"state":"active","#,
    r#""partitions":[{"partition":0,"floor":3,"depth":7}]"#,
);

/// The counters of the link in [`counters_and_groups`].
const LINK: &str =
    r#"{"parent":"orders","child":"audit","attached":true,"enqueued":9,"copied":0,"dropped":0,"lag":9,"due":0}"#;
