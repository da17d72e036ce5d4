//! Leadership transfer: it causes no publish to be rejected, and the requester is told the outcome.

use mortarmq_node::{AdminOperation, Call, ErrorCode, Query, QueryResponse};
use mortarmq_types::NodeId;
use mortarmq_util::testing::Sample;

use super::rig::clients::Client;
use super::rig::net::Shape;
use super::rig::producer::Producer;
use super::rig::setup::OPTIONS;
use super::rig::world::World;
use crate::support::run_of;

/// A cluster and its leader, with a producer there that always has exactly one publish in flight. Only one, because this network
/// reorders messages, and a forwarded publish that is overtaken waits until it is resent.
fn loaded(seed: u64) -> (World, usize) {
    let mut world = World::new(seed, OPTIONS);
    let topic = world.declare("orders", 2);
    let leader = world.wait_for_leader();
    world.add_client(|me| Client::Producer(Producer::new(me, leader, topic, 1, 10)));
    world.add_consumer(topic);
    world.run_for(300);
    (world, leader)
}

fn node(id: usize) -> NodeId {
    NodeId::new(u16::try_from(id).expect("a small id"))
}

/// The leader according to a node's query response.
fn leader_by(world: &World, number: u64) -> Option<u16> {
    let Ok(QueryResponse::Leader(view)) = &world.answers[&number].result else { return None };
    view.leader_id
}

#[test]
fn p2_transfer_rejects_no_publish() {
    for seed in Sample::one_in(3).of(60..66) {
        let (mut world, leader) = loaded(seed);
        let confirmed = world.record.published_us.len();
        if seed % 2 == 0 {
            let now = world.now(leader);
            world.node_mut(leader).expect("it runs").handle_begin_shutdown(now);
            world.dispatch(leader);
        } else {
            let transferee = node((leader + 1) % 3);
            let number = world.act(leader, AdminOperation::Transfer { to: transferee });
            assert!(world.run_until(1000, |world| world.answers.contains_key(&number)), "seed {seed}");
            assert_eq!(leader_by(&world, number), Some(transferee.get()), "seed {seed}");
            assert!(world.node(usize::from(transferee.get())).expect("it runs").is_leader(), "seed {seed}");
        }
        world.run_for(1000);
        assert!(!world.node(leader).expect("it runs").is_leader(), "seed {seed}");
        assert!(world.record.published_us.len() > confirmed + 100, "seed {seed}: publishes go on");
        for what in ["publish refused", "publish unknown", "publish without an answer"] {
            let count = world.record.reached.get(what);
            assert_eq!(count, None, "seed {seed}: {what}");
        }
        world.end();
    }
}

#[test]
fn p2_transfer_interrupts_no_write_of_a_follower() {
    let mut world = World::new(67, OPTIONS);
    let [streamed, called] = ["orders", "calls"].map(|name| world.declare(name, 1));
    assert!(world.run_until(2000, |world| (0..3).all(|node| world.node(node).unwrap().supports_calls())));
    for home in 0..3 {
        world.add_client(|me| Client::Producer(Producer::new(me, home, streamed, 0, 1000)));
    }

    let mut calls = Vec::new();
    for _ in 0..4 {
        let leader = world.wait_for_leader();
        for ms in 0..60 {
            if ms == 10 {
                world.act(leader, AdminOperation::Transfer { to: node((leader + 1) % 3) });
            }
            calls.extend((0..3).map(|origin| world.call(origin, Call::Publish(run_of(called, 0, 0, b"7", b"")))));
            world.run_for(1);
        }
        world.run_for(300);
        assert_eq!(world.leader(), Some((leader + 1) % 3));
    }

    for call in calls {
        assert_eq!(world.replies[&call].result.as_ref().err(), None);
    }
    assert_eq!(world.record.reached.get("publish unknown"), None);
}

