//! Leases and sessions across leader changes (P5, P6).

use mortarmq_node::Output;
use mortarmq_sim::plan::{Settings, Shape};
use mortarmq_sim::script::{Activity, Load, Script};
use mortarmq_types::TopicIncarnation;

use crate::support::{followers, idle, isolate_all, node_id, restart_all};

/// An idle cluster whose consumer holds eight messages, with leases of 2 s and a session of 3 s.
fn holding(settings: Settings) -> (Script, TopicIncarnation, usize) {
    let only_acks =
        Settings { nack_permille: 0, forget_permille: 0, release_permille: 0, late_permille: 0, ..settings };
    let (mut sim, topic, leader) = idle(only_acks, 1);
    sim.add_producer(topic, 5000);
    sim.add_consumer(topic);
    sim.set_consumers(Activity::Holding);

    sim.expect_within(3000, |sim| sim.deliveries() >= 8);
    sim.stop_producers();
    sim.run_for(50);
    (sim, topic, leader)
}

/// Lets the consumer continue, and checks that it settles every message under its first lease.
fn expect_first_leases(sim: &mut Script) {
    sim.end();
    assert_eq!(["lease_expired", "consumer_lost", "released"].map(|cause| sim.reached(cause)), [0; 3]);
}

/// A cluster that has just had no majority for 20 s.
fn after_outage(seed: u64) -> Script {
    let (mut sim, ..) = holding(Script::settings(seed));
    isolate_all(&mut sim);
    sim.run_for(20_000);
    sim.heal();
    sim
}

#[test]
fn p5_leases_survive_quorum_loss() {
    let mut sim = after_outage(6);
    sim.wait_for_leader();
    sim.run_for(300);
    expect_first_leases(&mut sim);
}

#[test]
fn p5_leases_survive_repeated_failover() {
    let (mut sim, ..) = holding(Script::settings(7));
    for _ in 0..10 {
        let leader = sim.wait_for_leader();
        sim.kill(leader);
        sim.wait_for_leader();
        sim.start(leader);
        sim.run_for(60);
    }
    expect_first_leases(&mut sim);
}

#[test]
fn p5_leases_survive_full_outage() {
    let (mut sim, ..) = holding(Script::settings(8));
    restart_all(&mut sim, 20_000);
    expect_first_leases(&mut sim);
}

/// The first leader to write a timestamp must record the downtime, so this kills one before it writes a batch of its own.
#[test]
fn p5_leases_survive_leader_without_timestamp() {
    for seed in 20..23 {
        let mut sim = after_outage(seed);
        let elected = |sim: &Script| sim.nodes().find(|node| sim.node(*node).is_leader());
        sim.expect_within(5000, |sim| elected(sim).is_some());
        let leader = elected(&sim).unwrap();
        sim.run_until(100, |sim| sim.nodes().all(|node| sim.node(node).leader() == Some(node_id(leader))));

        sim.kill(leader);
        sim.wait_for_leader();
        expect_first_leases(&mut sim);
    }
}

/// Messages that were queued while a node was paused do not prove that its leader was still alive.
#[test]
fn p5_leases_survive_paused_followers() {
    for seed in 30..33 {
        let (mut sim, _, leader) = holding(Script::settings(seed));
        for node in followers(leader) {
            sim.pause(node, 20_000);
        }
        sim.run_for(300);

        sim.kill(leader);
        sim.expect_within(25_000, |sim| sim.leader().is_some());
        expect_first_leases(&mut sim);
    }
}

/// A follower with uncommitted entries must not count the time since then as time in which members could settle.
#[test]
fn p5_leases_survive_leader_without_commit() {
    let (mut sim, topic, leader) = holding(Settings { nodes: 5, unwritten_bytes: 4000, ..Script::settings(40) });
    let successor = (leader + 1) % 5;

    // Three nodes respond, but drop appends.
    for offset in 2..5 {
        sim.stall_segments((leader + offset) % 5);
    }
    for _ in 0..4 {
        sim.add_load(topic, Load { is_plain: true, ..Load::at(leader, 100) });
    }
    sim.expect_within(1500, |sim| sim.node(leader).quorum_state() == 2);
    sim.stop_producers();
    sim.run_for(500);

    let writes = sim.count(move |node, output| node == leader && matches!(output, Output::Journal { .. }));
    sim.run_for(6000);
    assert!(writes.get() < 10, "a due timestamp is written once, not {writes:?} times");
    assert_eq!(sim.reached("lease_expired"), 0);
    assert!(sim.node(leader).is_leader());

    // Every majority now includes the successor, which has the longest log.
    sim.cut(Shape::Alone, (leader + 4) % 5);
    sim.kill(leader);
    sim.resume_segments();
    sim.expect_within(5000, |sim| sim.leader() == Some(successor));
    expect_first_leases(&mut sim);
}

/// Otherwise the tests above would prove nothing.
#[test]
fn p5_unrenewed_lease_expires() {
    let (mut sim, ..) = holding(Script::settings(9));
    sim.expect_within(2500, |sim| sim.reached("lease_expired") > 0);
}
