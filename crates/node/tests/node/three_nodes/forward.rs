//! Forwarding of client requests from a follower to the leader.

use mortarmq_node::{AdminOperation, Call, CatalogChange, ErrorCode, Outcome, Reply, Request, Response};
use mortarmq_types::{ConnectionId, TopicIncarnation};
use mortarmq_util::testing::Sample;

use super::rig::clients::Client;
use super::rig::net::Shape;
use super::rig::setup::OPTIONS;
use super::rig::world::World;
use crate::support::run_of;

/// Adds a producer that never switches nodes.
fn add_pinned_producer(world: &mut World, topic: TopicIncarnation, id: u64, node: usize, every_us: u64) {
    let producer = world.add_producer(topic, id, every_us);
    let Client::Producer(found) = &mut world.clients[producer] else { unreachable!("just added") };
    (found.line.node, found.line.stays) = (node, true);
}

/// Opens a test-owned connection to a follower.
fn connect_to_follower(world: &mut World) -> (usize, ConnectionId) {
    let node = (world.wait_for_leader() + 1) % 3;
    assert!(world.run_until(1000, |world| world.node(node).is_some_and(|node| node.leader().is_some())));
    (node, world.connect(usize::MAX, node).expect("it runs"))
}

fn responses(world: &mut World, count: usize) -> Vec<Reply> {
    assert!(world.run_until(10_000, |world| world.heard.len() >= count), "{:?}", world.heard);
    world.heard.drain(..).map(|(_, reply)| reply).collect()
}

fn publish(topic: TopicIncarnation, producer: u64, number: u64) -> Request {
    Request::Publish(run_of(topic, producer, number, b"7", b""))
}

#[test]
fn p12_any_node_serves_clients() {
    let mut world = World::new(50, OPTIONS);
    let topic = world.declare("orders", 2);
    for (id, node) in (1..=6).zip([0, 1, 2, 0, 1, 2]) {
        add_pinned_producer(&mut world, topic, id, node, 2000);
    }
    world.add_consumer(topic);
    world.run_for(3000);
    assert!(world.record.published_us.len() > 2000, "{} publishes", world.record.published_us.len());
    assert!(world.forwarded > 1000, "{} messages", world.forwarded);
    assert!(!world.record.reached.contains_key("publish refused"), "{:?}", world.record.reached);
    world.end();
}

#[test]
fn p3_forwarding_is_exactly_once_under_faults() {
    // Goal: cover both numbered and unnumbered publishes. Method: the network drops one message in twenty and duplicates one in
    // five, with occasional leadership transfers. The record compares deliveries with responses, and only unnumbered producers
    // may get an unknown outcome.
    for seed in Sample::one_in(3).of(51..54) {
        let mut world = World::new(seed, OPTIONS);
        let topic = world.declare("orders", 2);
        for (id, node) in [(0, 0), (1, 0), (0, 1), (2, 1), (0, 2), (3, 2)] {
            add_pinned_producer(&mut world, topic, id, node, 3000);
        }
        world.add_consumer(topic);
        (world.net.lost_one_in, world.net.doubled_one_in, world.net.late_one_in) = (20, 5, 50);
        for _ in 0..4 {
            world.run_for(700);
            let leader = world.wait_for_leader();
            let now = world.now(leader);
            let _ = world.node_mut(leader).expect("it leads").handle_transfer(now, None);
            world.dispatch(leader);
        }
        world.end();
        assert!(world.record.published_us.len() > 200, "{} publishes", world.record.published_us.len());
    }
}

#[test]
fn owners_wait_for_version_3() {
    let mut world = World::with_apply_version(55, OPTIONS, 2);
    let (follower, connection) = connect_to_follower(&mut world);

    let declare =
        Request::DeclareOwned { name: "t".into(), partitions: 1, options: String::new(), owner: "ada".into() };
    world.send(connection, declare);
    world.send(connection, Request::DeleteOwned { name: "t".into(), owner: "ada".into() });
    let replies = responses(&mut world, 2);
    let Ok(Response::Declared { topic, .. }) = replies[0].result else { panic!("{replies:?}") };
    assert_eq!(replies[1].result.as_ref().expect_err("it is too early").code, ErrorCode::Forbidden);

    for change in [
        CatalogChange::SetOwner { topic, owner: "ada".into() },
        CatalogChange::Schedule {
            topic,
            name: "s".into(),
            change: mortarmq_node::ScheduleChange::Delete(Default::default()),
        },
        CatalogChange::CreateGroup { topic, group: "g".into(), options: mortarmq_node::Settings::new() },
    ] {
        let id = world.call(follower, Call::Admin(AdminOperation::Catalog(change)));
        assert!(world.run_until(6000, |world| world.replies.contains_key(&id)));
        let failure = world.replies[&id].result.as_ref().expect_err("it is too early");
        assert_eq!((failure.code, world.call_frames), (ErrorCode::UpgradeRequired, 0));
    }
}

