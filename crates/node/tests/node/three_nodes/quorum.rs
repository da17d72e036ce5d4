//! Quorum loss: which requests are rejected, which are still served, and that restoring a majority is enough to recover.

use mortarmq_node::{DiskState, PeerState, Query, QueryResponse, Reply, Request, Response, Subscribe};
use mortarmq_shard::StartPolicy;
use mortarmq_types::{ConnectionId, MemberId, TopicIncarnation};

use super::rig::clients::Client;
use super::rig::machine::NodeOptions;
use super::rig::net::Shape;
use super::rig::producer::Producer;
use super::rig::setup::OPTIONS;
use super::rig::world::World;

fn quorum_states(world: &World) -> Vec<u8> {
    (0..world.machines.len()).map(|node| world.node(node).expect("it runs").quorum_state()).collect()
}

#[test]
fn p12_writes_and_leases_need_majority() {
    let mut world = World::new(3, OPTIONS);
    let topic = world.declare("orders", 2);
    for id in 0..3 {
        world.add_producer(topic, id, 5000);
    }
    world.add_consumer(topic);
    world.run_for(1000);
    assert_eq!(quorum_states(&world), [0, 0, 0]);
    let leader = world.leader().expect("all is well");
    for node in 0..3 {
        world.net.cut(Shape::Alone(node));
    }
    // The leader has detected the loss of quorum but has not stepped down yet, and reports the loss.
    world.run_for(400);
    world.add_client(|me| Client::Producer(Producer::new(me, leader, topic, 9, 5000)));
    world.run_for(10);
    let node = world.node(leader).expect("it runs");
    assert!(node.is_leader() && node.quorum_state() == 2);
    world.run_for(1500);
    assert_eq!(quorum_states(&world), [2, 2, 2]);
    assert!((0..3).all(|node| !world.node(node).expect("it runs").is_leader()));
    let (confirmed, delivered) = (world.record.published_us.len(), world.record.deliveries());
    // A query is answered from local state and marked as stale.
    let number = world.ask(1, Query::Stats { topic: Some("orders".to_owned()) });
    let reply = &world.answers[&number];
    let Ok(QueryResponse::Stats(stats)) = &reply.result else { panic!("{:?}", reply.result) };
    assert!(reply.is_stale && stats.stale && stats.quorum_state == 2 && stats.topics[0].produced > 0);
    let group = &stats.topics[0].groups[0];
    assert_eq!(group.waiting_by.contains_key("unavailable"), group.depth > 0, "{group:?}");
    world.run_for(2000);
    assert_eq!(confirmed, world.record.published_us.len(), "P1");
    assert_eq!(delivered, world.record.deliveries(), "no new lease");
    world.net.heal();
    world.run_for(1500);
    assert_eq!(quorum_states(&world), [0, 0, 0]);
    assert!(world.record.published_us.len() > confirmed && world.record.deliveries() > delivered);
    let leader = world.leader().expect("all is well");
    let number = world.ask(leader, Query::Stats { topic: None });
    world.run_for(10);
    assert!(!world.answers[&number].is_stale);
    world.end();
    for code in ["IN_SYNC_REPLICAS_NOT_ENOUGH", "READ_ONLY_DEGRADED"] {
        assert!(world.record.reached.contains_key(code), "{:?}", world.record.reached);
    }
}

#[test]
fn rule_6_proposal_without_majority_is_unknown() {
    let mut world = World::new(4, NodeOptions { publish_timeout_ms: 300, ..OPTIONS });
    let topic = world.declare("orders", 2);
    for id in 0..3 {
        world.add_producer(topic, id, 5000);
    }
    world.add_consumer(topic);
    world.run_for(1000);
    let leader = world.leader().expect("all is well");
    world.net.cut(Shape::Alone(leader));
    world.run_for(450);
    assert!(world.node(leader).expect("it runs").is_leader(), "it does not know yet");
    for what in ["QUORUM_LOST", "publish unknown"] {
        assert!(world.record.reached.contains_key(what), "{:?}", world.record.reached);
    }
    world.end();
}

