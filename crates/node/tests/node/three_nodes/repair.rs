//! Corruption on one of three nodes is repaired from a peer, whichever file it is in and whichever node leads, and a message held
//! because of it is then delivered (failure rule 3, P11).

use std::path::{Path, PathBuf};

use mortarmq_node::{Request, Subscribe};
use mortarmq_shard::{SettleItem, SettleKind, StartPolicy};
use mortarmq_storage::{DamagedRange, Disk, Scrub, ScrubStep, StoredRecord};
use mortarmq_types::{MemberId, Partition, Seq, TopicIncarnation};

use super::rig::machine::{Crash, DATA_DIR, NodeOptions};
use super::rig::net::Shape;
use super::rig::setup::{GROUP, OPTIONS};
use super::rig::world::World;
use crate::links::attach;

/// Everything is read from the disk.
const FROM_DISK: NodeOptions = NodeOptions { recent_bytes: 0, ..OPTIONS };

/// The first file of a topic with this suffix.
fn file(world: &World, node: usize, topic: TopicIncarnation, ending: &str) -> PathBuf {
    let disk = &world.machines[node].disk;
    let dir = Path::new(DATA_DIR).join("topics").join(topic.to_hex()).join("0");
    let name = disk.list(&dir).expect("a folder").into_iter().find(|name| name.ends_with(ending));
    dir.join(name.expect("a file of this kind"))
}

/// Corrupts a file by flipping every bit in a range.
fn corrupt(world: &World, node: usize, path: &Path, offset: u64, bytes: usize) {
    let file = world.machines[node].disk.open(path).expect("it is there");
    let mut found = vec![0; bytes];
    file.read_exact_at(&mut found, offset).expect("inside the file");
    found.iter_mut().for_each(|byte| *byte = !*byte);
    file.write_all_at(&found, offset).and_then(|()| file.sync_data()).expect("no crash");
}

/// The offset of a sequence's record, according to the first segment's index.
fn record_offset(world: &World, node: usize, topic: TopicIncarnation, seq: u64) -> u64 {
    let index = world.machines[node].disk.open(&file(world, node, topic, ".index")).expect("an index");
    let mut offset = [0; 4];
    index.read_exact_at(&mut offset, 32 + (seq - 1) * 24 + 12).expect("it has a line");
    u64::from(u32::from_le_bytes(offset))
}

/// Writes a checkpoint on every node.
pub(crate) fn checkpoint_everywhere(world: &mut World) {
    for node in 0..3 {
        let now = world.now(node);
        world.node_mut(node).expect("it runs").handle_checkpoint_request(now);
        world.dispatch(node);
    }
    world.run_for(300);
}

/// A topic with unread messages, stored on every node's disk.
fn filled(seed: u64) -> (World, TopicIncarnation, usize) {
    filled_for(seed, 600)
}

/// Like `filled`, but publishes a message every 4 ms for `ms` milliseconds.
fn filled_for(seed: u64, ms: u64) -> (World, TopicIncarnation, usize) {
    let mut world = World::new(seed, FROM_DISK);
    let topic = world.declare("orders", 1);
    world.add_producer(topic, 1, 4000);
    world.run_for(ms);
    world.wind_down();
    world.run_for(500);
    checkpoint_everywhere(&mut world);
    let leader = world.leader().expect("all is well");
    (world, topic, leader)
}

fn repaired(world: &World, node: usize) -> u64 {
    world.node(node).map_or(0, |found| found.gauges().repaired)
}

/// Runs one full scrub on a node and reports the damage that it finds.
fn scrub(world: &mut World, node: usize) -> usize {
    let mut scrub = Scrub::new(std::sync::Arc::new(world.machines[node].disk.clone()), PathBuf::from(DATA_DIR));
    let mut found = Vec::new();
    loop {
        let step = scrub.step(1 << 20, &mut |finding| found.extend(finding.range())).expect("the disk is there");
        if let ScrubStep::PassDone(_) = step {
            break;
        }
    }
    let now = world.now(node);
    for range in &found {
        world.node_mut(node).expect("it runs").handle_damage(now, *range, None);
    }
    world.dispatch(node);
    found.len()
}

