//! Crashes, restarts, failovers and the loss of a majority.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::client::{Api, Response, assert_fields, handle, sorted_payloads};
use super::{LONG, in_parallel};
use crate::support::{Cluster, wait_for};

#[test]
#[ignore = "slow"]
fn a_topic_is_usable_at_once_through_any_node() {
    let cluster = Cluster::serving(3, &[]);
    for round in 0..100 {
        let name = format!("orders-{round}");
        // Alternate the direction, so that every assignment of the three steps to nodes occurs.
        let node = |step: usize| &cluster.apis[(round + step * (1 + round % 2)) % 3];
        let created = node(0).create(&name, json!({"partitions": 3}));
        node(1).topic(&name).produce("", round.to_string()).expect(202);
        let message = node(2).topic(&name).take("");
        assert_fields(&message, json!({"topic": name, "payload": round}));
        created.settle(&message, "").expect(204);
    }
}

#[test]
#[ignore = "slow"]
fn a_backlog_is_consumed_after_a_restart_without_a_false_204() {
    let (mut node, api) = Cluster::single();
    for signal in [Signal::TERM, Signal::KILL] {
        let name = format!("orders-{}", signal.as_raw());
        let orders = api.create(&name, json!({}));
        for batch in 0..6 {
            let message = |number: u64| json!({"payload": number, "key": number.to_string(), "partition": number % 4});
            orders.produce_batch(Value::from_iter((batch * 1000..(batch + 1) * 1000).map(message))).expect(202);
        }
        node.nodes[0].signal(signal);
        node.nodes[0].wait_for_end();
        node.serve(&[0]);
        let first = orders.take("partition=3");
        assert_eq!(first["payload"], 3);
        orders.settle(&first, "").expect(204);
        assert_eq!(sorted_payloads(&orders.drain("partition=3")), Vec::from_iter((7..6000).step_by(4)));
        assert_eq!(orders.drain("").len(), 4500);
        assert_eq!(orders.drain("group=ordered&partition=2").len(), 1500);
        assert_eq!(orders.drain("group=ordered").len(), 4500);
    }
}

/// What the clients of a node were told before it crashed.
#[derive(Default)]
struct Confirmed {
    produced: BTreeSet<u64>,
    acked: BTreeSet<u64>,
    /// Messages whose ack got no response.
    possibly_acked: BTreeSet<u64>,
}

fn produce_until_crash(api: &Api, first: u64, confirmed: &Mutex<Confirmed>) {
    for number in first.. {
        let Ok(response) = api.try_send("POST", "/v1/topics/orders/produce", number.to_string().as_bytes()) else {
            return;
        };
        response.expect(202);
        confirmed.lock().expect("no panic").produced.insert(number);
    }
}

fn consume_until_crash(api: &Api, confirmed: &Mutex<Confirmed>) {
    while let Ok(response) = api.try_send("GET", "/v1/topics/orders/consume?wait=1s&lease_ms=1000", &[]) {
        if response.status == 204 {
            continue;
        }
        let message = response.expect(200).json();
        let number = message["payload"].as_u64().expect("a number");
        let ack = api.try_send("POST", &format!("/v1/topics/orders/ack?receipt_handle={}", handle(&message)), &[]);
        let mut confirmed = confirmed.lock().expect("no panic");
        match ack.map(|response| response.expect_any(&[204, 410]).status) {
            Ok(204) => assert!(confirmed.acked.insert(number), "{number} was acked twice"),
            Ok(_) => {}
            Err(_) => drop(confirmed.possibly_acked.insert(number)),
        }
    }
}

