//! The service's rules for exchanges: grants, reserved headers, repeats and pages.

use serde_json::{Value, json};

use crate::http::client::{Api, column};
use crate::support::Cluster;

/// A user that may create and consume `own*`, and produce to these patterns.
fn user(root: &Api, name: &str, produce: &[&str]) -> Api {
    let grant = |action, patterns: &[&str]| json!({"action": action, "patterns": patterns});
    let own = ["own*", "@shop:own*"];
    root.create_user(name, json!([grant("create", &own), grant("consume", &own), grant("produce", produce)]))
}

fn exchange(name: &str) -> Value {
    json!({"name": name, "type": "headers"})
}

#[test]
fn only_the_first_create_needs_its_grants() {
    let node = Cluster::secured(1, &[]);
    let ada = user(&node.apis[0], "ada", &["spare"]);
    let bob = user(&node.apis[0], "bob", &["other"]);
    let request = json!({"name": "own", "type": "fanout", "alternate": "spare"});

    ada.post("/v1/exchanges", exchange("spare")).expect_refused(403, "create");
    bob.post("/v1/exchanges", request.clone()).expect_refused(403, "spare");
    ada.post("/v1/exchanges", request.clone()).expect(201);
    assert_eq!(bob.post("/v1/exchanges", request).expect(200).json()["owner"], "ada");

    bob.delete("/v1/exchanges/own").expect(403);
    ada.delete("/v1/exchanges/own").expect(204);
}

#[test]
fn binding_needs_produce_or_ownership() {
    let node = Cluster::secured(1, &[]);
    let owner = user(&node.apis[0], "owner", &["other"]);
    let producer = user(&node.apis[0], "producer", &["own*"]);
    let reader = user(&node.apis[0], "reader", &["other"]);
    owner.create("own", json!({}));
    owner.post("/v1/exchanges", exchange("own")).expect(201);

    for binding in [json!({"topic": "own"}), json!({"exchange": "own"})] {
        for route in ["/v1/exchanges/own/bind", "/v1/exchanges/own/bind", "/v1/exchanges/own/unbind"] {
            for (caller, status) in [(&reader, 403), (&owner, 204), (&producer, 204)] {
                caller.post(route, binding.clone()).expect(status);
            }
        }
    }
}

#[test]
fn dead_letter_route_needs_produce() {
    let node = Cluster::secured(1, &[]);
    let ada = user(&node.apis[0], "ada", &["retry", "@shop:*"]);
    let topic = ada.create("own", json!({}));

    ada.post("/v1/topics", json!({"name": "own2", "dead_letter_exchange": "other"})).expect_refused(403, "other");
    ada.create("@shop:own", json!({"dead_letter_exchange": ""}));

    for (change, status) in [
        (json!({"dead_letter_exchange": "other"}), 403),
        (json!({"dead_letter_exchange": ""}), 403),
        (json!({"dead_letter_exchange": "retry", "dead_letter_routing_key": "other"}), 200),
        (json!({"dead_letter_exchange": ""}), 403),
        (json!({"dead_letter_routing_key": "retry"}), 200),
        (json!({"dead_letter_exchange": ""}), 200),
        (json!({"dead_letter_routing_key": "other"}), 403),
        (json!({"dead_letter_routing_key": null}), 403),
        (json!({"dead_letter_exchange": null, "dead_letter_routing_key": null}), 200),
    ] {
        topic.patch(change).expect(status);
    }
}

#[test]
fn route_and_deaths_cannot_be_forged() {
    let (_node, api) = Cluster::single();
    let topic = api.create("orders", json!({}));
    api.post("/v1/exchanges", exchange("events")).expect(201);
    api.post("/v1/exchanges/events/bind", json!({"topic": "orders"})).expect(204);

    let headers = json!({"a": "1", "mortarmq-exchange": "x", "mortarmq-routing-key": "x", "mortarmq-deaths": "[]"});
    let message = json!({"payload": 1, "headers": headers});
    topic.produce_batch([message.clone()]).expect(202);
    assert_eq!(column(&topic.take("")["headers"], "name"), json!(["a"]));

    api.post("/v1/exchanges/events/route", json!({"routing_key": "k", "message": message})).expect(202);
    assert_eq!(column(&topic.take("")["headers"], "value"), json!(["1", "events", "k"]));
}

#[test]
fn repeated_declarations_write_nothing() {
    let (_node, api) = Cluster::single();
    let declare = |status| {
        api.post("/v1/exchanges", exchange("events")).expect(status);
        api.post("/v1/exchanges/events/bind", json!({"exchange": "events"})).expect(204);
        api.get("/v1/balance").json()["commit_index"].as_u64().unwrap()
    };

    assert_eq!(declare(201), declare(200));
}

#[test]
fn pages_list_each_item_once() {
    let (_node, api) = Cluster::single();
    let names = ["a", "b", "c"];
    let mut bindings = Vec::new();
    for name in names {
        api.post("/v1/exchanges", exchange(name)).expect(201);
        bindings.push(json!({"exchange": name, "key": ""}));
        bindings.extend(
            names.map(|value| json!({"exchange": name, "key": "", "match": {"mode": "all", "headers": {"h": value}}})),
        );
    }
    for binding in &bindings {
        api.post("/v1/exchanges/a/bind", binding.clone()).expect(204);
    }

    assert_eq!(column(&all_pages(&api, "/v1/exchanges", "exchanges"), "name"), json!(names));
    assert_eq!(all_pages(&api, "/v1/exchanges/a/bindings", "bindings"), json!(bindings));
    api.get("/v1/exchanges/a/bindings?page_token=x").expect_refused(400, "page_token");
}

fn all_pages(api: &Api, route: &str, field: &str) -> Value {
    let mut items = Vec::new();
    let mut token = String::new();
    while items.len() < 100 {
        let page = api.get(&format!("{route}?limit=1&page_token={token}")).expect(200).json();
        items.push(page[field][0].clone());

        token = page["next_page_token"].as_str().unwrap().to_owned();
        if token.is_empty() {
            break;
        }
    }
    items.into()
}