#[test]
fn rule_3_leader_repairs_record_from_follower() {
    let (mut world, topic, leader) = filled(21);
    let path = file(&world, leader, topic, ".segment");
    for seq in [3, 7, 8] {
        let at = record_offset(&world, leader, topic, seq);
        // Corrupt the position of one message and the record of the others.
        corrupt(&world, leader, &path, at + if seq == 3 { 5 } else { 60 }, 8);
    }
    // This range also covers neighboring records.
    let at = record_offset(&world, leader, topic, 20);
    corrupt(&world, leader, &path, at, 500);
    world.add_consumer(topic);
    assert!(world.run_until(5000, |world| repaired(world, leader) >= 4), "{}", repaired(&world, leader));
    assert!(world.node(leader).expect("it runs").gauges().unreadable >= 4, "they were held");
    world.end();
    assert!(world.record.deliveries() > 50);
}

/// Goal: a message is resumed even if its repair finishes long before its hold is committed. Method: slow down every journal once
/// the corruption is detected, and pause all nodes for a while after the repair.
#[test]
fn p4_a_message_is_resumed_however_late_its_hold_is_committed() {
    for is_crowded in [false, true] {
        let (mut world, topic, leader) = filled_for(21, 6000);
        corrupt(
            &world,
            leader,
            &file(&world, leader, topic, ".segment"),
            record_offset(&world, leader, topic, 3) + 60,
            8,
        );
        world.add_consumer(topic);
        if is_crowded {
            // Fill the repair queue, so that this record does not fit.
            world.machines[leader].holds_segments = true;
            let now = world.now(leader);
            for seq in 0..1024 {
                let range = DamagedRange::Records { topic, partition: Partition::new(0), seq: Seq::new(10 + seq) };
                world.node_mut(leader).expect("it runs").handle_damage(now, range, None);
            }
        }
        assert!(world.run_until(5000, |world| world.node(leader).expect("it runs").gauges().unreadable > 0));
        world.machines.iter_mut().for_each(|machine| machine.sync_us = 350_000);
        world.machines[leader].holds_segments = false;
        assert!(world.run_until(1000, |world| world.node(leader).expect("it runs").gauges().repairing == 0));
        let until_us = world.now_us + 6_000_000;
        world.machines.iter_mut().for_each(|machine| machine.paused_until_us = until_us);
        world.end();
        assert_eq!(world.leader(), Some(leader), "a new leader would try everything again");
    }
}

#[test]
fn rule_3_scrub_repairs_every_file_kind() {
    let (mut world, topic, leader) = filled(22);
    world.add_consumer(topic);
    world.run_for(1500);
    checkpoint_everywhere(&mut world);
    let follower = (leader + 1) % 3;
    for (ending, at, bytes) in [(".segment", 0, 4), (".segment", 700, 600), (".index", 90, 60), (".ledger", 300, 400)] {
        let path = file(&world, follower, topic, ending);
        corrupt(&world, follower, &path, at, bytes);
        // A header is read when its file is opened, so only the next process hits a corrupt one.
        assert!(scrub(&mut world, follower) > 0, "{ending} at {at}");
        assert!(
            world.run_until(3000, |world| world.node(follower).expect("it runs").gauges().repairing == 0),
            "{ending} at {at}"
        );
        for _ in 0..30 {
            // A ledger is read only up to its first corruption.
            if scrub(&mut world, follower) == 0 {
                break;
            }
            world.run_for(300);
        }
        assert_eq!(scrub(&mut world, follower), 0, "{ending} at {at}");
    }
    assert!(repaired(&world, follower) > 4);
    world.end();
}

