//! Who may attach, detach and see a link.

use serde_json::json;

use super::super::client::{Api, column};
use super::{attach, detach, link_counters, wait_until_copied};
use crate::support::Cluster;

const OWNER_ONLY: &str = "only the topic owner or an admin may modify this topic";

/// Creates users that each may create, produce to and consume the topics that start with their name.
fn users(root: &Api) -> [Api; 3] {
    ["anna", "bob", "eve"].map(|name| {
        let grant = |action: &str| json!({"action": action, "patterns": [format!("{name}*")]});
        let user = root.create_user(name, json!([grant("create"), grant("produce"), grant("consume")]));
        user.create(name, json!({}));
        user
    })
}

#[test]
#[ignore = "slow"]
fn attach_needs_the_owner_of_both_topics_and_detach_the_owner_of_one() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let [anna, bob, eve] = users(root);
    let granted = root.create_user("granted", json!([{"action": "create", "patterns": ["*"]}]));
    for user in [&anna, &bob, &granted] {
        attach(&user.topic("anna"), "bob").expect_refused(403, OWNER_ONLY);
    }
    granted.post("/v1/topics", json!({"name": "new", "parent": "anna"})).expect_refused(403, OWNER_ONLY);
    anna.post("/v1/topics", json!({"name": "new", "parent": "anna"})).expect_refused(403, "create not allowed");
    assert_eq!(link_counters(root), json!([]));
    for owner in [&anna, &bob, root] {
        attach(&root.topic("anna"), "bob").expect(200);
        for user in [&eve, &granted] {
            detach(&user.topic("anna"), "bob").expect_refused(403, OWNER_ONLY);
        }
        // A copy needs no grant on the child.
        anna.topic("anna").produce("", "1").expect(202);
        wait_until_copied(&anna.topic("anna"));
        detach(&owner.topic("anna"), "bob").expect(204);
    }
    assert_eq!(bob.topic("bob").stored(), 3);
    anna.create("anna-1", json!({"parent": "anna"}));
    anna.create("anna-2", json!({}));
    attach(&anna.topic("anna"), "anna-2").expect(200);
    for route in ["/v1/balance", "/stats"] {
        let children = |user: &Api| column(&user.get(route).json()["links"], "child");
        assert_eq!([&anna, &bob, &eve].map(children), [json!(["bob", "anna-1", "anna-2"]), json!(["bob"]), json!([])]);
    }
}

#[test]
fn a_response_does_not_show_whether_a_hidden_topic_exists() {
    let node = Cluster::secured(1, &[]);
    let [anna, ..] = users(&node.apis[0]);
    let responses = |hidden: &str| {
        [
            attach(&anna.topic("anna"), hidden).expect(403),
            attach(&anna.topic(hidden), "anna").expect(403),
            attach(&anna.topic("anna-missing"), hidden).expect(404),
            anna.post("/v1/topics", json!({"name": "anna-new", "parent": hidden})).expect(403),
            anna.topic(hidden).get("/children").expect(403),
            detach(&anna.topic("anna"), hidden).expect(404),
            detach(&anna.topic(hidden), "anna").expect(404),
            detach(&anna.topic(hidden), "anna-missing").expect(404),
            detach(&anna.topic(hidden), "eve").expect(403),
        ]
        .map(|response| response.text)
    };
    assert_eq!(responses("bob"), responses("nobody"));
}
