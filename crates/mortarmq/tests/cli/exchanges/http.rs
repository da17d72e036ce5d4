//! The HTTP routes of exchanges.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::http::client::{Api, Response, Topic, assert_fields, column};
use crate::support::Cluster;

const EVENTS: &str = "/v1/exchanges/events";

fn create(api: &Api, kind: &str) -> Response {
    api.post("/v1/exchanges", json!({"name": "events", "type": kind}))
}

fn post(api: &Api, route: &str, body: Value) -> Response {
    api.post(&format!("{EVENTS}/{route}"), body)
}

fn bound(api: &Api, name: &str, key: &str, settings: Value) -> Topic {
    let topic = api.create(name, settings);
    post(api, "bind", json!({"topic": name, "key": key})).expect(204);
    topic
}

#[test]
fn exchange_lifecycle() {
    let node = Cluster::secured(1, &[]);
    let api = &node.apis[0];
    let created = create(api, "topic").expect(201).json();
    assert_eq!(create(api, "topic").expect(200).json(), created);
    assert_eq!(create(api, "direct").expect(409).json()["code"], "EXCHANGE_EXISTS_MISMATCH");
    assert_eq!(api.get("/v1/exchanges").json()["exchanges"], json!([created]));

    for name in ["a", "b", "c"] {
        bound(api, name, "#", json!({}));
    }
    let first = api.get(&format!("{EVENTS}/bindings?limit=2")).json();
    let rest = api.get(&format!("{EVENTS}/bindings?page_token={}", first["next_page_token"].as_str().unwrap())).json();
    assert_eq!(column(&first["bindings"], "topic"), json!(["a", "b"]));
    assert_eq!(rest, json!({"bindings": [{"topic": "c", "key": "#"}], "next_page_token": ""}));

    for (route, count) in [("bind", 3), ("unbind", 2), ("unbind", 2)] {
        post(api, route, rest["bindings"][0].clone()).expect(204);
        assert_eq!(api.get(EVENTS).json()["bindings"], count);
    }

    api.delete(&format!("{EVENTS}?if_unused=true")).expect(409);
    api.delete(EVENTS).expect(204);
    for response in [api.get(EVENTS), api.delete(EVENTS), post(api, "produce", json!(1))] {
        assert_eq!(response.expect(404).json()["code"], "UNKNOWN_EXCHANGE");
    }
}

#[test]
#[ignore = "slow"]
fn p2_partial_publish_passes_a_full_topic() {
    let node = Cluster::secured(3, &[]);
    let api = &node.apis[0];
    create(api, "fanout").expect(201);
    for name in ["full", "stuck"] {
        bound(api, name, "", json!({"max_ready": 0}));
    }
    post(api, "produce?partial=true", json!(1)).expect_refused(429, "stuck");

    let healthy = bound(api, "healthy", "", json!({}));
    for api in &node.apis {
        post(api, "produce", json!(1)).expect_refused(429, "stuck");
        let response = post(api, "produce?partial=true", json!(1)).expect(202);
        assert_eq!(response.header("mortar-refused-by"), Some("full,stuck"));
    }

    let routed = post(api, "route", json!({"partial": true, "message": {"payload": 1}})).expect(202).json();
    assert_fields(&routed, json!({"copies": 1, "refused_copies": 2, "refused_by": ["full", "stuck"]}));
    assert_eq!(routed["stored_in"].as_array().map(Vec::len), Some(1));
    assert_eq!(healthy.stored(), 4);
    assert_fields(&api.get(EVENTS).json(), json!({"routed": 4, "rejected": 4, "refused_copies": 16}));
}