#[test]
fn rule_3_message_is_held_until_a_peer_has_it() {
    let (mut world, topic, leader) = filled(23);
    let at = record_offset(&world, leader, topic, 5) + 60;
    for node in 0..3 {
        let path = file(&world, node, topic, ".segment");
        corrupt(&world, node, &path, at, 8);
    }
    world.add_consumer(topic);
    assert!(world.run_until(5000, |world| world.node(leader).expect("it runs").gauges().unreadable > 0));
    world.run_for(8000);
    assert_eq!((0..3).map(|node| repaired(&world, node)).sum::<u64>(), 0);
    // Undo the corruption on one node, as if restoring from a backup.
    let other = (leader + 2) % 3;
    let path = file(&world, other, topic, ".segment");
    corrupt(&world, other, &path, at, 8);
    assert!(world.run_until(60_000, |world| repaired(world, leader) == 1), "it asks again");
    assert!(world.run_until(60_000, |world| (0..3).all(|node| repaired(world, node) == 1 || node == other)));
    world.end();
}

/// Test-driven members consume everything and dead-letter some messages. Corrupts records, given by node and sequence.
fn dead_letter(
    world: &mut World,
    topic: TopicIncarnation,
    leader: usize,
    seqs: std::ops::Range<u64>,
    corruptions: &[(usize, u64)],
) {
    let connection = world.connect(usize::MAX, leader).expect("it runs");
    let subscribe = Request::Subscribe(Subscribe {
        is_exclusive: false,
        topic,
        group: "workers".to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: 1000,
        credit_bytes: u32::MAX,
        options: format!("{{{GROUP}}}"),
        subscription: 1,
        member: MemberId::new(99),
        secret: 99,
    });
    world.send(connection, subscribe);
    let entry = |world: &World, seq| {
        let state = world.node(leader).expect("it runs").shard().state();
        let path = state.paths.values().find(|path| path.topic == topic)?;
        let entry = path.partitions.get(0)?.lease_of(Seq::new(seq))?;
        Some(entry.lease().map(|lease| lease.delivery_id))
    };
    let delivery = |world: &World, seq| entry(world, seq).flatten();
    let all_leased = |world: &World| seqs.clone().all(|seq| delivery(world, seq).is_some());
    assert!(world.run_until(1000, all_leased), "they are leased");
    world.run_for(50);
    for (node, seq) in corruptions {
        let at = record_offset(world, *node, topic, *seq) + 60;
        let path = file(world, *node, topic, ".segment");
        corrupt(world, *node, &path, at, 8);
    }
    let item = |first_delivery, seq| SettleItem {
        partition: Partition::ZERO,
        first_seq: Seq::new(seq),
        first_delivery,
        count: 1,
        kind: SettleKind::DeadLetter { error: "no use".to_owned() },
    };
    let all_settled = |world: &World| seqs.clone().all(|seq| entry(world, seq).is_none());
    // Dead-lettering a message revokes the leases of later messages with its key, which are then leased again.
    for _ in 0..100 {
        let leased = seqs.clone().filter_map(|seq| Some(item(delivery(world, seq)?, seq)));
        let items: Vec<_> = leased.collect();
        world.send(connection, Request::Settle { subscription: 1, items });
        if world.run_until(30, all_settled) {
            break;
        }
    }
    assert!(all_settled(world), "they are dead");
    world.run_for(30);
    world.connections.remove(&connection);
    let now = world.now(leader);
    world.node_mut(leader).expect("it runs").handle_disconnected(now, connection);
}

/// Dead-letters two messages. Each is corrupt on a different node, and both are intact on the third.
fn dead_letter_two(world: &mut World, topic: TopicIncarnation, leader: usize, seq: u64) {
    dead_letter(world, topic, leader, seq..seq + 2, &[(leader, seq), ((leader + 1) % 3, seq + 1)]);
}

/// The dead letters on a node's disk, each with its value.
fn dead_letters_of(world: &World, node: usize, topic: TopicIncarnation) -> Vec<StoredRecord> {
    let state = world.node(node).expect("it runs").shard().state();
    let dead_letters = state.dead_letters_of(topic).expect("it has some");
    let reader = &world.machines[node].process.as_ref().expect("it runs").reader;
    let read = reader.read_records(dead_letters, Partition::ZERO, Seq::FIRST, Seq::MAX, usize::MAX).expect("sound");
    for dead_letter in &read {
        let record = mortarmq_shard::record::open_record(&dead_letter.record).expect("sound");
        let (body, _) = mortarmq_wire::RecordBody::parse_stored(record.body(), true).expect("a body");
        assert!(!body.value().is_empty(), "node {node}: {body:?}");
    }
    read
}

