//! Replication, and the time that publishes go unconfirmed after the leader is killed, stops or has a hung disk (P1, P12).

use mortarmq_sim::plan::Shape;
use mortarmq_sim::script::Script;
use mortarmq_util::Rng;

use crate::support::{add_clients, confirmed_in, idle, loaded, restart_all, transfer};

/// Runs for at least `ms`, and returns the longest time without a confirmed publish. The first such time began at `since_us`.
fn longest_silence_ms(sim: &mut Script, mut since_us: u64, ms: u64) -> u64 {
    let end_us = sim.now_us() + ms * 1000;
    let mut longest_us = 0;
    while since_us < end_us {
        let confirmed = sim.confirmed();
        sim.expect_within(10_000, |sim| sim.confirmed() > confirmed);
        longest_us = longest_us.max(sim.now_us() - since_us);
        since_us = sim.now_us();
    }
    longest_us / 1000
}

#[test]
fn p1_nodes_have_equal_state_and_files() {
    let (mut sim, topic, _) = idle(Script::settings(1), 2);
    add_clients(&mut sim, topic, 2000);
    sim.add_consumer(topic);
    assert!(confirmed_in(&mut sim, 3000) > 1000);

    sim.end();
    assert!(sim.deliveries() > 1000);
    assert_eq!(sim.nodes().filter(|node| sim.node(*node).is_leader()).count(), 1);
}

#[test]
fn p1_partitioned_leaders_entries_are_overwritten() {
    let (mut sim, topic, leader) = idle(Script::settings(2), 2);
    add_clients(&mut sim, topic, 2000);
    sim.run_for(1000);

    sim.cut(Shape::Alone, leader);
    sim.run_for(3000);
    assert_ne!(sim.leader(), Some(leader));
    sim.heal();
    sim.run_for(1000);

    // Replaced journal entries stay replaced after a restart.
    restart_all(&mut sim, 0);
    sim.run_for(2000);
    sim.end();
    assert!(sim.reached("publish unknown") > 0);
}

#[test]
fn p12_killed_leader_is_replaced_in_time() {
    let mut rng = Rng::new(1);
    let mut took_ms = Vec::new();
    for seed in 0..6 {
        let (mut sim, ..) = loaded(Script::settings(seed), 300);
        for _ in 0..4 {
            sim.run_for(100 + rng.below(600));
            let leader = sim.wait_for_leader();
            let killed_us = sim.now_us();
            sim.kill(leader);
            took_ms.push(longest_silence_ms(&mut sim, killed_us, 10));
            sim.start(leader);
        }
        sim.end();
    }

    took_ms.sort_unstable();
    assert!(took_ms[took_ms.len() / 2] < 1000 && took_ms.iter().all(|ms| *ms < 2000), "{took_ms:?}");
}

#[test]
fn p12_graceful_stop_transfers_in_50_ms() {
    for seed in 20..30 {
        let (mut sim, leader, _) = loaded(Script::settings(seed), 300);
        let began_us = sim.now_us();
        transfer(&mut sim, leader);
        sim.kill(leader);

        let silence_ms = longest_silence_ms(&mut sim, began_us, 300);
        assert!(silence_ms <= 50, "{silence_ms} ms");
        sim.end();
    }
}

#[test]
fn rule_2_leader_with_hung_disk_is_replaced() {
    for seed in 40..45 {
        let (mut sim, leader, _) = loaded(Script::settings(seed), 300);
        let began_us = sim.now_us();
        sim.slow_journal(leader, 60_000);

        let silence_ms = longest_silence_ms(&mut sim, began_us, 2500);
        assert!(silence_ms < 2000, "{silence_ms} ms");
        assert_ne!(sim.leader(), Some(leader));

        sim.kill(leader);
        sim.end();
    }
}