#[test]
fn p12_followers_resume_after_a_failed_transfer() {
    let mut world = World::new(68, OPTIONS);
    let topic = world.declare("orders", 1);
    assert!(world.run_until(2000, |world| (0..3).all(|node| world.node(node).unwrap().supports_calls())));
    let leader = world.wait_for_leader();
    world.net.cut(Shape::Alone((leader + 1) % 3));
    world.act(leader, AdminOperation::Transfer { to: node((leader + 1) % 3) });
    world.run_for(20);

    let call = world.call((leader + 2) % 3, Call::Publish(run_of(topic, 0, 0, b"7", b"")));

    assert!(world.run_until(2000, |world| world.replies.contains_key(&call)));
    assert_eq!(world.replies[&call].result.as_ref().err(), None);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn ineligible_transferee_is_rejected() {
    let (mut world, leader) = loaded(70);
    let (silent, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.net.cut(Shape::Alone(silent));
    world.run_for(1000);
    let asked =
        [node(silent), NodeId::new(7), node(leader)].map(|to| world.act(leader, AdminOperation::Transfer { to }));
    let elsewhere = world.act(other, AdminOperation::Transfer { to: node(other) });
    let known = world.ask(other, Query::Leader);
    world.run_for(100);
    let code = |number: u64| world.answers[&number].result.as_ref().err().map(|failure| failure.code);
    assert_eq!(code(asked[0]), Some(ErrorCode::MutationFenced), "it is silent");
    assert_eq!(code(asked[1]), Some(ErrorCode::MalformedPayload), "it is nobody");
    assert_eq!(leader_by(&world, asked[2]), Some(node(leader).get()), "it leads already");
    assert_eq!(code(elsewhere), Some(ErrorCode::ReadOnlyDegraded), "another one has to be asked");
    assert_eq!(leader_by(&world, known), Some(node(leader).get()), "any node knows");
    assert!(!world.answers[&known].is_stale);
    let confirmed = world.record.published_us.len();
    world.run_for(300);
    assert!(world.record.published_us.len() > confirmed, "nothing was given away");
    world.net.heal();
    world.end();
}

#[test]
fn silent_transferee_aborts_transfer() {
    let (mut world, leader) = loaded(80);
    let transferee = (leader + 1) % 3;
    world.net.cut(Shape::Alone(transferee));
    // The leader heard from the transferee a moment ago.
    let number = world.act(leader, AdminOperation::Transfer { to: node(transferee) });
    let begun_us = world.now_us;
    assert!(world.run_until(2000, |world| world.answers.contains_key(&number)));
    let failure = world.answers[&number].result.as_ref().expect_err("it cannot have taken it");
    assert!(failure.message.contains("did not become the leader in time"), "{failure:?}");
    assert!(world.now_us - begun_us < 1_000_000, "{} us", world.now_us - begun_us);
    let confirmed = world.record.published_us.len();
    world.run_for(300);
    assert!(world.node(leader).expect("it runs").is_leader());
    assert!(world.record.published_us.len() > confirmed, "what waited is served here");
    world.net.heal();
    world.end();
}

#[test]
fn p4_a_message_that_is_stored_during_a_failed_transfer_reaches_its_subscriber() {
    let mut world = World::new(81, OPTIONS);
    let [other, topic] = ["other", "orders"].map(|name| world.declare(name, 1));
    world.add_consumer(topic);
    assert!(world.run_until(2000, |world| (0..3).all(|node| world.node(node).expect("it runs").supports_calls())));
    world.run_for(300);
    let leader = world.wait_for_leader();
    let transferee = (leader + 1) % 3;
    world.net.cut(Shape::Alone(transferee));
    // The first publish occupies the journal, so the second is in the open batch when the transfer begins.
    world.record.sent(7, 0);
    for topic in [other, topic] {
        world.call(leader, Call::Publish(run_of(topic, 0, 0, b"7", b"")));
    }
    let number = world.act(leader, AdminOperation::Transfer { to: node(transferee) });
    assert!(world.run_until(2000, |world| world.answers.contains_key(&number)));
    assert!(world.answers[&number].result.is_err(), "the transferee is cut off");
    assert!(world.run_until(100, |world| world.record.deliveries() == 1), "the subscriber has credit");
}