#[test]
fn p4_a_dead_letter_waits_for_the_repair_of_its_message_and_has_its_value_on_every_node() {
    let (mut world, topic, leader) = filled(26);
    dead_letter_two(&mut world, topic, leader, 5);
    let follower = (leader + 1) % 3;
    assert!(world.run_until(5000, |world| repaired(world, leader) == 1 && repaired(world, follower) == 1));
    world.run_for(500);
    for node in 0..3 {
        assert_eq!(dead_letters_of(&world, node, topic).len(), 2, "node {node}");
    }
    world.check_equal();
}

#[test]
fn p4_a_dead_letter_waits_for_its_message_however_much_else_is_damaged() {
    let (mut world, topic, leader) = filled(26);
    let now = world.now(leader);
    // Report more damage than a node can track, for records that no peer has.
    for seq in (1_000_000..1_001_100).map(Seq::new) {
        let range = DamagedRange::Records { topic, partition: Partition::ZERO, seq };
        world.node_mut(leader).expect("it runs").handle_damage(now, range, None);
    }
    dead_letter_two(&mut world, topic, leader, 5);
    assert!(world.run_until(5000, |world| (0..3).all(|node| dead_letters_of(world, node, topic).len() == 2)));
    assert_eq!(dead_letters_of(&world, leader, topic), dead_letters_of(&world, (leader + 2) % 3, topic));
}

#[test]
fn p4_replayed_dead_letter_waits_for_repair() {
    let (mut world, topic, leader) = filled(27);
    let follower = (leader + 1) % 3;
    world.machines[follower].holds_segments = true;
    dead_letter_two(&mut world, topic, leader, 5);
    // Kill the follower before it writes the dead letter. It writes it after the restart, at first with no peer to ask.
    world.kill(follower);
    world.machines[follower].holds_segments = false;
    world.start(follower);
    assert!(world.run_until(5000, |world| repaired(world, follower) == 1));
    world.run_for(500);
    world.check_equal();
}

/// Small segments, for a topic with short retention.
const SHORT: NodeOptions = NodeOptions { segment_bytes: 4096, ..FROM_DISK };

/// Dead-letters messages from sequence 5 on while a follower's writes are stalled, and corrupts two records there.
fn corrupt_at_follower(
    seed: u64,
    options: NodeOptions,
    settings: &str,
    count: u64,
) -> (World, TopicIncarnation, usize, usize) {
    let mut world = World::new(seed, options);
    let topic = world.declare_with("orders", 1, settings);
    world.add_producer(topic, 1, 4000);
    world.run_for(300);
    let leader = world.leader().expect("all is well");
    let follower = (leader + 1) % 3;
    checkpoint_everywhere(&mut world);
    world.machines[follower].holds_segments = true;
    dead_letter(&mut world, topic, leader, 5..5 + count, &[(follower, 5), (follower, 6)]);
    (world, topic, leader, follower)
}

/// Whether all nodes except `but` have deleted a record.
fn is_gone(world: &World, but: usize, topic: TopicIncarnation, seq: u64) -> bool {
    let lacks = |node: usize| {
        let reader = &world.machines[node].process.as_ref().expect("it runs").reader;
        let read = reader.read_records(topic, Partition::ZERO, Seq::FIRST, Seq::MAX, 1);
        read.is_ok_and(|read| read.first().is_some_and(|first| first.seq > Seq::new(seq)))
    };
    (0..3).all(|node| node == but || lacks(node))
}

