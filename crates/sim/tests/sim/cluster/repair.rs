//! Corruption on one of three nodes is repaired from a peer, whichever file it is in and whichever node leads, and a message held
//! because of it is then delivered (failure rule 3, P11).

use std::ops::Range;
use std::sync::Arc;

use mortarmq_sim::plan::{Settings, Site};
use mortarmq_sim::script::Script;
use mortarmq_storage::{DamagedRange, Scrub, ScrubStep};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::support::{
    KILL, POWER_LOSS, add_child, checkpoint_all, corrupt, corrupt_record, first_file, followers, idle, record_offset,
};

/// Every record is read from the disk.
pub(super) fn from_disk(seed: u64) -> Settings {
    Settings { recent_bytes: 0, ..Script::settings(seed) }
}

/// A topic that got a message every 4 ms for `ms`, all unread and on every node's disk, and the leader.
pub(super) fn filled(seed: u64, ms: u64) -> (Script, TopicIncarnation, usize) {
    let (mut sim, topic, leader) = idle(from_disk(seed), 1);
    sim.add_producer(topic, 4000);
    sim.run_for(ms);
    sim.stop_producers();
    sim.run_for(500);
    checkpoint_all(&mut sim);
    (sim, topic, leader)
}

pub(super) fn repaired(sim: &Script, node: usize) -> u64 {
    sim.node(node).gauges().repaired
}

pub(super) fn is_repairing(sim: &Script, node: usize) -> bool {
    sim.node(node).gauges().repairing > 0
}

pub(super) fn report_damage(sim: &mut Script, node: usize, topic: TopicIncarnation, seqs: Range<u64>) {
    sim.with_node(node, |node, now| {
        for seq in seqs.map(Seq::new) {
            node.handle_damage(now, DamagedRange::Records { topic, partition: Partition::ZERO, seq }, None);
        }
    });
}

/// Runs one full scrub on a node, reports the damage, and returns whether there was any.
fn scrub(sim: &mut Script, node: usize) -> bool {
    let mut scrub = Scrub::new(Arc::new(sim.disk(node).clone()), "data".into());
    let mut found = Vec::new();
    while let ScrubStep::Read { .. } = scrub.step(1 << 20, &mut |finding| found.extend(finding.range())).unwrap() {}

    for range in &found {
        sim.with_node(node, |node, now| node.handle_damage(now, *range, None));
    }
    !found.is_empty()
}

