//! Quorum loss: which requests are rejected, which are still served, and that restoring a majority is enough to recover.

use mortarmq_node::{PeerState, Query, QueryResponse, Reply, Request, Response};
use mortarmq_sim::plan::{Settings, Shape};
use mortarmq_sim::script::{Load, Script};
use mortarmq_types::{ConnectionId, TopicIncarnation};
use std::assert_matches;

use crate::support::{
    add_clients, confirmed_in, followers, idle, isolate_all, loaded, peer_state, set_disk_low, subscribe,
};

fn quorum_states(sim: &Script) -> Vec<u8> {
    sim.nodes().map(|node| sim.node(node).quorum_state()).collect()
}

/// Adds a producer, and checks that for `ms` publishes are rejected and none has an unknown outcome (P2).
fn expect_rejections(sim: &mut Script, topic: TopicIncarnation, leader: usize, ms: u64) {
    let unknown = sim.reached("publish unknown");
    sim.add_load(topic, Load::at(leader, 5000));
    sim.run_for(ms);

    assert!(sim.node(leader).is_leader());
    assert_eq!(sim.reached("publish unknown"), unknown);
    assert!(sim.reached("IN_SYNC_REPLICAS_NOT_ENOUGH") > 0);
}

#[test]
fn p12_writes_and_leases_need_majority() {
    let (mut sim, topic, leader) = idle(Script::settings(3), 2);
    add_clients(&mut sim, topic, 5000);
    sim.run_for(1000);
    assert_eq!(quorum_states(&sim), [0; 3]);

    // The leader reports the loss of quorum before it steps down.
    isolate_all(&mut sim);
    sim.run_for(400);
    sim.add_load(topic, Load::at(leader, 5000));
    sim.run_for(10);
    assert!(sim.node(leader).is_leader() && sim.node(leader).quorum_state() == 2);
    sim.run_for(1500);
    assert_eq!(quorum_states(&sim), [2; 3]);
    assert!(sim.nodes().all(|node| !sim.node(node).is_leader()));

    // A query is answered from local state and marked as stale.
    let delivered = sim.deliveries();
    let id = sim.query(1, Query::Stats { topic: Some("orders".to_owned()) });
    let reply = sim.response(id, 4);
    let Ok(QueryResponse::Stats(stats)) = &reply.result else { panic!("{reply:?}") };
    assert!(reply.is_stale && stats.stale && stats.quorum_state == 2 && stats.topics[0].produced > 0);
    let group = &stats.topics[0].groups[0];
    assert_eq!(group.waiting_by.contains_key("unavailable"), group.depth > 0, "{group:?}");
    assert_eq!((confirmed_in(&mut sim, 2000), sim.deliveries()), (0, delivered));

    sim.heal();
    assert!(confirmed_in(&mut sim, 1500) > 0 && sim.deliveries() > delivered);
    assert_eq!(quorum_states(&sim), [0; 3]);
    let id = sim.query(sim.leader().unwrap(), Query::Stats { topic: None });
    assert!(!sim.response(id, 10).is_stale);

    sim.end();
    assert!(sim.reached("IN_SYNC_REPLICAS_NOT_ENOUGH") > 0 && sim.reached("READ_ONLY_DEGRADED") > 0);
}

#[test]
fn rule_6_proposal_without_majority_is_unknown() {
    let (mut sim, topic, leader) = idle(Settings { timeout_ms: 300, ..Script::settings(4) }, 2);
    add_clients(&mut sim, topic, 5000);
    sim.run_for(1000);

    sim.cut(Shape::Alone, leader);
    sim.run_for(450);
    assert!(sim.node(leader).is_leader(), "it has not stepped down yet");
    assert!(sim.reached("QUORUM_LOST") > 0 && sim.reached("publish unknown") > 0);
    sim.end();
}

#[test]
fn stale_follower_is_reported_and_outside_quorum() {
    let (mut sim, topic, leader) = idle(Settings { peer_lag_bytes: 20_000, ..Script::settings(5) }, 2);
    let [behind, third] = followers(leader);
    sim.add_producer(topic, 1000);
    sim.add_consumer(topic);
    sim.run_for(500);

    sim.cut(Shape::Alone, behind);
    sim.run_for(3000);
    assert_eq!(peer_state(&sim, leader, behind), PeerState::Silent);

    // The follower cannot write the snapshot that it fetches.
    let position = sim.node(behind).position();
    sim.stall_segments(behind);
    sim.heal();
    sim.run_for(3000);
    assert_eq!((sim.leader(), sim.node(leader).quorum_state()), (Some(leader), 1));
    assert_eq!(peer_state(&sim, leader, behind), PeerState::CatchUpRequired);
    assert!(sim.node(leader).position() > position);
    assert_eq!(sim.node(behind).position(), position);
    assert!(confirmed_in(&mut sim, 500) > 0);

    // Now no follower can acknowledge.
    sim.cut(Shape::Alone, third);
    sim.run_for(400);
    assert_eq!(sim.node(leader).quorum_state(), 2);

    // Until the third node notices the cut, it forwards publishes and cannot know their outcome.
    sim.run_for(2500);
    expect_rejections(&mut sim, topic, leader, 6000);
}

#[test]
fn p2_leader_without_acks_rejects_writes() {
    let (mut sim, topic, leader) = idle(Settings { unwritten_bytes: 20_000, ..Script::settings(11) }, 2);
    sim.add_producer(topic, 1000);
    sim.run_for(300);

    // The followers drop appends, but answer heartbeats.
    for node in followers(leader) {
        sim.stall_segments(node);
    }
    sim.run_for(4000);
    expect_rejections(&mut sim, topic, leader, 1000);

    sim.add_consumer(topic);
    sim.end();
}

