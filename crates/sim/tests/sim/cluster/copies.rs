//! Dead letters and the copies of links whose source is corrupt: they wait for its repair, or come from a peer (P4, P11, P12).

use std::ops::Range;

use mortarmq_node::{Request, Response};
use mortarmq_shard::record::open_record;
use mortarmq_shard::{SettleCode, SettleItem, SettleKind};
use mortarmq_sim::plan::{Settings, Shape};
use mortarmq_sim::script::Script;
use mortarmq_storage::StoredRecord;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use mortarmq_wire::RecordBody;

use super::repair::{filled, from_disk, is_repairing, repaired, report_damage};
use crate::support::{
    add_child, checkpoint_all, commit_index, corrupt_record, followers, idle, installed, node_id, short_log,
    subscribe_unordered,
};

/// Leases every message, corrupts the records given by node and sequence, and dead-letters `seqs`.
fn dead_letter(sim: &mut Script, topic: TopicIncarnation, seqs: Range<u64>, corruptions: &[(usize, u64)]) {
    let leader = sim.wait_for_leader();
    let connection = sim.connect(leader);
    sim.send(connection, subscribe_unordered(topic, 1000));
    sim.expect_within(1000, |sim| sim.inbox(connection).deliveries.len() as u64 >= seqs.end);
    sim.run_for(50);
    for &(node, seq) in corruptions {
        corrupt_record(sim, node, topic, seq);
    }

    let chosen = sim.inbox(connection).deliveries.iter().filter(|found| seqs.contains(&found.seq.get()));
    let items = chosen
        .map(|found| SettleItem {
            partition: found.partition,
            first_seq: found.seq,
            first_delivery: found.delivery_id,
            count: 1,
            kind: SettleKind::DeadLetter { error: "no use".to_owned() },
        })
        .collect();
    sim.send(connection, Request::Settle { subscription: 1, items });
    let Ok(Response::Settled(codes)) = sim.replies(connection, 2).remove(1).result else { panic!("the settle failed") };
    assert_eq!(codes, vec![SettleCode::Done; seqs.count()]);

    sim.expect_within(200, |sim| {
        sim.nodes().all(|node| sim.node(node).shard().state().dead_letters_of(topic).is_some())
    });
    sim.run_for(30);
    sim.disconnect(connection);
}

/// Dead-letters two messages. One is corrupt on the leader, and the other on the next node.
fn dead_letter_two(sim: &mut Script, topic: TopicIncarnation, leader: usize) {
    dead_letter(sim, topic, 5..7, &[(leader, 5), ((leader + 1) % 3, 6)]);
}

fn dlq(sim: &Script, node: usize, topic: TopicIncarnation) -> TopicIncarnation {
    sim.node(node).shard().state().dead_letters_of(topic).unwrap()
}

/// The dead letters on a node's disk. Each must have its value.
fn dead_letters(sim: &Script, node: usize, topic: TopicIncarnation) -> Vec<StoredRecord> {
    let dlq = dlq(sim, node, topic);
    let stored = sim.reader(node).read_records(dlq, Partition::ZERO, Seq::FIRST, Seq::MAX, usize::MAX).unwrap();
    for letter in &stored {
        let record = open_record(&letter.record).unwrap();
        let (body, _) = RecordBody::parse_stored(record.body(), true).unwrap();
        assert!(!body.value().is_empty(), "node {node}: {body:?}");
    }
    stored
}

