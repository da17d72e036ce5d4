//! Links in a cluster: slow commits, and followers that lag.

use mortarmq_node::{AdminOperation, Call};
use mortarmq_sim::plan::Settings;
use mortarmq_sim::script::Script;

use crate::support::{add_child, followers, idle, message};

/// Commits never drain, because one takes as long as many publishes. With few state entries, the index entries are evicted
/// as well, so that a `Feed` without a range copies nothing.
#[test]
fn links_keep_up_with_slow_commits() {
    for state_entries_max in [1_000_000, 1000] {
        let (mut sim, topic, leader) = idle(Script::settings(12), 1);
        add_child(&mut sim, topic, "prompt", 0);
        add_child(&mut sim, topic, "delayed", 100);
        let values = [("state_entries_max".to_owned(), state_entries_max.into())].into_iter().collect();
        sim.admin(leader, AdminOperation::ChangeDefaults { values });

        sim.settings_mut().peer_us = 40_000;
        for number in 1..=1500 {
            // Each producer is a state entry.
            let producer = if number <= 1000 { number } else { 0 };
            sim.call(leader, Call::Publish(message(topic, producer, 1)));
            sim.run_for(4);
        }

        let state = sim.node(leader).shard().state();
        let parent = &state.topics[&topic];
        assert_eq!(state.defaults().state_entries_max, state_entries_max);
        assert!(parent.partitions[0].last_seq.get() > 1400);
        let lags: Vec<u64> = state.links_from(parent).map(|link| link.lag(parent)).collect();
        assert!(lags.len() == 2 && lags.iter().all(|lag| *lag < 125), "more than 500 ms behind: {lags:?}");
    }
}

#[test]
fn rule_9_follower_backlog_allows_for_links() {
    let bound = 50_000;
    let (mut sim, topic, leader) = idle(Settings { unwritten_bytes: bound, ..Script::settings(12) }, 1);
    for number in 0..20 {
        add_child(&mut sim, topic, &format!("child-{number}"), 0);
    }
    sim.run_for(100);

    let [slow, _] = followers(leader);
    sim.slow_journal(slow, 1000);
    sim.stall_segments(slow);
    sim.add_producer(topic, 2000);
    sim.run_for(2500);

    let unwritten = sim.node(slow).gauges().unwritten_bytes;
    assert!((bound..20 * bound).contains(&unwritten), "{unwritten}");
    sim.add_consumer(topic);
    sim.end();
}