#[test]
fn rule_8_low_disk_majority_rejects_only_publishes() {
    let (mut sim, topic, leader) = idle(Script::settings(16), 1);
    let [first, second] = followers(leader);
    let connection = sim.connect(leader);
    sim.send(connection, Request::Declare { name: "audit".to_owned(), partitions: 1, options: String::new() });
    sim.add_load(topic, Load::at(leader, 2000));
    sim.add_consumer(topic);
    sim.run_for(500);

    set_disk_low(&mut sim, first, true);
    sim.run_for(500);
    assert_eq!(sim.reached("publish refused"), 0, "a majority still has free space");

    set_disk_low(&mut sim, second, true);
    sim.run_for(300);
    sim.send(connection, Request::Delete { name: "audit".to_owned() });
    assert_eq!(confirmed_in(&mut sim, 1000), 0);
    assert!(sim.reached("STORAGE_HIGH_WATERMARK") > 0);
    let replies = &sim.inbox(connection).replies;
    assert_matches!(replies[..], [_, Reply { result: Ok(Response::Deleted { existed: true }), .. }], "{replies:?}");
    assert_eq!(sim.leader(), Some(leader), "a transfer would not help");

    // The leader learns that space is free again, even though nothing is being written.
    set_disk_low(&mut sim, first, false);
    set_disk_low(&mut sim, second, false);
    assert!(confirmed_in(&mut sim, 500) > 0);
    sim.end();
}

#[test]
fn rule_8_low_disk_leader_transfers() {
    let (mut sim, leader, _) = loaded(Script::settings(17), 500);
    set_disk_low(&mut sim, leader, true);
    sim.run_for(500);
    assert_ne!(sim.leader(), Some(leader));
    let transferee = sim.wait_for_leader();
    assert!(confirmed_in(&mut sim, 200) > 0);

    for node in followers(leader) {
        set_disk_low(&mut sim, node, true);
    }
    sim.run_for(500);
    assert_eq!(sim.leader(), Some(transferee), "another transfer would not help");

    for node in sim.nodes() {
        set_disk_low(&mut sim, node, false);
    }
    sim.end();
}

#[test]
fn rule_8_low_disk_leader_retries_lost_transfer() {
    let (mut sim, _, leader) = idle(Script::settings(18), 1);
    sim.run_for(500);

    // Too short for an election, but long enough for the leader to attempt a transfer.
    sim.cut(Shape::Mute, leader);
    set_disk_low(&mut sim, leader, true);
    sim.run_for(100);
    sim.heal();
    sim.run_for(700);
    assert_eq!(sim.leader(), Some(leader), "the first attempt is lost");

    sim.expect_within(1200, |sim| sim.leader().is_some_and(|next| next != leader));
}

#[test]
fn rule_9_follower_backlog_is_bounded() {
    let bound = 30_000;
    let (mut sim, topic, leader) = idle(Settings { unwritten_bytes: bound, ..Script::settings(10) }, 2);
    sim.add_producer(topic, 1000);
    sim.add_producer(topic, 1000);
    sim.run_for(300);

    let [slow, _] = followers(leader);
    sim.stall_segments(slow);
    sim.run_for(2000);
    assert!(confirmed_in(&mut sim, 500) > 0);

    let unwritten = sim.node(slow).gauges().unwritten_bytes;
    assert!(bound < unwritten && unwritten < 3 * bound, "{unwritten}");
    sim.add_consumer(topic);
    sim.end();
}

/// A member sends a request to the leader, and then again while that node is cut off and paused. Returns shortly before the
/// pause ends, when another leader has confirmed publishes.
fn ask_stalled_leader(seed: u64, request: fn() -> Request) -> (Script, ConnectionId) {
    let (mut sim, topic, leader) = idle(Script::settings(seed), 1);
    let connection = sim.connect(leader);
    sim.send(connection, subscribe(topic, 1, 0));
    sim.replies(connection, 1);
    sim.send(connection, request());
    sim.run_for(100);

    sim.cut(Shape::Alone, leader);
    sim.pause(leader, 2000);
    sim.add_load(topic, Load::at((leader + 1) % 3, 5000));
    sim.send(connection, request());
    assert!(confirmed_in(&mut sim, 1900) > 0 && sim.leader().is_some_and(|next| next != leader));
    (sim, connection)
}

/// An empty pull needs a read index, because a new leader may have accepted messages.
#[test]
fn p12_stalled_leader_sends_no_empty_response() {
    let pull = || Request::Pull { subscription: 1, max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 };
    let (mut sim, connection) = ask_stalled_leader(15, pull);
    assert_eq!(sim.inbox(connection).pulls, [Ok(0)]);

    // The pipeline keeps the pull until its node has had no leader for 3 s.
    sim.expect_within(2000 + 3000, |sim| sim.inbox(connection).pulls.len() == 2);
    assert!(sim.inbox(connection).pulls[1].is_err());
}

/// A successful heartbeat promises a full session timeout, but the new leader has not heard from the member.
#[test]
fn p7_stalled_leader_confirms_no_heartbeat() {
    let (mut sim, connection) = ask_stalled_leader(16, || Request::Heartbeat { subscription: 1, leave: false });
    assert_matches!(sim.inbox(connection).replies[..], [Reply { result: Ok(Response::Heartbeat), .. }]);

    sim.expect_within(2000, |sim| sim.inbox(connection).replies.len() == 2);
    assert!(sim.inbox(connection).replies[1].result.is_err());
}