/// Dead-letters two messages. The other nodes delete the originals but keep the dead letters.
fn gone_elsewhere(seed: u64) -> (World, TopicIncarnation, usize, usize) {
    let settings = r#"{"retention_bytes":20000,"retention_ms":0}"#;
    let (mut world, topic, leader, follower) = corrupt_at_follower(seed, SHORT, settings, 2);
    assert!(world.run_until(20_000, |world| is_gone(world, follower, topic, 6)), "the others let go of the messages");
    world.wind_down();
    (world, topic, leader, follower)
}

#[test]
fn p4_dead_letter_without_source_is_copied_from_peer() {
    let (mut world, topic, _, follower) = gone_elsewhere(28);
    world.machines[follower].holds_segments = false;
    assert!(world.run_until(2000, |world| dead_letters_of(world, follower, topic).len() == 2), "it waits for ever");
    world.run_for(500);
    checkpoint_everywhere(&mut world);
    assert_eq!(repaired(&world, follower), 0, "there was nothing to repair it from");
    world.check_equal();
}

#[test]
fn rule_3_repair_of_trimmed_record_ends() {
    let (mut world, topic, _, follower) = gone_elsewhere(28);
    world.machines[follower].holds_segments = false;
    let (now, range) =
        (world.now(follower), DamagedRange::Records { topic, partition: Partition::ZERO, seq: Seq::FIRST });
    world.node_mut(follower).expect("it runs").handle_damage(now, range, None);
    assert!(world.run_until(10_000, |world| world.node(follower).expect("it runs").gauges().repairing == 0));
}

#[test]
fn p4_lost_dead_letter_triggers_snapshot_install() {
    let little = NodeOptions { peer_lag_bytes: 20_000, journal_keep_bytes: 0, ..SHORT };
    let settings = r#"{"retention_bytes":3000,"retention_ms":0}"#;
    let (mut world, topic, leader, follower) = corrupt_at_follower(32, little, settings, 60);
    let dead_letters =
        world.node(leader).expect("it runs").shard().state().dead_letters_of(topic).expect("it has some");
    world.net.cut(Shape::Alone(follower));
    let all_gone = |world: &World| is_gone(world, follower, topic, 6) && is_gone(world, follower, dead_letters, 2);
    assert!(world.run_until(20_000, all_gone), "the others let go of both");
    world.run_for(2000);
    world.machines[follower].holds_segments = false;
    let waits = |world: &World| world.node(follower).expect("it runs").gauges().repairing > 0;
    assert!(world.run_until(2000, waits), "it cannot copy what is rotten");
    world.net.heal();
    let installs = |world: &World| world.node(follower).expect("it runs").installed_snapshots() == 1;
    assert!(world.run_until(20_000, installs), "it waits for ever");
    // Wait until the leader releases the snapshot files that it offered.
    world.run_for(11_000);
    world.wind_down();
    world.run_for(2000);
    assert_eq!(world.node(follower).expect("it runs").gauges().unwritten_bytes, 0);
    checkpoint_everywhere(&mut world);
    world.check_equal();
}

#[test]
fn p12_leader_blocked_on_lost_dead_letter_transfers() {
    let settings = r#"{"retention_bytes":3000,"retention_ms":0}"#;
    let (mut world, topic, leader, stuck) = corrupt_at_follower(32, SHORT, settings, 60);
    let dead_letters =
        world.node(leader).expect("it runs").shard().state().dead_letters_of(topic).expect("it has some");
    let all_gone = |world: &World| is_gone(world, stuck, topic, 6) && is_gone(world, stuck, dead_letters, 2);
    assert!(world.run_until(20_000, all_gone), "the others let go of both");
    world.machines[stuck].holds_segments = false;
    let now = world.now(leader);
    let transferee = super::rig::machine::node_id(stuck);
    world.node_mut(leader).expect("it runs").handle_transfer(now, Some(transferee)).expect("it has the whole log");
    world.dispatch(leader);
    assert!(world.run_until(2000, |world| world.leader() == Some(stuck)));
    assert!(world.run_until(8000, |world| world.leader() == Some((stuck + 1) % 3)), "it leads and can read nothing");
}

