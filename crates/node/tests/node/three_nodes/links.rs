//! Links in a cluster: slow commits, and followers that lag.

use mortarmq_node::{AdminOperation, Call};
use mortarmq_types::TopicIncarnation;

use super::rig::machine::NodeOptions;
use super::rig::setup::OPTIONS;
use super::rig::world::World;
use crate::links::attach;
use crate::support::run_of;

/// A cluster whose topic `orders` has one child for each delay, and its leader.
fn linked(options: NodeOptions, delays_ms: &[u64]) -> (World, TopicIncarnation, usize) {
    let mut world = World::new(12, options);
    let topic = world.declare("orders", 1);
    assert!(world.run_until(2000, |world| (0..3).all(|node| world.node(node).unwrap().supports_calls())));
    let leader = world.wait_for_leader();
    for (number, delay_ms) in delays_ms.iter().enumerate() {
        let child = world.declare(&format!("child-{number}"), 1);
        world.act(leader, attach(topic, child, *delay_ms));
    }
    world.run_for(100);
    (world, topic, leader)
}

/// The pipeline never drains, because a commit takes as long as many publishes. With few state entries, the index entries are evicted
/// as well, so that a `Feed` without a range copies nothing.
#[test]
fn links_keep_up_with_steady_publishes_when_commits_are_slow() {
    for state_entries_max in [1_000_000, 1000] {
        let (mut world, topic, leader) = linked(OPTIONS, &[0, 100]);
        let values = vec![("state_entries_max".to_owned(), state_entries_max.into())].into_iter().collect();
        world.act(leader, AdminOperation::ChangeDefaults { values });
        world.net.delay_us = 40_000;
        for number in 1..=1500 {
            // Each producer is a state entry.
            let producer = if number <= 1000 { number } else { 0 };
            world.call(leader, Call::Publish(run_of(topic, producer, 1, b"7", b"")));
            world.run_for(4);
        }
        let state = world.node(leader).unwrap().shard().state();
        let parent = &state.topics[&topic];
        assert_eq!(state.defaults().state_entries_max, state_entries_max);
        assert!(parent.partitions[0].last_seq.get() > 1400);
        let lags: Vec<u64> = state.links_from(parent).map(|link| link.lag(parent)).collect();
        assert!(lags.len() == 2 && lags.iter().all(|lag| *lag < 125), "more than 500 ms behind: {lags:?}");
    }
}

#[test]
fn rule_9_a_follower_with_a_slow_journal_accepts_no_more_entries_than_its_links_can_multiply() {
    let bound = 50_000;
    let (mut world, topic, leader) = linked(NodeOptions { unwritten_bytes_max: bound, ..OPTIONS }, &[0; 20]);
    let follower = (leader + 1) % 3;
    (world.machines[follower].sync_us, world.machines[follower].holds_segments) = (1_000_000, true);
    world.add_producer(topic, 1, 2000);
    world.run_for(2500);
    let unwritten = world.node(follower).unwrap().gauges().unwritten_bytes;
    assert!((bound..20 * bound).contains(&unwritten), "{unwritten}");
    world.add_consumer(topic);
    world.end();
}