#[test]
fn stale_follower_is_reported_and_outside_quorum() {
    let mut world = World::new(5, NodeOptions { peer_lag_bytes: 20_000, ..OPTIONS });
    let topic = world.declare("orders", 2);
    world.add_producer(topic, 1, 1000);
    world.add_consumer(topic);
    world.run_for(500);
    let leader = world.leader().expect("all is well");
    let behind = (leader + 1) % 3;
    world.net.cut(Shape::Alone(behind));
    world.run_for(3000);
    let state = |world: &World| {
        let peers = world.node(leader).expect("it runs").peers();
        peers.iter().find(|peer| usize::from(peer.node_id.get()) == behind).expect("a peer").state
    };
    assert_eq!(state(&world), PeerState::Silent);
    let stood = world.node(behind).expect("it runs").position();
    // The follower cannot write the snapshot that it fetches.
    world.machines[behind].holds_segments = true;
    world.net.heal();
    world.run_for(3000);
    assert_eq!(world.leader(), Some(leader), "it is heard by all, and the others go on");
    assert_eq!(state(&world), PeerState::CatchUpRequired);
    let node = world.node(leader).expect("it runs");
    assert_eq!(node.quorum_state(), 1, "soft");
    assert!(node.position() > stood);
    assert_eq!(world.node(behind).expect("it runs").position(), stood, "it applies nothing, and does not end");
    let confirmed = world.record.published_us.len();
    world.run_for(500);
    assert!(world.record.published_us.len() > confirmed);
    // Without the third node, no follower can acknowledge. The leader is still reachable, but rejects writes.
    let third = 3 - leader - behind;
    world.net.cut(Shape::Alone(third));
    world.run_for(400);
    assert_eq!(world.node(leader).expect("it runs").quorum_state(), 2, "read-only");
    // Until the third node notices the cut, it forwards publishes and cannot know their outcome.
    world.run_for(2500);
    let unknown = world.record.reached.get("publish unknown").copied();
    world.add_client(|me| Client::Producer(Producer::new(me, leader, topic, 9, 5000)));
    world.run_for(6000);
    assert!(world.node(leader).expect("it runs").is_leader(), "the one behind is heard");
    assert_eq!(world.record.reached.get("publish unknown").copied(), unknown, "P2: all is refused");
    assert!(world.record.reached.contains_key("IN_SYNC_REPLICAS_NOT_ENOUGH"), "{:?}", world.record.reached);
}

#[test]
fn p2_leader_without_acks_rejects_writes() {
    // Goal: once the leader knows, it rejects requests immediately instead of answering `unknown` 5 s later. Method: stall the
    // segment writers of both followers, so that they drop appends but answer heartbeats.
    let mut world = World::new(11, NodeOptions { unwritten_bytes_max: 20_000, ..OPTIONS });
    let topic = world.declare("orders", 2);
    world.add_producer(topic, 1, 1000);
    world.run_for(300);
    let leader = world.leader().expect("all is well");
    for node in (0..3).filter(|node| *node != leader) {
        world.machines[node].holds_segments = true;
    }
    world.run_for(4000);
    assert!(world.node(leader).expect("it runs").is_leader(), "it is heard");
    let unknown = world.record.reached.get("publish unknown").copied();
    world.add_client(|me| Client::Producer(Producer::new(me, leader, topic, 9, 5000)));
    world.run_for(1000);
    assert_eq!(world.record.reached.get("publish unknown").copied(), unknown, "P2");
    assert!(world.record.reached.contains_key("IN_SYNC_REPLICAS_NOT_ENOUGH"), "{:?}", world.record.reached);
    world.add_consumer(topic);
    world.end();
}

pub(crate) fn set_disk_low(world: &mut World, node: usize, is_low: bool) {
    let (now, free_bytes) = (world.now(node), if is_low { 1 << 20 } else { 1 << 40 });
    world.node_mut(node).expect("it runs").handle_disk(now, DiskState { is_low, free_bytes, missing_bytes: 0 });
    world.dispatch(node);
}

#[test]
fn rule_8_low_disk_majority_rejects_only_publishes() {
    let mut world = World::new(16, OPTIONS);
    let topic = world.declare("orders", 1);
    world.declare("audit", 1);
    let leader = world.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    world.add_client(|me| Client::Producer(Producer::new(me, leader, topic, 1, 2000)));
    world.add_consumer(topic);
    world.run_for(500);
    // One of three nodes is full, so a majority still has free space.
    set_disk_low(&mut world, others[0], true);
    world.run_for(500);
    assert!(!world.record.reached.contains_key("publish refused"), "{:?}", world.record.reached);
    set_disk_low(&mut world, others[1], true);
    world.run_for(300);
    let confirmed = world.record.published_us.len();
    let connection = world.connect(usize::MAX, leader).expect("it runs");
    world.send(connection, Request::Delete { name: "audit".to_owned() });
    world.run_for(1000);
    assert_eq!(world.record.published_us.len(), confirmed);
    assert!(world.record.reached.contains_key("STORAGE_HIGH_WATERMARK"), "{:?}", world.record.reached);
    assert!(matches!(world.heard[..], [(_, Reply { result: Ok(Response::Deleted { existed: true }), .. })]));
    assert_eq!(world.leader(), Some(leader), "nobody could do better");
    // The leader learns that space is free again, even though nothing is being written.
    others.iter().for_each(|node| set_disk_low(&mut world, *node, false));
    world.run_for(500);
    assert!(world.record.published_us.len() > confirmed);
    world.end();
}

