//! Journal or checkpoint corruption on one of three nodes: the node keeps only its recorded vote and rebuilds from its peers,
//! neither voting nor acknowledging until done (failure rule 3, P1).

use std::path::{Path, PathBuf};

use mortarmq_node::PeerState;
use mortarmq_sim::plan::{Settings, Shape, Site};
use mortarmq_sim::script::Script;
use mortarmq_storage::Disk;
use mortarmq_util::testing::Sample;

use crate::support::{
    KILL, POWER_LOSS, checkpoint, checkpoint_all, commit_index, followers, idle, loaded, peer_state, short_log,
};

/// Checkpoints occasionally, and keeps the journal before each checkpoint.
fn settings(seed: u64) -> Settings {
    Settings { checkpoint_after_bytes: 1_500_000, ..Script::settings(seed) }
}

fn flip(sim: &mut Script, node: usize, path: &Path, offset: usize) {
    sim.damage(node, path).flip_bit(path, offset as u64, 5).unwrap();
}

/// A node's newest journal file, and the offset of the last block that was written there.
fn journal_end(sim: &Script, node: usize) -> (PathBuf, usize) {
    let path = sim.files(node, "journal", ".journal").pop().unwrap();
    let last = sim.disk(node).contents(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    (path, last / 4096 * 4096)
}

/// Runs until a node's newest journal file has several batches, so that an early one is not its last.
fn fill_journal(sim: &mut Script, node: usize) {
    sim.expect_within(1000, |sim| !sim.is_up(node) || sim.journal_bytes(node) >= 8 * 4096);
}

/// Kills a node, and corrupts an early batch of its newest journal file.
pub(super) fn lose_journal(sim: &mut Script, node: usize) {
    fill_journal(sim, node);
    sim.kill(node);
    let (path, _) = journal_end(sim, node);
    flip(sim, node, &path, 3 * 4096 + 100);
}

/// Starts a node, which must rebuild within ten seconds.
#[track_caller]
pub(super) fn rebuild(sim: &mut Script, node: usize) {
    sim.start(node);
    assert!(sim.node(node).is_rejoining());
    sim.expect_within(10_000, |sim| !sim.node(node).is_rejoining());
}

#[test]
fn p1_corrupt_follower_rebuilds() {
    for (seed, part) in [(31, "journal"), (32, "checkpoint"), (33, "state"), (34, "segment")] {
        let (mut sim, _, node) = loaded(settings(seed), 1500);
        checkpoint(&mut sim, node);
        sim.run_for(350);
        fill_journal(&mut sim, node);
        sim.kill(node);

        let newest = sim.files(node, "checkpoints", ".checkpoint").pop().unwrap();
        let length = sim.disk(node).contents(&newest).unwrap().len();
        let segment = sim.files(node, "topics", ".segment").remove(0);
        match part {
            "journal" => lose_journal(&mut sim, node),
            "checkpoint" => flip(&mut sim, node, &newest, 5),
            "state" => flip(&mut sim, node, &newest, length - 20),
            _ => sim.damage(node, &segment).remove(&segment).unwrap(),
        }

        sim.run_for(200);
        rebuild(&mut sim, node);
        sim.run_for(500);
        let left = ["journal", "checkpoints"].map(|directory| sim.files(node, directory, ".rotten")).concat();
        assert!(left.is_empty(), "{left:?}");

        sim.kill(node);
        sim.start(node);
        assert!(!sim.node(node).is_rejoining());
        sim.run_for(500);
        sim.end();
    }
}

#[test]
fn p1_corrupt_former_leader_rebuilds() {
    let (mut sim, leader, _) = loaded(settings(35), 1500);
    lose_journal(&mut sim, leader);
    sim.run_for(1500);
    assert!(sim.leader().is_some());

    rebuild(&mut sim, leader);
    sim.end();
}

/// The leader still remembers the entries that the node had acknowledged.
#[test]
fn p1_rebuilt_node_rejoins_same_leader() {
    let (mut sim, leader, node) = loaded(settings(36), 1500);
    fill_journal(&mut sim, node);
    sim.lose_power(node);
    lose_journal(&mut sim, node);
    rebuild(&mut sim, node);

    assert_eq!(sim.leader(), Some(leader));
    sim.expect_within(2000, |sim| peer_state(sim, leader, node) == PeerState::Current);
    sim.end();
}

/// The leader still remembers its last log index from the node's first data loss, and holds a checkpoint from then.
#[test]
fn p1_second_rebuild_keeps_confirmed_data() {
    let (mut sim, topic, leader) = idle(settings(43), 2);
    let [node, _] = followers(leader);
    sim.add_producer(topic, 60_000);
    sim.add_consumer(topic);
    sim.run_for(1500);

    for _ in 0..3 {
        let before = commit_index(&sim, node);
        lose_journal(&mut sim, node);
        rebuild(&mut sim, node);
        assert!(commit_index(&sim, node) >= before, "it votes with less than it had");

        sim.run_for(400);
        assert_eq!(sim.leader(), Some(leader));
    }
    sim.end();
}

#[test]
fn p1_rebuilding_node_does_not_vote() {
    let (mut sim, leader, node) = loaded(settings(37), 1500);
    lose_journal(&mut sim, node);
    sim.kill(leader);
    sim.start(node);
    sim.run_for(5000);
    assert!(sim.leader().is_none() && !sim.node(3 - leader - node).is_leader());

    sim.start(leader);
    rebuild(&mut sim, node);
    sim.end();
}

#[test]
fn p1_entry_left_only_on_leader_survives() {
    let (mut sim, leader, node) = loaded(settings(38), 1500);
    sim.cut(Shape::Alone, 3 - leader - node);
    sim.run_for(1000);

    lose_journal(&mut sim, node);
    sim.heal();
    rebuild(&mut sim, node);

    sim.kill(leader);
    sim.wait_for_leader();
    sim.run_for(500);
    sim.end();
}

#[test]
fn p12_rebuild_does_not_block_needed_catch_up() {
    let (mut sim, leader, node) = loaded(Settings { checkpoint_after_bytes: 1_500_000, ..short_log(42) }, 1500);
    sim.cut(Shape::Alone, 3 - leader - node);
    sim.run_for(2000);

    // No follower is left to acknowledge the leader's new proposals.
    lose_journal(&mut sim, node);
    sim.run_for(100);
    sim.heal();
    rebuild(&mut sim, node);
    sim.end();
}

#[test]
fn rule_3_possibly_lost_vote_prevents_startup() {
    let (mut sim, _, node) = loaded(settings(39), 1500);
    sim.kill(node);
    let (path, last_batch) = journal_end(&sim, node);
    flip(&mut sim, node, &path, last_batch + 30);

    let before = sim.disk(node).contents(&path).unwrap();
    let error = sim.start_error(node);
    assert!(error.contains("members readmit") && error.contains("offset") && error.contains(".journal"), "{error}");
    assert!(sim.disk(node).contents(&path).unwrap() == before);

    // Undo the corruption, as if restoring from a backup.
    flip(&mut sim, node, &path, last_batch + 30);
    sim.start(node);
    assert!(!sim.node(node).is_rejoining());
    sim.end();
}

#[test]
fn p1_rebuild_startup_survives_crashes() {
    let sample = Sample::one_in(4);
    let mut crashes = 0;
    for operation in sample.of((0..40).step_by(2)) {
        let (mut sim, _, node) = loaded(settings(40), 1500);
        lose_journal(&mut sim, node);
        sim.arm(node, operation, POWER_LOSS);
        sim.start(node);
        crashes += u64::from(!sim.is_up(node));

        sim.lose_power(node);
        rebuild(&mut sim, node);
        sim.end();
    }
    assert!(crashes >= sample.share(8), "{crashes}");
}

#[test]
fn p1_rebuild_install_survives_crashes() {
    let sample = Sample::one_in(4);
    let mut crashes = 0;
    for operation in sample.of((0..60).step_by(4)) {
        let (mut sim, _, node) = loaded(settings(41), 1500);
        lose_journal(&mut sim, node);
        sim.arm_at(node, Site::Install, operation, if operation % 8 == 0 { POWER_LOSS } else { KILL });
        sim.start(node);

        sim.expect_within(15_000, |sim| sim.is_up(node) && !sim.node(node).is_rejoining());
        crashes += u64::from(sim.run_until(300, |sim| !sim.is_armed(node)));
        sim.run_for(100);
        sim.end();
    }
    assert!(crashes >= sample.share(8), "{crashes}");
}

/// The journal records a commit only with its next batch, so it lags behind the partition files.
#[test]
fn p1_restart_keeps_applied_records() {
    let (mut sim, _, node) = loaded(Script::settings(44), 300);
    for _ in 0..20 {
        sim.run_for(37);
        sim.kill(node);
        let before = sim.partition_files(node);

        sim.start(node);
        let after = sim.partition_files(node);
        assert!(before.iter().all(|(path, bytes)| after[path].starts_with(bytes)));
    }
}

#[test]
fn p1_foreign_snapshot_is_never_installed() {
    // The first history differs in its records, the second only in its state.
    for (name, has_messages) in [("orders", true), ("other", false)] {
        let mut other = Script::new(Script::settings(45));
        let topic = other.declare(name, 2);
        if has_messages {
            other.add_producer(topic, 4000);
        } else {
            // No later batch records that the topic is committed.
            other.run_for(300);
            checkpoint_all(&mut other);
        }
        other.run_for(300);

        // The leader has too little log in memory to send any entry that the node could compare.
        let (mut sim, _, node) = loaded(Settings { peer_lag_bytes: 20_000, ..Script::settings(46) }, 1500);
        sim.replace_disk(node, other.disk(node).after_process_kill());
        sim.allow_divergence(node);
        sim.run_for(1000);
        sim.start(node);

        let before = sim.partition_files(node);
        sim.expect_within(5000, |sim| sim.node(node).divergence().is_some());
        sim.run_for(1000);
        let mut after = sim.partition_files(node);
        after.retain(|path, _| path.extension().is_none_or(|extension| extension != "staged"));
        assert!(after == before && sim.node(node).divergence().is_some(), "{name}");
    }
}
