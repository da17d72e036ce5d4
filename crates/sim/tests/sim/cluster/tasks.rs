//! Proposals from the leader's background tasks while the log is nearly full.

use mortarmq_node::Request;
use mortarmq_sim::plan::Shape;
use mortarmq_sim::script::Script;
use mortarmq_types::TopicIncarnation;

use crate::support::{idle, message_with, subscribe, transfer};

/// The limit on proposed but uncommitted bytes.
const IN_FLIGHT_MAX: usize = 64 << 20;
/// The size of a batch header.
const BATCH_HEADER: usize = 29;

/// Eight members whose sessions all started with the same leader's epoch and are never renewed, and that leader.
fn abandoned_members() -> (Script, TopicIncarnation, usize) {
    let (mut sim, topic, leader) = idle(Script::settings(13), 1);
    for member in 1..=8 {
        let connection = sim.connect(leader);
        sim.send(connection, subscribe(topic, member, 8));
        sim.replies(connection, 1);
        sim.disconnect(connection);
    }
    assert_eq!(members(&sim, leader), 8);

    let leader = transfer(&mut sim, leader);
    (sim, topic, leader)
}

fn members(sim: &Script, node: usize) -> usize {
    sim.node(node).shard().state().groups.values().map(|group| group.members.len()).sum()
}

/// Publishes one message to the leader, as a batch whose entry is `entry_bytes` long. The message is too large to be stored.
fn fill(sim: &mut Script, leader: usize, topic: TopicIncarnation, entry_bytes: usize) {
    let overhead = BATCH_HEADER + message_with(topic, 0, 0, b"").commands.len();
    let run = message_with(topic, 0, 0, &vec![0; entry_bytes - overhead]);
    assert_eq!(run.commands.len() + BATCH_HEADER, entry_bytes);

    let connection = sim.connect(leader);
    sim.send(connection, Request::Publish(run));
    sim.run_for(5);
    assert!(sim.inbox(connection).replies.is_empty(), "the publish is in the log");
}

/// When the sessions expire, the log has slightly less capacity left than their commands need.
#[test]
fn member_expiry_waits_for_log_capacity() {
    let (mut rehearsal, _, leader) = abandoned_members();
    rehearsal.expect_within(5000, |sim| members(sim, leader) == 0);

    let (mut sim, topic, leader) = abandoned_members();
    sim.run_for((rehearsal.now_us() - sim.now_us()) / 1000 - 100);
    sim.cut(Shape::Alone, leader);
    for _ in 0..4 {
        fill(&mut sim, leader, topic, IN_FLIGHT_MAX / 4 - 25);
    }
    assert_eq!(members(&sim, leader), 8);

    sim.run_for(150);
    sim.heal();
    sim.expect_within(5000, |sim| members(sim, leader) == 0);
    sim.end();
}
