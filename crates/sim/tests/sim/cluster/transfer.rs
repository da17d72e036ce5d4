//! Leadership transfer: it causes no publish to be rejected, and the requester is told the outcome.

use mortarmq_node::{AdminOperation, Call, ErrorCode, Node, Query, QueryReply, QueryResponse};
use mortarmq_sim::plan::Shape;
use mortarmq_sim::script::{Load, Script};
use mortarmq_util::testing::Sample;

use crate::support::{confirmed_in, followers, idle, message, node_id, subscribe};

/// A cluster and its leader, with a producer there that always has a publish in flight.
fn busy(seed: u64) -> (Script, usize) {
    let (mut sim, topic, leader) = idle(Script::settings(seed), 2);
    sim.add_load(topic, Load::at(leader, 10));
    sim.add_consumer(topic);
    sim.run_for(300);
    (sim, leader)
}

fn request_transfer(sim: &mut Script, asked: usize, to: usize) -> u64 {
    sim.admin(asked, AdminOperation::Transfer { to: node_id(to) })
}

/// Requests a transfer to a node that was cut off a moment ago.
fn request_failing_transfer(sim: &mut Script, leader: usize) -> u64 {
    sim.cut(Shape::Alone, (leader + 1) % 3);
    request_transfer(sim, leader, (leader + 1) % 3)
}

fn leader_in(reply: &QueryReply) -> Option<usize> {
    let Ok(QueryResponse::Leader(view)) = &reply.result else { panic!("{reply:?}") };
    view.leader_id.map(usize::from)
}

#[test]
fn p2_transfer_rejects_no_publish() {
    for seed in Sample::one_in(3).of(60..66) {
        let (mut sim, leader) = busy(seed);
        if seed % 2 == 0 {
            sim.with_node(leader, Node::handle_begin_shutdown);
        } else {
            let [transferee, _] = followers(leader);
            let id = request_transfer(&mut sim, leader, transferee);
            assert_eq!(leader_in(&sim.response(id, 1000)), Some(transferee));
            assert!(sim.node(transferee).is_leader());
        }

        assert!(confirmed_in(&mut sim, 1000) > 100);
        assert!(!sim.node(leader).is_leader());
        assert_eq!(
            ["publish refused", "publish unknown", "publish unanswered"].map(|state| sim.reached(state)),
            [0; 3]
        );
        sim.end();
    }
}

#[test]
fn p2_transfer_interrupts_no_follower_write() {
    let (mut sim, streamed, _) = idle(Script::settings(67), 1);
    let called = sim.declare("calls", 1);
    for node in sim.nodes() {
        sim.add_load(streamed, Load { is_plain: true, ..Load::at(node, 1000) });
    }

    let mut calls = Vec::new();
    for _ in 0..4 {
        let leader = sim.wait_for_leader();
        for ms in 0..60 {
            if ms == 10 {
                request_transfer(&mut sim, leader, (leader + 1) % 3);
            }
            calls.extend([0, 1, 2].map(|node| sim.call(node, Call::Publish(message(called, 0, 0)))));
            sim.run_for(1);
        }
        sim.run_for(300);
        assert_eq!(sim.leader(), Some((leader + 1) % 3));
    }

    for id in calls {
        sim.reply(id, 0).result.unwrap();
    }
    assert_eq!(sim.reached("publish unknown"), 0);
}

#[test]
fn p12_followers_resume_after_failed_transfer() {
    let (mut sim, topic, leader) = idle(Script::settings(68), 1);
    request_failing_transfer(&mut sim, leader);
    sim.run_for(20);

    let id = sim.call((leader + 2) % 3, Call::Publish(message(topic, 0, 0)));
    sim.reply(id, 2000).result.unwrap();
    assert_eq!(sim.leader(), Some(leader));
}

#[test]
fn ineligible_transferee_is_rejected() {
    let (mut sim, leader) = busy(70);
    let [silent, other] = followers(leader);
    sim.cut(Shape::Alone, silent);
    sim.run_for(1000);

    for (asked, to, code) in [
        (leader, silent, ErrorCode::MutationFenced),
        (leader, 7, ErrorCode::MalformedPayload),
        (other, other, ErrorCode::ReadOnlyDegraded),
    ] {
        let id = request_transfer(&mut sim, asked, to);
        assert_eq!(sim.response(id, 100).result.unwrap_err().code, code);
    }

    let id = request_transfer(&mut sim, leader, leader);
    assert_eq!(leader_in(&sim.response(id, 100)), Some(leader));
    let id = sim.query(other, Query::Leader);
    let reply = sim.response(id, 100);
    assert_eq!((leader_in(&reply), reply.is_stale), (Some(leader), false));

    sim.run_for(100);
    assert!(confirmed_in(&mut sim, 300) > 0);
    sim.end();
}

#[test]
fn silent_transferee_aborts_transfer() {
    let (mut sim, leader) = busy(80);
    let id = request_failing_transfer(&mut sim, leader);
    let failure = sim.response(id, 999).result.unwrap_err();
    assert!(failure.message.contains("did not become the leader in time"), "{failure:?}");

    assert!(confirmed_in(&mut sim, 300) > 0);
    assert!(sim.node(leader).is_leader());
    sim.end();
}

#[test]
fn p4_publish_during_failed_transfer_is_delivered() {
    let (mut sim, topic, leader) = idle(Script::settings(81), 1);
    let other = sim.declare("other", 1);
    let connection = sim.connect(leader);
    sim.send(connection, subscribe(topic, 1, 8));
    sim.run_for(300);

    // The first publish occupies the journal, so the second is in the open batch when the transfer begins.
    sim.cut(Shape::Alone, (leader + 1) % 3);
    for topic in [other, topic] {
        sim.call(leader, Call::Publish(message(topic, 0, 0)));
    }
    let id = request_failing_transfer(&mut sim, leader);

    assert!(sim.response(id, 2000).result.is_err());
    sim.expect_within(100, |sim| sim.inbox(connection).deliveries.len() == 1);
}