/// Blocks a follower behind a dead letter that the others have deleted, together with its source.
fn blocked_follower() -> (World, TopicIncarnation, usize, usize) {
    let settings = r#"{"retention_bytes":3000,"retention_ms":0}"#;
    let (mut world, topic, leader, stuck) = corrupt_at_follower(32, SHORT, settings, 60);
    let dead_letters =
        world.node(leader).expect("it runs").shard().state().dead_letters_of(topic).expect("it has some");
    let all_gone = |world: &World| is_gone(world, stuck, topic, 6) && is_gone(world, stuck, dead_letters, 2);
    assert!(world.run_until(20_000, all_gone), "the others let go of both");
    world.machines[stuck].holds_segments = false;
    assert!(world.run_until(2000, |world| world.node(stuck).expect("it runs").gauges().repairing > 0));
    (world, topic, leader, stuck)
}

#[test]
fn p12_a_blocked_follower_recovers_long_before_its_backlog_is_full() {
    let (mut world, _, _, stuck) = blocked_follower();
    assert!(world.run_until(10_000, |world| world.node(stuck).expect("it runs").installed_snapshots() == 1));
}

#[test]
fn p12_a_blocked_follower_keeps_acknowledging_while_the_quorum_needs_it() {
    let (mut world, _, leader, stuck) = blocked_follower();
    world.kill(3 - leader - stuck);
    let committed = |world: &World| world.node(leader).expect("it runs").position().commit_index;
    for _ in 0..20 {
        let before = committed(&world);
        assert!(world.run_until(1000, |world| committed(world) > before), "nothing is committed");
        world.run_for(700);
    }
}

#[test]
fn p4_nodes_that_are_all_blocked_recover_and_lose_no_dead_letter() {
    let (mut world, _, leader, stuck) = blocked_follower();
    let (third, other) = (3 - leader - stuck, world.declare("invoices", 1));
    // The record of confirmed messages covers one topic, so the first topic's ends here.
    world.wind_down();
    world.run_for(50);
    world.record = super::rig::record::Record::default();
    world.add_producer(other, 2, 4000);
    world.run_for(100);
    // The only intact copy of this message waits in the backlog of the blocked follower.
    dead_letter(&mut world, other, leader, 5..6, &[(leader, 5), (third, 5)]);
    let has_dead_letter = |world: &World, node| dead_letters_of(world, node, other).len() == 1;
    assert!(world.run_until(3000, |world| has_dead_letter(world, leader) && has_dead_letter(world, third)));
    assert_eq!(dead_letters_of(&world, leader, other), dead_letters_of(&world, third, other));
    assert!(world.run_until(60_000, |world| world.node(stuck).expect("it runs").installed_snapshots() == 1));
    assert!(has_dead_letter(&world, stuck));
}

#[test]
fn p11_corrupt_peer_dead_letter_is_not_copied() {
    let (mut world, topic, leader, follower) = gone_elsewhere(31);
    let dead_letters =
        world.node(leader).expect("it runs").shard().state().dead_letters_of(topic).expect("it has some");
    let path = file(&world, leader, dead_letters, ".segment");
    corrupt(&world, leader, &path, record_offset(&world, leader, dead_letters, 1) + 60, 8);
    world.machines[follower].holds_segments = false;
    assert!(world.run_until(2000, |world| dead_letters_of(world, follower, topic).len() == 2), "the third has it");
    // The leader detected its own corruption while serving the repair request.
    assert!(world.run_until(5000, |world| repaired(world, leader) == 1));
    world.run_for(500);
    checkpoint_everywhere(&mut world);
    world.check_equal();
}

#[test]
fn p4_dead_letter_is_copied_again_after_crash() {
    let (mut world, topic, _, follower) = gone_elsewhere(30);
    world.machines[follower].holds_segments = false;
    assert!(world.run_until(2000, |world| dead_letters_of(world, follower, topic).len() == 1), "one of two");
    for is_power in [false, true] {
        if is_power {
            world.lose_power(follower);
        } else {
            world.kill(follower);
        }
        world.start(follower);
        assert!(world.run_until(5000, |world| dead_letters_of(world, follower, topic).len() == 2), "power: {is_power}");
    }
    world.run_for(500);
    checkpoint_everywhere(&mut world);
    world.check_equal();
}

