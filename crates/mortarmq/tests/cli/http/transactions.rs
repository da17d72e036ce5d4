//! Transactions: an ack and a produce in one commit.

use serde_json::{Value, json};

use super::client::{Api, Response, Topic, assert_fields, handle};
use crate::support::{Cluster, broker_with_topic};

fn transact(source: &Topic, leased: &[&Value], topic: &str, payloads: Value) -> Response {
    let handles: Vec<_> = leased.iter().map(|message| handle(message)).collect();
    let messages: Vec<_> = payloads.as_array().expect("a list").iter().map(|it| json!({"payload": it})).collect();
    source.post("/transaction", json!({"receipt_handles": handles, "topic": topic, "messages": messages}).to_string())
}

#[test]
fn p6_a_repeated_transaction_is_stored_once() {
    let (_node, api) = Cluster::single();
    let [orders, invoices] = ["orders", "invoices"].map(|name| api.create(name, json!({"partitions": 1})));
    orders.fill(2);
    let leased = orders.take_batch("max=2");
    let send = || transact(&orders, &[&leased[0], &leased[1]], "invoices", json!([7, 8, 9]));
    send().expect(202);
    assert_fields(&send().expect(410).json(), json!({"code": "STALE_OWNER", "acked": true, "committed": true}));
    assert_eq!(invoices.stored(), 3);
    assert_fields(&orders.get("/groups/default").json(), json!({"delivered": 2, "depth": 0}));
}

#[test]
fn plain_ack_is_not_a_commit() {
    let (_folder, mut broker) = broker_with_topic(&[]);
    let jobs = Api::new(&broker.http_addr).create("jobs", json!({"partitions": 1}));
    jobs.fill(2);
    let [acked, committed] = &jobs.take_batch("max=2")[..] else { panic!("two leases") };
    jobs.settle(acked, "").expect(204);
    transact(&jobs, &[committed], "orders", json!([1])).expect(202);

    // The difference is part of the checkpoint.
    assert_eq!(broker.stop(), Some(0));
    broker.restart();
    let jobs = Api::new(&broker.http_addr).topic("jobs");

    assert_fields(&jobs.settle(committed, "").expect(410).json(), json!({"acked": true}));
    for (leased, expected) in [(&[acked][..], false), (&[committed], true), (&[committed, acked], false)] {
        let refusal = transact(&jobs, leased, "orders", json!([1])).expect(410).json();
        assert_fields(&refusal, json!({"acked": true, "committed": expected}));
    }
}

#[test]
fn p2_a_refused_transaction_changes_nothing_and_keeps_its_leases() {
    let (_node, api) = Cluster::single();
    let orders = api.create("orders", json!({"partitions": 1}));
    let invoices = api.create("invoices", json!({"schema": {"type": "number"}}));
    orders.fill(2);
    let [live, acked] = &orders.take_batch("max=2")[..] else { panic!("two leases") };
    orders.settle(acked, "").expect(204);

    transact(&orders, &[live], "missing", json!([1])).expect_refused(404, "");
    transact(&orders, &[live], "invoices", json!([1, "text"])).expect_refused(400, "schema");
    transact(&orders, &[live], "invoices", json!([])).expect_refused(400, "messages");
    transact(&orders, &[], "invoices", json!([1])).expect_refused(400, "receipt_handles");
    for leased in [[live, acked], [live, live]] {
        let refusal = transact(&orders, &leased, "invoices", json!([1])).expect_refused(410, "").json();
        assert_ne!(refusal["acked"], true);
    }
    assert_eq!(invoices.stored(), 0);
    assert_fields(&orders.get("/groups/default").json(), json!({"delivered": 1, "depth": 1}));
    transact(&orders, &[live], "invoices", json!([1])).expect(202);
}

#[test]
fn a_transaction_needs_the_grants_of_both_topics() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let [orders, invoices] = ["orders", "invoices"].map(|name| admin.create(name, json!({})));
    orders.fill(1);
    let leased = orders.take("");
    let [consume, produce] = [("consume", "orders"), ("produce", "invoices")]
        .map(|(action, topic)| json!({"action": action, "patterns": [topic]}));
    for (name, grants, status) in
        [("anna", json!([consume]), 403), ("bob", json!([produce]), 403), ("carl", json!([consume, produce]), 202)]
    {
        assert_eq!(invoices.stored(), 0);
        transact(&admin.create_user(name, grants).topic("orders"), &[&leased], "invoices", json!([1])).expect(status);
    }
}