#[test]
fn rule_3_link_takes_a_lost_expiry_from_a_peer() {
    let mut sim = Script::new(from_disk(20));
    let topic = sim.declare_with("orders", 1, r#"{"ttl_ms":60000}"#);
    let child = add_child(&mut sim, topic, "audit", 3000);
    let leader = sim.wait_for_leader();
    sim.add_producer(topic, 4000);
    sim.run_for(100);
    sim.stop_producers();
    sim.run_for(500);
    checkpoint_all(&mut sim);

    let index = |sim: &Script, topic| sim.reader(leader).read_index(topic, Partition::ZERO, Seq::FIRST, 5).unwrap();
    let original = index(&sim, topic);
    let path = first_file(&sim, leader, topic, ".index");
    corrupt(&mut sim, leader, &path, 32 + 24, 24);

    sim.expect_within(8000, |sim| index(sim, child).len() == 5);
    assert_eq!((index(&sim, child), repaired(&sim, leader)), (original, 1));
}

#[test]
fn rule_3_leader_repairs_record_from_follower() {
    let (mut sim, topic, leader) = filled(21, 600);
    let path = first_file(&sim, leader, topic, ".segment");
    // The position of a message, two records, and a range that covers several.
    for (seq, within, length) in [(3, 5, 8), (7, 60, 8), (8, 60, 8), (20, 0, 500)] {
        let offset = record_offset(&sim, leader, topic, seq) + within;
        corrupt(&mut sim, leader, &path, offset, length);
    }

    sim.add_consumer(topic);
    sim.expect_within(5000, |sim| repaired(sim, leader) >= 4);
    assert!(sim.node(leader).gauges().unreadable >= 4, "the messages were held");
    sim.end();
    assert!(sim.deliveries() > 50);
}

/// The repair finishes long before the hold is committed, because the journals are slow and then all nodes pause.
#[test]
fn p4_message_resumes_after_late_hold() {
    for is_queue_full in [false, true] {
        let (mut sim, topic, leader) = filled(21, 6000);
        corrupt_record(&mut sim, leader, topic, 3);
        sim.add_consumer(topic);
        if is_queue_full {
            sim.stall_segments(leader);
            report_damage(&mut sim, leader, topic, 10..1034);
        }

        // The turn that finds the corruption also begins to write the hold.
        sim.expect_within(5000, |sim| sim.reached("read found corruption") > 0);
        for node in sim.nodes() {
            sim.slow_journal(node, 300);
        }
        sim.expect_within(1000, |sim| sim.node(leader).gauges().unreadable > 0);
        sim.resume_segments();
        sim.expect_within(1000, |sim| !is_repairing(sim, leader));

        for node in sim.nodes() {
            sim.pause(node, 6000);
        }
        sim.end();
        assert_eq!(sim.leader(), Some(leader), "a new leader would try everything again");
    }
}

#[test]
fn rule_3_scrub_repairs_every_file_kind() {
    let (mut sim, topic, leader) = filled(22, 600);
    let [node, _] = followers(leader);
    sim.add_consumer(topic);
    sim.run_for(1500);
    checkpoint_all(&mut sim);

    for (suffix, at, length) in [(".segment", 0, 4), (".segment", 700, 600), (".index", 90, 60), (".ledger", 300, 400)]
    {
        let path = first_file(&sim, node, topic, suffix);
        corrupt(&mut sim, node, &path, at, length);
        assert!(scrub(&mut sim, node), "{suffix} at {at}");
        sim.expect_within(3000, |sim| !is_repairing(sim, node));

        // A ledger is read only up to its first corruption.
        let mut passes = 0;
        while scrub(&mut sim, node) {
            passes += 1;
            assert!(passes <= 30, "{suffix} at {at}");
            sim.run_for(300);
        }
    }
    assert!(repaired(&sim, node) > 4);
    sim.end();
}

#[test]
fn rule_3_message_is_held_until_a_peer_has_it() {
    let (mut sim, topic, leader) = filled(23, 600);
    for node in sim.nodes() {
        corrupt_record(&mut sim, node, topic, 5);
    }
    sim.add_consumer(topic);
    sim.expect_within(5000, |sim| sim.node(leader).gauges().unreadable > 0);
    sim.run_for(8000);
    assert!(sim.nodes().all(|node| repaired(&sim, node) == 0));

    // Undo the corruption on one node, as if restoring from a backup.
    let [follower, restored] = followers(leader);
    corrupt_record(&mut sim, restored, topic, 5);
    sim.expect_within(60_000, |sim| repaired(sim, leader) == 1 && repaired(sim, follower) == 1);
    sim.end();
}

#[test]
fn p12_repair_survives_failover() {
    let (mut sim, topic, leader) = filled(24, 600);
    corrupt_record(&mut sim, leader, topic, 5);
    sim.add_consumer(topic);
    sim.expect_within(5000, |sim| is_repairing(sim, leader));

    sim.kill(leader);
    sim.run_for(3000);
    sim.start(leader);
    sim.run_for(500);

    assert!(scrub(&mut sim, leader), "a restart forgets the repair, but the scrub finds the damage");
    sim.expect_within(5000, |sim| repaired(sim, leader) == 1);
    sim.end();
}

#[test]
fn p1_repair_survives_crashes() {
    let mut crashes = 0;
    for operation in 0..6 {
        for kind in [KILL, POWER_LOSS] {
            let (mut sim, topic, leader) = filled(25, 600);
            corrupt_record(&mut sim, leader, topic, 5);
            sim.arm_at(leader, Site::Repair, operation, kind);
            sim.add_consumer(topic);
            crashes += u64::from(sim.run_until(5000, |sim| !sim.is_armed(leader)));

            sim.run_for(2000);
            if repaired(&sim, leader) == 0 {
                scrub(&mut sim, leader);
                sim.run_for(2000);
            }
            sim.end();
        }
    }
    assert!(crashes >= 8, "{crashes}");
}
