//! `GET /v1/summary`: totals, search, order, pages and grants.

use serde_json::{Value, json};

use super::client::{Api, assert_fields, column};
use crate::support::Cluster;

fn summary(api: &Api, query: &str) -> Value {
    api.get(&format!("/v1/summary?{query}")).expect(200).json()
}

#[test]
#[ignore = "slow"]
fn p9_totals_sum_every_group_and_count_dead_letters_with_their_topic() {
    let cluster = Cluster::serving(3, &[]);
    let api = &cluster.apis[cluster.leader_and_followers()[1]];
    let orders = api.create("orders", json!({"partitions": 1}));
    api.create("audit", json!({"parent": "orders", "fanout_delay_ms": 3_600_000}));
    orders.fill(10);
    let leased = orders.take_batch("max=4");
    for (message, query) in leased.iter().zip(["", "settle=dead", "settle=dead", "extend=0"]) {
        orders.settle(message, query).expect(204);
    }
    assert_eq!(orders.take("wait=5s")["cause"], "nacked");
    orders.take("group=billing");
    api.post("/v1/topics/orders/purge", json!({"group": "billing"})).expect(200);
    api.post("/v1/topics/orders/dlq", json!({"action": "purge", "limit": 1})).expect(200);

    let found = summary(api, "");
    assert_fields(&found, json!({"topic_count": 2, "unbalanced": []}));
    let balance = json!({"produced": 20, "delivered": 1, "dropped": 10, "dlq": 2, "depth": 7});
    for totals in [&found["totals"], &found["topics"][1]] {
        assert_fields(totals, balance.clone());
        assert_fields(totals, json!({"stored": 10, "dead_letters": 1, "redeliveries": 1}));
    }
    assert_fields(&found["totals"], json!({"groups": 3, "links": 1, "link_due": 0}));
    assert_fields(&found["topics"][0], json!({"topic": "audit", "links": 1, "stored": 0}));
}

#[test]
fn search_selects_and_totals_cover_all_pages() {
    let (_node, api) = Cluster::single();
    for (name, messages) in [("b-Orders", 2), ("A-orders", 1), ("c-orders", 3), ("d-orders", 3), ("mail", 50)] {
        api.create(name, json!({})).fill(messages);
    }
    let names = |query: &str| column(&summary(&api, query)["topics"], "topic");
    assert_eq!(names("search=ORDER"), json!(["A-orders", "b-Orders", "c-orders", "d-orders"]));
    assert_eq!(names("search=order&sort=depth&offset=1&limit=2"), json!(["d-orders", "b-Orders"]));
    assert_eq!(names("sort=bytes&limit=1"), json!(["mail"]));
    for query in ["limit=0", "offset=4294967295"] {
        let found = summary(&api, &format!("search=order&{query}"));
        assert_fields(&found, json!({"topic_count": 4, "topics": []}));
        assert_eq!(found["totals"]["depth"], 9);
    }
    let long = format!("search={}", "x".repeat(201));
    for (query, cause) in
        [("sort=size", "sort must be"), ("limit=1001", "limit"), ("offset=-1", "offset"), (&long, "search")]
    {
        api.get(&format!("/v1/summary?{query}")).expect_refused(400, cause);
    }
}

#[test]
fn a_caller_learns_nothing_of_topics_that_it_may_not_see() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let shop = admin.create_user("shop", json!([{"action": "produce", "patterns": ["orders*"]}]));
    admin.create("orders", json!({})).fill(2);
    admin.create("salaries", json!({})).fill(100);
    let found = summary(&shop, "sort=depth");
    assert_eq!(column(&found["topics"], "topic"), json!(["orders"]));
    assert_eq!((&found["topic_count"], &found["totals"]["stored"]), (&json!(1), &json!(2)));
    assert_eq!(summary(&shop, "search=sal")["topic_count"], 0);
    assert_eq!(summary(admin, "")["totals"]["stored"], 102);
}

#[test]
fn unread_counts_until_first_reader() {
    let (node, api) = Cluster::single();
    let broker = &node.nodes[0];
    for name in ["new", "parent"] {
        broker.rows(&["topics", "create", name]);
        api.topic(name).fill(3);
    }
    api.create("child", json!({"parent": "parent"})).fill(2);

    let found = summary(&api, "sort=depth");
    assert_fields(&found["totals"], json!({"depth": 2, "unread": 3}));
    assert_fields(&found["topics"][0], json!({"topic": "new", "unread": 3}));
    assert!(api.get("/metrics").text.contains("mortarmq_topic_unread{topic=\"new\"} 3\n"));
    assert!(broker.rows(&["top", "new", "--interval", "1ms", "--json"]).contains(r#""depth":3"#));
    assert!(broker.run(&["topics", "describe", "new"]).stderr.contains("unread messages: 3"));

    api.topic("new").take("");
    assert_fields(&summary(&api, "")["totals"], json!({"depth": 5, "unread": null}));
}

#[test]
fn deepest_stalled_groups_are_listed() {
    let (_node, api) = Cluster::single();
    api.create("healthy", json!({})).fill(50);
    for depth in 2..14 {
        let topic = api.create(&format!("t{depth}"), json!({"partitions": 1, "max_in_flight": 1}));
        topic.fill(depth);
        topic.take("");
    }

    let found = summary(&api, "limit=0");
    assert_eq!(found["stalled_count"], 12);
    assert_eq!(column(&found["stalled"], "depth"), json!([13, 12, 11, 10, 9, 8, 7, 6, 5, 4]));
    assert_fields(&found["stalled"][0], json!({"topic": "t13", "group": "default", "reason": "max_in_flight"}));
    assert_fields(&summary(&api, "search=healthy"), json!({"stalled": null, "stalled_count": null}));

    api.create("unused", json!({})).post("/groups/default/pause", "").expect(200);
    assert_eq!(column(&summary(&api, "search=unused")["stalled"], "reason"), json!(["paused"]));
}
