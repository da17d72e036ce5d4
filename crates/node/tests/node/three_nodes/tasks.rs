//! Proposals from the leader's background tasks while the log is nearly full.

use mortarmq_node::Request;
use mortarmq_types::TopicIncarnation;

use super::rig::clients::Client;
use super::rig::net::Shape;
use super::rig::setup::OPTIONS;
use super::rig::world::World;
use crate::support::run_of;

/// The limit on proposed but uncommitted bytes.
const IN_FLIGHT_MAX: usize = 64 << 20;
/// The size of a batch header.
const BATCH_HEADER: usize = 29;

/// Members whose sessions all started with the same leader's epoch and are never renewed.
fn with_abandoned_members(seed: u64) -> (World, TopicIncarnation) {
    let mut world = World::new(seed, OPTIONS);
    let topic = world.declare("orders", 1);
    let consumers: Vec<usize> = (0..8).map(|_| world.add_consumer(topic)).collect();
    assert!(world.run_until(3000, |world| members(world) == 8), "{}", members(&world));
    for consumer in consumers {
        let Client::Consumer(found) = &mut world.clients[consumer] else { unreachable!("just added") };
        found.sleeps_until_us = u64::MAX;
    }
    let leader = world.wait_for_leader();
    let now = world.now(leader);
    let transferee = world.node_mut(leader).expect("it runs").handle_transfer(now, None).expect("others are heard");
    world.dispatch(leader);
    assert!(world.run_until(1000, |world| world.leader() == Some(usize::from(transferee.get()))));
    (world, topic)
}

fn members(world: &World) -> usize {
    let Some(node) = world.leader().and_then(|leader| world.node(leader)) else { return 0 };
    node.shard().state().paths.values().map(|path| path.members.len()).sum()
}

/// Publishes one message to the leader, as a batch whose entry is `entry_bytes` long. The message is too large to be stored.
fn fill(world: &mut World, leader: usize, topic: TopicIncarnation, entry_bytes: usize) {
    let overhead = BATCH_HEADER + run_of(topic, 0, 0, b"", b"").commands.len();
    let run = run_of(topic, 0, 0, &vec![0; entry_bytes - overhead], b"");
    assert_eq!(run.commands.len() + BATCH_HEADER, entry_bytes);
    let connection = world.connect(usize::MAX, leader).expect("it runs");
    world.connections.remove(&connection);
    let now = world.now(leader);
    world.node_mut(leader).expect("it runs").handle_requests(now, connection, vec![Request::Publish(run)]);
    world.dispatch(leader);
    world.run_for(5);
}

#[test]
fn member_expiry_waits_for_log_capacity() {
    // Goal: the leader's own proposals are not lost when the log rejects their batch. Method: when eight sessions expire, the log
    // has slightly less capacity left than the expiry commands need.
    let (mut world, _) = with_abandoned_members(13);
    assert!(world.run_until(5000, |world| members(world) == 0), "nobody renews");
    let lost_us = world.now_us;
    let (mut world, topic) = with_abandoned_members(13);
    world.run_for((lost_us - world.now_us) / 1000 - 100);
    let leader = world.wait_for_leader();
    world.net.cut(Shape::Alone(leader));
    (0..4).for_each(|_| fill(&mut world, leader, topic, IN_FLIGHT_MAX / 4 - 25));
    assert_eq!(members(&world), 8);
    world.run_for(150);
    world.net.heal();
    assert!(world.run_until(5000, |world| members(world) == 0), "{} members stay for ever", members(&world));
    world.end();
}