#[test]
#[ignore = "slow"]
fn p1_p6_a_crash_under_load_loses_no_202_and_forgets_no_ack() {
    let (mut node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let confirmed = Mutex::new(Confirmed::default());
    for round in 0..3 {
        let has_enough_acks = || confirmed.lock().is_ok_and(|state| state.acked.len() as u64 > (round + 1) * 200);
        std::thread::scope(|scope| {
            let (api, confirmed) = (&api, &confirmed);
            for client in 0..4 {
                scope.spawn(move || produce_until_crash(api, (round * 4 + client) * 1_000_000, confirmed));
                scope.spawn(move || consume_until_crash(api, confirmed));
            }
            // Kill the node even if the load stalls, because only that ends the clients.
            let started = Instant::now();
            while !has_enough_acks() && started.elapsed() < LONG {
                std::thread::sleep(Duration::from_millis(10));
            }
            node.nodes[0].kill();
        });
        assert!(has_enough_acks(), "the load stalled");
        node.serve(&[0]);
    }
    let mut remaining = Vec::new();
    wait_for(LONG, || {
        remaining.extend(orders.drain(""));
        (orders.get("/groups/default").json()["depth"] == 0).then_some(())
    });
    let remaining = BTreeSet::from_iter(sorted_payloads(&remaining));
    let Confirmed { produced, acked, possibly_acked } = confirmed.into_inner().expect("no panic");
    assert_eq!(&remaining & &acked, BTreeSet::new(), "acked messages returned");
    assert_eq!(&(&(&produced - &acked) - &possibly_acked) - &remaining, BTreeSet::new(), "messages were lost");
}

#[test]
#[ignore = "slow"]
fn p5_p6_a_lease_survives_the_death_of_the_leader_and_its_ack_is_final() {
    let mut cluster = Cluster::serving(3, &[]);
    let [leader, first, second] = cluster.leader_and_followers();
    let orders = cluster.apis[leader].create("orders", json!({"visibility_timeout_ms": 4000}));
    orders.fill(2);
    let (acked, abandoned) = (orders.take(""), orders.take(""));
    cluster.nodes[leader].kill();
    let [first, second] = [first, second].map(|node| cluster.apis[node].topic("orders"));
    let details = second.get("").expect(200).json();
    assert_eq!(details["partition_stats"].as_array().map(Vec::len), Some(4), "{details}");
    first.settle(&acked, "").expect(204);
    assert_eq!(second.settle(&acked, "").expect(410).json()["acked"], true);
    cluster.serve(&[leader]);
    // The other lease started later, so by the time that it expires the acked message would have returned too.
    assert_fields(&orders.take("wait=10s"), json!({"payload": abandoned["payload"], "cause": "lease_expired"}));
    first.consume("").expect(204);
}

/// Asserts that a write failed with a status that matches its outcome. Returns whether it was refused.
#[track_caller]
fn is_refused(response: Response) -> bool {
    let response = response.expect_any(&[500, 503]);
    assert_eq!(response.json()["outcome"], if response.status == 503 { "refused" } else { "unknown" }, "{response}");
    assert!(response.status == 500 || response.header("retry-after") == Some("1"), "no Retry-After: {response}");
    response.status == 503
}

#[test]
#[ignore = "slow"]
fn p2_p12_without_a_majority_writes_fail_and_a_503_changed_nothing() {
    let mut cluster = Cluster::secured(3, &["--publish-timeout-ms", "1000"]);
    let [leader, first, second] = cluster.leader_and_followers();
    let api = cluster.apis[leader].clone();
    let orders = api.create("orders", json!({}));
    let anna = api.create_user("anna", json!([]));
    anna.get("/v1/topics").expect(200);
    orders.fill(1);
    let message = orders.take("lease_ms=600000");
    cluster.nodes[first].kill();
    cluster.nodes[second].kill();
    // The leader may append these before it notices that it is alone.
    let mut refused = in_parallel(4, |number| is_refused(orders.produce("", number.to_string())));
    wait_for(LONG, || (api.get("/readyz").status == 503).then_some(()));
    refused.extend(in_parallel(5, |request| {
        let response = match request {
            0 => orders.produce("", "4").expect_refused(503, "nothing was stored"),
            1 => orders.produce_batch(json!([{"payload": 5}])),
            2 => orders.settle(&message, ""),
            3 => orders.consume(""),
            _ => api.post("/v1/topics", json!({"name": "new"})),
        };
        is_refused(response.expect(503))
    }));
    // The node cannot know whether a user of the catalog still exists.
    wait_for(LONG, || (anna.get("/v1/topics").status == 503).then_some(()));
    cluster.serve(&[first, second]);
    for number in sorted_payloads(&orders.drain("")) {
        assert!(!refused[number as usize], "message {number} got a 503 but was stored");
    }
    api.get("/v1/topics/new").expect(404);
    orders.settle(&message, "").expect(204);
}