#[test]
fn p9_every_outcome_is_counted() {
    let node = Cluster::secured(1, &[]);
    let api = &node.apis[0];
    create(api, "topic").expect(201);
    let audit = bound(api, "audit", "order.#", json!({}));
    bound(api, "shipping", "order.paid", json!({"max_ready": 3}));

    for _ in 0..3 {
        let stored = post(api, "produce?routing_key=order.paid&key=anna", json!(1)).expect(202);
        assert_eq!(stored.header("mortar-copies"), Some("2"));
    }
    assert_eq!(post(api, "produce?routing_key=order.paid", json!(2)).expect(429).json()["code"], "QUEUE_FULL");
    assert_eq!(post(api, "produce?routing_key=user", json!(3)).expect(409).json()["code"], "NO_ROUTE");
    assert_eq!(post(api, "produce?mandatory=false", json!(4)).expect(202).header("mortar-copies"), Some("0"));
    assert_eq!(audit.stored(), 3);
    assert_fields(&audit.take(""), json!({"key": "anna", "payload": 1}));

    let counters = json!({"received": 6, "routed": 3, "unroutable": 2, "rejected": 1, "copies": 6});
    assert_fields(&api.get(EVENTS).json(), counters.clone());
    assert_fields(&api.get("/v1/balance").json()["exchanges"][0], counters.clone());
    let metrics = api.get("/metrics");
    for (name, count) in counters.as_object().unwrap() {
        let line = format!("mortarmq_exchange_{name}_total{{exchange=\"events\"}} {count}\n");
        assert!(metrics.text.contains(&line), "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn p3_repeat_on_another_node_is_not_routed_again() {
    let cluster = Cluster::secured(3, &[]);
    create(&cluster.apis[0], "fanout").expect(201);

    for (index, api) in cluster.apis.iter().enumerate() {
        let topic = bound(api, &format!("t{index}"), "", json!({}));
        let routed = post(&api.with("Idempotency-Key", "once"), "route", json!({"message": {"payload": 1}}));
        let expected = match index {
            0 => json!({"copies": 1, "stored_in": ["t0"], "deduplicated": false}),
            _ => json!({"copies": 1, "deduplicated": true}),
        };
        assert_eq!(routed.expect(202).json(), expected);
        assert_eq!(topic.stored(), u64::from(index == 0));
    }
}

#[test]
fn largest_message_fits_both_forms() {
    let node = Cluster::secured(1, &[]);
    let api = &node.apis[0];
    create(api, "fanout").expect(201);
    bound(api, "orders", "", json!({}));

    for (size, status) in [(1 << 20, 202), ((1 << 20) + 1, 413)] {
        let value = vec![0xff; size];
        let message = json!({"payload": STANDARD.encode(&value), "payload_encoding": "base64"});
        post(api, "route", json!({"message": message})).expect(status);
        api.send("POST", &format!("{EVENTS}/produce"), value).expect(status);
    }
}

#[test]
fn mistakes_are_named() {
    let node = Cluster::secured(1, &[]);
    let api = &node.apis[0];
    create(api, "fan-out").expect_refused(400, "fanout");
    create(api, "fanout").expect(201);
    let orders = bound(api, "orders", "", json!({}));

    for (route, body, cause) in [
        ("bind", json!({}), "either topic or exchange"),
        ("bind", json!({"topic": "orders", "routing_key": "a"}), "unknown field"),
        ("bind", json!({"topic": "orders", "match": {"headers": {"a": 1}}}), "headers"),
        ("bind", json!({"topic": "orders", "match": {"headers": {"a": 1.0}}}), "as text"),
        ("bind?routing_key=a", json!({"topic": "orders"}), "JSON body"),
        ("produce?routingKey=a", json!(1), "did you mean routing_key"),
        ("produce?routing_key=a&routing_key=b", json!(1), "twice"),
        ("produce?mandatory=no", json!(1), "true or false"),
        ("produce?partition=0", json!(1), "partition"),
        ("route", json!({"message": {"payload": 1, "partition": 0}}), "partition"),
    ] {
        post(api, route, body).expect_refused(400, cause);
    }
    assert_eq!(orders.stored(), 0);
}

#[test]
fn producer_needs_only_the_exchange() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    create(root, "fanout").expect(201);
    bound(root, "orders", "", json!({}));
    let [producer, stranger] =
        ["events", "orders"].map(|name| root.create_user(name, json!([{"action": "produce", "patterns": [name]}])));

    post(&producer, "produce", json!(1)).expect(202);
    post(&stranger, "produce", json!(1)).expect(403);
    for user in [&producer, &stranger] {
        post(user, "unbind", json!({"topic": "orders"})).expect(403);
        user.delete(EVENTS).expect(403);
    }
    for route in ["/v1/exchanges", "/v1/balance", "/stats"] {
        let sees = |user: &Api| user.get(route).json()["exchanges"][0].is_object();
        assert!(sees(&producer) && !sees(&stranger), "{route}");
    }
}
