//! Delay links across a failover and a restart.

use std::time::{Duration, Instant};

use serde_json::json;

use super::super::client::{Topic, assert_fields, sorted_payloads};
use super::super::{LONG, assert_elapsed_at_least};
use super::link_counters;
use crate::support::{Cluster, wait_for};

const DELAY_MS: u64 = 1500;
const COUNT: u64 = 20;

/// The moments between which the messages were committed.
struct Produced {
    before: Instant,
    after: Instant,
}

fn produce(orders: &Topic) -> Produced {
    orders.api.create("later", json!({"parent": "orders", "fanout_delay_ms": DELAY_MS}));
    let before = Instant::now();
    orders.fill(COUNT);
    Produced { before, after: Instant::now() }
}

/// Counts the copies, and asserts that none is early.
#[track_caller]
fn count_copies(later: &Topic, produced: &Produced) -> u64 {
    let stored = later.stored();
    if stored > 0 {
        assert_elapsed_at_least(produced.before, DELAY_MS);
    }
    stored
}

/// Asserts that no copy is early, and that all arrive within a second of their due time or of `serving`, whichever is later.
#[track_caller]
fn assert_on_time(later: &Topic, produced: &Produced, serving: Instant) {
    let deadline = serving.max(produced.after + Duration::from_millis(DELAY_MS)) + Duration::from_secs(1);
    wait_for(LONG, || {
        // A slow response is no evidence of a late copy, so the time is taken before the request.
        let (asked_at, stored) = (Instant::now(), count_copies(later, produced));
        assert!(stored >= COUNT || asked_at < deadline, "{stored} copies, {:?} too late", asked_at - deadline);
        (stored >= COUNT).then_some(())
    });
    let mut payloads = sorted_payloads(&later.drain(""));
    payloads.retain(|number| *number < COUNT);
    assert_eq!(payloads, Vec::from_iter(0..COUNT));
}

#[test]
#[ignore = "slow"]
fn delayed_copies_are_on_time_when_the_leader_is_killed_while_they_wait() {
    let mut cluster = Cluster::serving(3, &[]);
    let [leader, follower, _] = cluster.leader_and_followers();
    let api = cluster.apis[follower].clone();
    let (orders, later) = (api.create("orders", json!({})), api.topic("later"));
    let produced = produce(&orders);
    let is_time_to_kill = || count_copies(&later, &produced) > 0 || produced.before.elapsed() >= Duration::from_secs(1);
    wait_for(LONG, || is_time_to_kill().then_some(()));
    cluster.nodes[leader].kill();
    wait_for(LONG, || (orders.produce("", "1000").status == 202).then_some(()));
    assert_on_time(&later, &produced, Instant::now());
}

#[test]
#[ignore = "slow"]
fn delayed_copies_are_on_time_across_a_restart_of_every_node() {
    for count in [1, 3] {
        let mut cluster = Cluster::serving(count, &[]);
        let api = cluster.apis[0].clone();
        let produced = produce(&api.create("orders", json!({})));
        cluster.nodes.iter_mut().for_each(|broker| broker.kill());
        cluster.serve(&Vec::from_iter(0..count));
        assert_on_time(&api.topic("later"), &produced, Instant::now());
        assert_fields(&link_counters(&api)[0], json!({"enqueued": COUNT, "copied": COUNT, "lag": 0}));
    }
}