/// Dead-letters `seqs` while a follower's writes are stalled and two of them are corrupt there. Returns the leader and that node.
fn stalled(settings: Settings, retention_bytes: u64, seqs: Range<u64>) -> (Script, TopicIncarnation, usize, usize) {
    let mut sim = Script::new(Settings { segment_bytes: 4096, recent_bytes: 0, ..settings });
    let topic = sim.declare_with("orders", 1, &format!(r#"{{"retention_bytes":{retention_bytes},"retention_ms":0}}"#));
    let leader = sim.wait_for_leader();
    let [node, _] = followers(leader);
    sim.add_producer(topic, 4000);
    sim.run_for(300);
    checkpoint_all(&mut sim);

    sim.stall_segments(node);
    dead_letter(&mut sim, topic, seqs, &[(node, 5), (node, 6)]);
    (sim, topic, leader, node)
}

/// Waits until the peers of `node` have deleted a record.
fn wait_for_trim(sim: &mut Script, node: usize, topic: TopicIncarnation, seq: u64) {
    sim.expect_within(20_000, |sim| {
        followers(node).into_iter().all(|peer| {
            let read = sim.reader(peer).read_records(topic, Partition::ZERO, Seq::FIRST, Seq::MAX, 1);
            read.is_ok_and(|records| records.first().is_some_and(|first| first.seq.get() > seq))
        })
    });
}

/// As [`stalled`], when the others have deleted both sources but keep their dead letters. The follower's writes resume.
fn sources_trimmed(seed: u64) -> (Script, TopicIncarnation, usize, usize) {
    let (mut sim, topic, leader, node) = stalled(Script::settings(seed), 20_000, 5..7);
    wait_for_trim(&mut sim, node, topic, 6);
    sim.stop_producers();
    sim.resume_segments();
    (sim, topic, leader, node)
}

/// As [`stalled`], when the others have deleted the dead letters too.
fn all_trimmed(settings: Settings) -> (Script, usize, usize) {
    let (mut sim, topic, leader, node) = stalled(settings, 3000, 5..65);
    let dlq = dlq(&sim, leader, topic);
    wait_for_trim(&mut sim, node, topic, 6);
    wait_for_trim(&mut sim, node, dlq, 2);
    (sim, leader, node)
}

/// As [`all_trimmed`], when the follower is blocked on the first dead letter.
fn blocked() -> (Script, usize, usize) {
    let (mut sim, leader, node) = all_trimmed(Script::settings(32));
    sim.resume_segments();
    sim.expect_within(2000, |sim| is_repairing(sim, node));
    (sim, leader, node)
}

/// Lets all nodes delete their trimmed files, and compares the rest.
#[track_caller]
fn expect_equal_files(sim: &mut Script) {
    sim.run_for(500);
    checkpoint_all(sim);
    sim.check_equal();
}

#[test]
fn p4_dead_letter_waits_for_repair() {
    let (mut sim, topic, leader) = filled(26, 600);
    dead_letter_two(&mut sim, topic, leader);
    sim.expect_within(5000, |sim| repaired(sim, leader) == 1 && repaired(sim, (leader + 1) % 3) == 1);

    sim.run_for(500);
    assert!(sim.nodes().all(|node| dead_letters(&sim, node, topic).len() == 2));
    sim.check_equal();
}

#[test]
fn p4_dead_letter_waits_with_full_repair_queue() {
    let (mut sim, topic, leader) = filled(26, 600);
    // No peer has these records.
    report_damage(&mut sim, leader, topic, 1_000_000..1_001_100);
    dead_letter_two(&mut sim, topic, leader);

    sim.expect_within(5000, |sim| sim.nodes().all(|node| dead_letters(sim, node, topic).len() == 2));
    assert_eq!(dead_letters(&sim, leader, topic), dead_letters(&sim, (leader + 2) % 3, topic));
}

#[test]
fn p4_replayed_dead_letter_waits_for_repair() {
    let (mut sim, topic, leader) = filled(27, 600);
    let [node, _] = followers(leader);
    sim.stall_segments(node);
    dead_letter_two(&mut sim, topic, leader);

    // The follower writes the dead letter after its restart, at first with no peer to ask.
    sim.kill(node);
    sim.resume_segments();
    sim.start(node);
    sim.expect_within(5000, |sim| repaired(sim, node) == 1);
    sim.run_for(500);
    sim.check_equal();
}

#[test]
fn p4_dead_letter_without_source_is_copied_from_peer() {
    let (mut sim, topic, _, node) = sources_trimmed(28);
    sim.expect_within(2000, |sim| dead_letters(sim, node, topic).len() == 2);
    expect_equal_files(&mut sim);
    assert_eq!(repaired(&sim, node), 0, "there was nothing to repair it from");
}

#[test]
fn rule_3_repair_of_trimmed_record_ends() {
    let (mut sim, topic, _, node) = sources_trimmed(28);
    report_damage(&mut sim, node, topic, 1..2);
    sim.expect_within(10_000, |sim| !is_repairing(sim, node));
}

#[test]
fn p11_corrupt_peer_dead_letter_is_not_copied() {
    let (mut sim, topic, leader, node) = sources_trimmed(31);
    let dlq = dlq(&sim, leader, topic);
    corrupt_record(&mut sim, leader, dlq, 1);
    sim.expect_within(2000, |sim| dead_letters(sim, node, topic).len() == 2);

    // The leader detected its own corruption while serving the repair request.
    sim.expect_within(5000, |sim| repaired(sim, leader) == 1);
    expect_equal_files(&mut sim);
}

#[test]
fn p4_dead_letter_is_copied_again_after_crash() {
    let (mut sim, topic, _, node) = sources_trimmed(30);
    sim.expect_within(2000, |sim| dead_letters(sim, node, topic).len() == 1);

    for crash in [Script::kill, Script::lose_power] {
        crash(&mut sim, node);
        sim.start(node);
        sim.expect_within(5000, |sim| dead_letters(sim, node, topic).len() == 2);
    }
    expect_equal_files(&mut sim);
}

#[test]
fn p4_lost_dead_letter_triggers_snapshot_install() {
    let (mut sim, _, node) = all_trimmed(short_log(32));
    sim.cut(Shape::Alone, node);
    sim.run_for(3000);
    sim.resume_segments();
    sim.expect_within(2000, |sim| is_repairing(sim, node));

    sim.heal();
    sim.expect_within(20_000, |sim| installed(sim, node) == 1);

    // Wait until the leader releases the snapshot files that it offered.
    sim.run_for(11_000);
    sim.stop_producers();
    sim.run_for(2000);
    assert_eq!(sim.node(node).gauges().unwritten_bytes, 0);
    expect_equal_files(&mut sim);
}

#[test]
fn p12_leader_blocked_on_lost_dead_letter_transfers() {
    let (mut sim, leader, node) = all_trimmed(Script::settings(32));
    sim.resume_segments();
    sim.with_node(leader, |leader, now| leader.handle_transfer(now, Some(node_id(node)))).unwrap();

    sim.expect_within(2000, |sim| sim.leader() == Some(node));
    sim.expect_within(8000, |sim| sim.leader() == Some((node + 1) % 3));
}

#[test]
fn p12_blocked_follower_recovers_early() {
    let (mut sim, _, node) = blocked();
    sim.expect_within(10_000, |sim| installed(sim, node) == 1);
}

#[test]
fn p12_blocked_follower_recovers_in_an_idle_cluster() {
    let (mut sim, _, node) = all_trimmed(Script::settings(32));
    sim.stop_producers();
    sim.run_for(20_000);

    sim.resume_segments();
    sim.expect_within(30_000, |sim| installed(sim, node) == 1);
}

#[test]
fn p12_blocked_follower_keeps_quorum() {
    let (mut sim, leader, node) = blocked();
    sim.kill(3 - leader - node);
    for _ in 0..20 {
        let before = commit_index(&sim, leader);
        sim.expect_within(1000, |sim| commit_index(sim, leader) > before);
        sim.run_for(700);
    }
}

#[test]
fn p4_blocked_cluster_loses_no_dead_letter() {
    let (mut sim, leader, node) = blocked();
    let third = 3 - leader - node;
    let topic = sim.declare("invoices", 1);
    sim.stop_producers();
    sim.add_producer(topic, 4000);
    sim.run_for(100);

    // The only intact copy of this message waits in the backlog of the blocked follower.
    dead_letter(&mut sim, topic, 5..6, &[(leader, 5), (third, 5)]);
    sim.expect_within(3000, |sim| [leader, third].iter().all(|node| dead_letters(sim, *node, topic).len() == 1));
    assert_eq!(dead_letters(&sim, leader, topic), dead_letters(&sim, third, topic));

    sim.expect_within(60_000, |sim| installed(sim, node) == 1);
    assert_eq!(dead_letters(&sim, node, topic).len(), 1);
}

/// Corrupts message 5 on `count` nodes, from the leader on, and lets a link copy everything. Returns the child and the leader.
fn copy_corrupt(count: usize, prepare: fn(&mut Script)) -> (Script, TopicIncarnation, usize) {
    let (mut sim, topic, leader) = idle(from_disk(31), 1);
    let child = add_child(&mut sim, topic, "audit", 3000);
    sim.add_producer(topic, 4000);
    sim.run_for(200);
    sim.stop_producers();
    sim.run_for(500);

    prepare(&mut sim);
    for offset in 0..count {
        corrupt_record(&mut sim, (leader + offset) % 3, topic, 5);
    }
    sim.run_for(8000);

    let state = sim.node(leader).shard().state();
    assert_eq!(state.topics[&child].partitions[0].last_seq, state.topics[&topic].partitions[0].last_seq);
    sim.check_equal();
    (sim, child, leader)
}

#[test]
fn p4_link_waits_for_repair() {
    let (sim, _, leader) = copy_corrupt(2, |_| {});
    assert_eq!([0, 1, 2].map(|offset| repaired(&sim, (leader + offset) % 3)), [1, 1, 0]);
}

#[test]
fn p11_link_continues_after_lost_source() {
    let (sim, child, _) = copy_corrupt(3, Script::allow_lost_source);
    for node in sim.nodes() {
        let read = |seq| sim.reader(node).read_records(child, Partition::ZERO, Seq::new(seq), Seq::new(seq + 1), 0);
        assert_eq!([4, 5, 6].map(|seq| read(seq).ok().map(|records| records.len())), [Some(1), None, Some(1)]);
    }
}

#[test]
#[should_panic(expected = "the source of a copy")]
fn unexpected_lost_source_is_detected() {
    copy_corrupt(3, |_| {});
}