#[test]
fn forwarded_responses_keep_order() {
    let mut world = World::new(55, OPTIONS);
    let (_, connection) = connect_to_follower(&mut world);
    let name = || "orders".to_owned();
    let declare = |partitions| Request::Declare { name: name(), partitions, options: String::new() };
    for request in [declare(3), declare(3), Request::Ping, Request::Metadata { names: Vec::new() }, declare(2)] {
        world.send(connection, request);
    }
    let replies = responses(&mut world, 5);
    let Ok(Response::Declared { topic, partitions: 3, existed: false, .. }) = replies[0].result else {
        panic!("{replies:?}")
    };
    assert!(matches!(replies[1].result, Ok(Response::Declared { existed: true, .. })), "{replies:?}");
    assert!(matches!(replies[2].result, Ok(Response::Pong)), "{replies:?}");
    let leader = world.wait_for_leader();
    let Ok(Response::Metadata(view)) = &replies[3].result else { panic!("{replies:?}") };
    assert_eq!((usize::from(view.leader.get()), view.topics[0].topic), (leader, topic));
    let refused = replies[4].result.as_ref().expect_err("it has three");
    assert_eq!((refused.code, refused.outcome), (ErrorCode::TopicExistsMismatch, Outcome::Refused));
    assert!(replies.is_sorted_by_key(|reply| reply.position), "P10: {replies:?}");
    for request in [publish(topic, 7, 1), publish(topic, 7, 3), Request::Delete { name: name() }] {
        world.send(connection, request);
    }
    let replies = responses(&mut world, 3);
    assert!(matches!(replies[0].result, Ok(Response::Published(_))), "{replies:?}");
    assert_eq!(replies[1].result.as_ref().expect_err("2 is missing").code, ErrorCode::SeqGap);
    assert!(matches!(replies[2].result, Ok(Response::Deleted { existed: true })), "{replies:?}");
}

#[test]
fn rule_6_leader_loss_makes_outcome_unknown() {
    let mut world = World::new(56, OPTIONS);
    let topic = world.declare("orders", 1);
    let (_, connection) = connect_to_follower(&mut world);
    let leader = world.wait_for_leader();
    // The leader receives forwarded requests, but its own messages are dropped.
    world.net.cut(Shape::Mute(leader));
    for request in [publish(topic, 7, 1), publish(topic, 0, 0), publish(topic, 7, 2)] {
        world.send(connection, request);
    }
    world.run_for(100);
    assert!(world.heard.is_empty());
    world.kill(leader);
    // Numbered or not, a new leader may reject a publish that this one stored, so it must not be reported as not stored (P2).
    for reply in responses(&mut world, 3) {
        let failure = reply.result.as_ref().expect_err("nobody knows");
        assert_eq!((failure.code, failure.outcome), (ErrorCode::QuorumLost, Outcome::Unknown));
    }
}

#[test]
fn p2_leaderless_requests_time_out_or_are_rejected() {
    let mut world = World::new(57, OPTIONS);
    let topic = world.declare("orders", 1);
    let (node, connection) = connect_to_follower(&mut world);
    world.net.cut(Shape::Alone(node));
    world.send(connection, publish(topic, 7, 1));
    world.run_for(3000);
    assert_eq!(world.node(node).expect("it runs").leader(), None);
    world.send(connection, publish(topic, 7, 2));
    let replies = responses(&mut world, 2);
    let outcomes: Vec<_> =
        replies.iter().map(|reply| reply.result.as_ref().expect_err("nobody leads").outcome).collect();
    assert_eq!(outcomes, [Outcome::Unknown, Outcome::Refused]);
}

#[test]
fn p12_a_follower_that_has_lost_its_leader_does_not_hold_requests_for_the_whole_timeout() {
    let mut world = World::new(58, OPTIONS);
    let topic = world.declare("orders", 1);
    let (node, connection) = connect_to_follower(&mut world);
    world.net.cut(Shape::Alone(node));
    world.send(connection, publish(topic, 7, 1));
    world.send(connection, Request::Metadata { names: Vec::new() });
    assert!(world.run_until(1500, |world| world.heard.len() == 2), "{:?}", world.heard);
    assert!(world.heard.iter().all(|(_, reply)| reply.result.as_ref().is_err_and(|it| it.outcome == Outcome::Unknown)));
}