#[test]
fn rule_8_low_disk_leader_transfers() {
    let mut world = World::new(17, OPTIONS);
    let topic = world.declare("orders", 1);
    for id in 1..=3 {
        world.add_producer(topic, id, 2000);
    }
    world.add_consumer(topic);
    world.run_for(500);
    let leader = world.wait_for_leader();
    let (full, free) = ((leader + 1) % 3, (leader + 2) % 3);
    set_disk_low(&mut world, leader, true);
    world.run_for(500);
    assert_ne!(world.leader(), Some(leader));
    let transferee = world.wait_for_leader();
    // With a second node full, no majority has free space, so a leadership transfer would not help.
    let confirmed = world.record.published_us.len();
    world.run_for(200);
    assert!(world.record.published_us.len() > confirmed, "P12");
    set_disk_low(&mut world, full, true);
    set_disk_low(&mut world, free, true);
    world.run_for(500);
    assert_eq!(world.leader(), Some(transferee));
    (0..3).for_each(|node| set_disk_low(&mut world, node, false));
    world.end();
}

#[test]
fn rule_8_low_disk_leader_retries_lost_transfer() {
    let mut world = World::new(18, OPTIONS);
    let leader = world.wait_for_leader();
    world.run_for(500);
    // Too short for an election, but long enough for the leader to attempt a transfer.
    world.net.cut(Shape::Mute(leader));
    set_disk_low(&mut world, leader, true);
    world.run_for(100);
    world.net.heal();
    world.run_for(700);
    assert_eq!(world.leader(), Some(leader), "the offer was to be lost");
    assert!(world.run_until(1200, |world| world.leader().is_some_and(|transferee| transferee != leader)), "P12");
}

#[test]
fn rule_9_follower_backlog_is_bounded() {
    let bound = 30_000;
    let mut world = World::new(10, NodeOptions { unwritten_bytes_max: bound, ..OPTIONS });
    let topic = world.declare("orders", 2);
    for id in 1..=2 {
        world.add_producer(topic, id, 1000);
    }
    world.run_for(300);
    let leader = world.leader().expect("all is well");
    let slow = (leader + 1) % 3;
    world.machines[slow].holds_segments = true;
    world.run_for(2000);
    let confirmed = world.record.published_us.len();
    world.run_for(500);
    assert!(world.record.published_us.len() > confirmed, "P12: the others go on");
    let gauges = world.node(slow).expect("it runs").gauges();
    assert!(gauges.unwritten_bytes > bound, "it met its bound");
    assert!(gauges.unwritten_bytes < 3 * bound, "{} bytes", gauges.unwritten_bytes);
    world.add_consumer(topic);
    world.end();
}

/// A leader with a member that the test drives, and that member's connection.
fn with_member(seed: u64) -> (World, TopicIncarnation, usize, ConnectionId) {
    let mut world = World::new(seed, OPTIONS);
    let topic = world.declare("orders", 1);
    let leader = world.wait_for_leader();
    let connection = world.connect(usize::MAX, leader).expect("it runs");
    let join = Request::Subscribe(Subscribe {
        is_exclusive: false,
        topic,
        group: "workers".to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: 0,
        credit_bytes: 0,
        options: String::new(),
        subscription: 1,
        member: MemberId::new(1),
        secret: 1,
    });
    world.send(connection, join);
    world.run_for(100);
    (world, topic, leader, connection)
}

#[test]
fn p12_stalled_leader_sends_no_empty_response() {
    // Goal: an empty pull needs a read index, because a new leader may have accepted messages. Method: cut off and pause the
    // leader until another is elected, then pull from it before it notices.
    let (mut world, topic, leader, connection) = with_member(15);
    let pull = || Request::Pull { subscription: 1, max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 };
    world.send(connection, pull());
    world.run_for(100);
    assert_eq!(world.pulls_ended, [Ok(0)]);
    world.net.cut(Shape::Alone(leader));
    world.machines[leader].paused_until_us = world.now_us + 2_000_000;
    world.add_client(|me| Client::Producer(Producer::new(me, (leader + 1) % 3, topic, 9, 5000)));
    world.send(connection, pull());
    world.run_for(1900);
    assert!(!world.record.published_us.is_empty() && world.pulls_ended.len() == 1);
    assert!(world.run_until(2000, |world| world.pulls_ended.len() == 2));
    assert!(world.pulls_ended[1].is_err(), "{:?}", world.pulls_ended);
}

#[test]
fn p7_stalled_leader_confirms_no_heartbeat() {
    // Goal: a successful heartbeat promises a full session timeout, but a newly elected leader has not heard from the member.
    // Method: the same as for a pull.
    let (mut world, _, leader, connection) = with_member(16);
    let heartbeat = || Request::Heartbeat { subscription: 1, leave: false };
    world.heard.clear();
    world.send(connection, heartbeat());
    assert!(world.run_until(100, |world| world.heard.len() == 1));
    assert!(matches!(world.heard[0].1.result, Ok(Response::Heartbeat)), "{:?}", world.heard);
    world.net.cut(Shape::Alone(leader));
    world.machines[leader].paused_until_us = world.now_us + 2_000_000;
    world.send(connection, heartbeat());
    world.run_for(1900);
    assert!(world.leader().is_some_and(|other| other != leader) && world.heard.len() == 1);
    assert!(world.run_until(2000, |world| world.heard.len() == 2));
    assert!(world.heard[1].1.result.is_err(), "{:?}", world.heard);
}