#[test]
fn p12_repair_survives_failover() {
    let (mut world, topic, leader) = filled(24);
    let path = file(&world, leader, topic, ".segment");
    let at = record_offset(&world, leader, topic, 5) + 60;
    corrupt(&world, leader, &path, at, 8);
    world.net.delay_us = 20_000;
    world.add_consumer(topic);
    assert!(world.run_until(5000, |world| world.node(leader).expect("it runs").gauges().repairing > 0));
    world.kill(leader);
    world.net.delay_us = 400;
    world.run_for(3000);
    world.start(leader);
    world.run_for(500);
    assert!(scrub(&mut world, leader) > 0, "a restart forgets what it was about; the scrub does not");
    assert!(world.run_until(5000, |world| repaired(world, leader) == 1));
    world.end();
}

#[test]
fn p1_a_crash_at_any_operation_of_a_repair_loses_nothing() {
    let mut met = 0;
    for operation in 0..6 {
        for is_power in [false, true] {
            let (mut world, topic, leader) = filled(25);
            let path = file(&world, leader, topic, ".segment");
            let at = record_offset(&world, leader, topic, 5) + 60;
            corrupt(&world, leader, &path, at, 8);
            world.machines[leader].crash = Some(Crash { pieces: None, operation, is_power, is_armed: false });
            world.add_consumer(topic);
            world.run_until(5000, |world| world.machines[leader].crash.is_none());
            met += u64::from(world.machines[leader].crash.take().is_none());
            world.run_for(2000);
            if repaired(&world, leader) == 0 {
                scrub(&mut world, leader);
                world.run_for(2000);
            }
            world.end();
        }
    }
    assert!(met >= 8, "{met} crashes");
}

/// Attaches a delay child, publishes, and corrupts message 5 on these nodes before the link copies it.
fn copy_corrupt(nodes: &[usize]) -> (World, TopicIncarnation, usize) {
    let mut world = World::new(31, FROM_DISK);
    let (topic, child) = (world.declare("orders", 1), world.declare("audit", 1));
    assert!(world.run_until(2000, |world| (0..3).all(|node| world.node(node).unwrap().supports_calls())));
    let leader = world.wait_for_leader();
    world.act(leader, attach(topic, child, 3000));
    world.run_for(100);
    world.add_producer(topic, 1, 4000);
    world.run_for(200);
    world.wind_down();
    world.run_for(500);
    for node in nodes.iter().map(|offset| (leader + offset) % 3) {
        corrupt(&world, node, &file(&world, node, topic, ".segment"), record_offset(&world, node, topic, 5) + 60, 8);
    }
    world.machines.iter_mut().for_each(|machine| machine.lost_sources = usize::from(nodes.len() == 3));
    world.run_for(8000);
    let state = world.node(leader).unwrap().shard().state();
    assert_eq!(state.topics[&child].partitions[0].last_seq, state.topics[&topic].partitions[0].last_seq);
    (world, child, leader)
}

#[test]
fn p4_the_copy_of_a_link_waits_for_the_repair_of_its_source() {
    let (world, _, leader) = copy_corrupt(&[0, 1]);
    assert_eq!([0, 1, 2].map(|offset| repaired(&world, (leader + offset) % 3)), [1, 1, 0]);
    world.check_equal();
}

#[test]
fn p11_the_copy_of_a_record_that_no_node_can_read_is_unreadable_and_the_link_continues() {
    let (world, child, _) = copy_corrupt(&[0, 1, 2]);
    for machine in &world.machines {
        let reader = &machine.process.as_ref().unwrap().reader;
        let is_readable = |seq| {
            let read = reader.read_records(child, Partition::ZERO, Seq::new(seq), Seq::new(seq + 1), 0);
            read.map(|records| records.len()).ok()
        };
        assert_eq!([4, 5, 6].map(is_readable), [Some(1), None, Some(1)]);
    }
    world.check_equal();
}
