//! Journal or checkpoint corruption on one of three nodes: the node keeps only its recorded vote and rebuilds from its peers,
//! neither voting nor acknowledging until done (failure rule 3, P1).

use std::path::{Path, PathBuf};

use mortarmq_storage::Disk;
use mortarmq_util::testing::Sample;

use super::rig::machine::{Crash, DATA_DIR, NodeOptions, files};
use super::rig::net::Shape;
use super::rig::setup::{OPTIONS, loaded, loaded_for};
use super::rig::world::World;

/// Checkpoints occasionally, and keeps some journal behind each checkpoint.
const SHORT: NodeOptions = NodeOptions { checkpoint_after_bytes: 1_500_000, ..OPTIONS };

/// The newest file with this suffix in a subdirectory of the data directory.
fn newest(world: &World, node: usize, dir: &str, ending: &str) -> PathBuf {
    let dir = Path::new(DATA_DIR).join(dir);
    let names = world.machines[node].disk.list(&dir).expect("a folder");
    dir.join(names.into_iter().rfind(|name| name.ends_with(ending)).expect("a file of this kind"))
}

/// The offset of a journal file's last batch. It is followed by zeros, or by stale data if the file was reused.
fn last_written(world: &World, node: usize, path: &Path) -> u64 {
    let bytes = world.machines[node].disk.contents(path).expect("it is there");
    let last = bytes.iter().rposition(|byte| *byte != 0).expect("something is written");
    u64::try_from(last / 4096 * 4096).expect("small")
}

fn flip(world: &World, node: usize, path: &Path, offset: u64) {
    world.machines[node].disk.flip_bit(path, offset, 5).expect("inside the file");
}

fn is_rejoining(world: &World, node: usize) -> bool {
    world.node(node).is_some_and(mortarmq_node::Node::is_rejoining)
}

/// Corrupts one part of a stopped node's data.
fn corrupt(world: &World, node: usize, part: &str) {
    match part {
        "journal" => flip(world, node, &newest(world, node, "journal", ".journal"), 3 * 4096 + 100),
        "header" => flip(world, node, &Path::new(DATA_DIR).join("journal/00000001.journal"), 17),
        "checkpoint" => {
            let path = newest(world, node, "checkpoints", ".checkpoint");
            flip(world, node, &path, 5);
        }
        "image" => {
            let path = newest(world, node, "checkpoints", ".checkpoint");
            let bytes = world.machines[node].disk.contents(&path).expect("it is there").len() as u64;
            flip(world, node, &path, bytes - 20);
        }
        "missing" => {
            let topics = Path::new(DATA_DIR).join("topics");
            let disk = &world.machines[node].disk;
            let topic = topics.join(&disk.list(&topics).expect("a folder")[0]).join("0");
            let name = disk.list(&topic).expect("a folder").into_iter().find(|name| name.ends_with(".segment"));
            disk.remove(&topic.join(name.expect("a segment"))).expect("it is there");
        }
        other => panic!("{other}"),
    }
}

fn take_checkpoint(world: &mut World, node: usize) {
    let now = world.now(node);
    world.node_mut(node).expect("it runs").handle_checkpoint_request(now);
    world.dispatch(node);
    world.run_for(100);
}

#[test]
fn p1_corrupt_follower_rebuilds() {
    for (part, seed) in [("journal", 31), ("checkpoint", 32), ("image", 33), ("missing", 34)] {
        let (mut world, _, node) = loaded(seed, SHORT);
        take_checkpoint(&mut world, node);
        world.run_for(300);
        world.kill(node);
        corrupt(&world, node, part);
        world.run_for(200);
        world.start(node);
        assert!(is_rejoining(&world, node), "{part}");
        assert!(world.run_until(10_000, |world| !is_rejoining(world, node)), "{part}");
        world.run_for(500);
        let left: Vec<_> = ["journal", "checkpoints"]
            .into_iter()
            .flat_map(|dir| world.machines[node].disk.list(&Path::new(DATA_DIR).join(dir)).expect("a folder"))
            .filter(|name| name.ends_with(".rotten"))
            .collect();
        assert!(left.is_empty(), "{part}: {left:?}");
        // From now on it behaves like any other node, across a restart and as leader.
        world.kill(node);
        world.start(node);
        assert!(!is_rejoining(&world, node), "{part}");
        world.run_for(500);
        world.end();
    }
}

#[test]
fn p1_corrupt_former_leader_rebuilds() {
    let (mut world, leader, _) = loaded(35, SHORT);
    world.kill(leader);
    corrupt(&world, leader, "journal");
    world.run_for(1500);
    assert!(world.leader().is_some_and(|other| other != leader));
    world.start(leader);
    assert!(is_rejoining(&world, leader));
    assert!(world.run_until(10_000, |world| !is_rejoining(world, leader)));
    world.end();
}

#[test]
fn p1_rebuilt_node_rejoins_same_leader() {
    // The leader still remembers the entries that the node had acknowledged.
    let (mut world, leader, node) = loaded(36, SHORT);
    world.lose_power(node);
    corrupt(&world, node, "journal");
    world.start(node);
    assert!(is_rejoining(&world, node));
    assert!(world.run_until(10_000, |world| !is_rejoining(world, node)));
    assert_eq!(world.leader(), Some(leader));
    let lag = |world: &World| {
        let peers = world.node(leader).expect("it runs").peers();
        peers.iter().find(|peer| usize::from(peer.node_id.get()) == node).expect("a peer").state
    };
    assert!(world.run_until(2000, |world| lag(world) == mortarmq_node::PeerState::Current));
    world.end();
}

#[test]
fn p1_second_rebuild_keeps_confirmed_data() {
    // The leader still remembers its last log index from the node's first data loss, and holds a checkpoint from then.
    let mut world = World::new(43, SHORT);
    let topic = world.declare("orders", 2);
    world.add_producer(topic, 1, 60_000);
    world.add_consumer(topic);
    world.run_for(1500);
    let leader = world.leader().expect("all is well");
    let node = (leader + 1) % 3;
    for _ in 0..3 {
        let had = world.node(node).expect("it runs").position().commit_index;
        world.kill(node);
        corrupt(&world, node, "journal");
        world.start(node);
        assert!(is_rejoining(&world, node));
        assert!(world.run_until(10_000, |world| !is_rejoining(world, node)));
        let has = world.node(node).expect("it runs").position().commit_index;
        assert!(has >= had, "from here on it votes, with {has} where it had {had}");
        world.run_for(400);
        assert_eq!(world.leader(), Some(leader));
    }
    world.end();
}

#[test]
fn p1_rebuilding_node_does_not_vote() {
    let (mut world, leader, node) = loaded(37, SHORT);
    let third = 3 - leader - node;
    world.kill(node);
    corrupt(&world, node, "journal");
    // Only the leader and the node with the corrupt journal had the latest confirmed entries.
    world.kill(leader);
    world.start(node);
    world.run_for(5000);
    assert!(is_rejoining(&world, node) && world.leader().is_none(), "{:?}", world.leader());
    assert!(!world.node(third).expect("it runs").is_leader());
    world.start(leader);
    assert!(world.run_until(10_000, |world| !is_rejoining(world, node)));
    world.end();
}

#[test]
fn p1_entry_left_only_on_leader_survives() {
    let (mut world, leader, node) = loaded(38, SHORT);
    let third = 3 - leader - node;
    world.net.cut(Shape::Alone(third));
    world.run_for(1000);
    // The third node lacks the entries confirmed since. The other follower loses its journal, and the third returns.
    world.kill(node);
    corrupt(&world, node, "journal");
    world.net.heal();
    world.start(node);
    assert!(world.run_until(10_000, |world| !is_rejoining(world, node)));
    world.kill(leader);
    assert!(world.run_until(5000, |world| world.leader().is_some()));
    world.run_for(500);
    world.start(leader);
    world.end();
}

#[test]
fn p12_rebuild_does_not_block_needed_catch_up() {
    let little = NodeOptions { peer_lag_bytes: 20_000, journal_keep_bytes: 0, ..SHORT };
    let (mut world, leader, node) = loaded(42, little);
    let third = 3 - leader - node;
    world.net.cut(Shape::Alone(third));
    world.run_for(2000);
    world.kill(node);
    corrupt(&world, node, "journal");
    // No follower is left to acknowledge the leader's new proposals.
    world.run_for(100);
    world.net.heal();
    world.start(node);
    assert!(is_rejoining(&world, node));
    assert!(world.run_until(20_000, |world| !is_rejoining(world, node)), "{:?}", world.leader());
    world.end();
}

#[test]
fn rule_3_possibly_lost_vote_prevents_startup() {
    let (mut world, _, node) = loaded(39, SHORT);
    world.kill(node);
    let path = newest(&world, node, "journal", ".journal");
    let at = last_written(&world, node, &path) + 30;
    flip(&world, node, &path, at);
    let (now_us, options) = (world.now_us, world.options);
    let before = world.machines[node].disk.contents(&path).expect("it is there");
    let error = world.machines[node].start(node, now_us, options).expect_err("its last vote may be lost");
    assert!(error.contains("members readmit") && error.contains("offset") && error.contains(".journal"), "{error}");
    assert_eq!(world.machines[node].disk.contents(&path).expect("it is there"), before);
    // Undo the corruption, as if restoring from a backup.
    flip(&world, node, &path, at);
    world.start(node);
    assert!(!is_rejoining(&world, node));
    world.end();
}

#[test]
fn p1_rebuild_startup_survives_crashes() {
    let (sample, mut met) = (Sample::one_in(4), 0);
    for operation in sample.of((0..40).step_by(2)) {
        let (mut world, _, node) = loaded(40, SHORT);
        world.kill(node);
        corrupt(&world, node, "journal");
        let disk = &world.machines[node].disk;
        disk.crash_at(disk.operations() + operation);
        let (now_us, options) = (world.now_us, world.options);
        let started = world.machines[node].start(node, now_us, options);
        met += u64::from(started.is_err());
        if operation % 2 == 0 {
            world.lose_power(node)
        } else {
            world.kill(node)
        }
        world.start(node);
        assert!(is_rejoining(&world, node), "{operation}");
        assert!(world.run_until(10_000, |world| !is_rejoining(world, node)), "{operation}");
        world.end();
    }
    assert!(met >= sample.share(8), "{met}");
}

#[test]
fn p1_rebuild_install_survives_crashes() {
    let (sample, mut met) = (Sample::one_in(4), 0);
    for operation in sample.of((1..60).step_by(4)) {
        let (mut world, _, node) = loaded(41, SHORT);
        world.kill(node);
        corrupt(&world, node, "journal");
        let is_power = operation % 8 == 1;
        world.machines[node].crash = Some(Crash { pieces: None, operation, is_power, is_armed: false });
        world.start(node);
        let is_over = |world: &World| world.node(node).is_some() && !is_rejoining(world, node);
        assert!(world.run_until(15_000, |world| is_over(world)), "{operation}");
        world.run_until(300, |world| world.machines[node].crash.is_none());
        met += u64::from(world.machines[node].crash.take().is_none());
        world.run_for(100);
        world.end();
    }
    assert!(met >= sample.share(8), "{met}");
}

#[test]
fn p1_a_restart_keeps_every_record_that_was_applied() {
    // The journal records a commit only with its next batch, so it lags behind the partition files.
    let (mut world, _, node) = loaded_for(44, OPTIONS, 300);
    for _ in 0..20 {
        world.run_for(37);
        world.kill(node);
        let before = files(&world.machines[node].disk);
        world.start(node);
        let after = files(&world.machines[node].disk);
        let is_kept =
            |(path, bytes): &(String, Vec<u8>)| after.iter().any(|(to, now)| to == path && now.starts_with(bytes));
        assert!(before.iter().all(is_kept));
    }
}

#[test]
fn p1_a_snapshot_of_another_history_is_never_installed() {
    // The first history differs in its records, the second only in its state.
    for (topic, has_messages) in [("orders", true), ("other", false)] {
        let mut other = World::new(45, OPTIONS);
        let topic = other.declare(topic, 2);
        if has_messages {
            other.add_producer(topic, 9, 4000);
        }
        other.run_for(300);
        // The leader has too little log in memory to send any entry that the node could compare.
        let (mut world, _, node) = loaded(46, NodeOptions { peer_lag_bytes: 20_000, ..OPTIONS });
        world.kill(node);
        world.machines[node].disk = other.machines[node].disk.after_process_kill();
        world.run_for(1000);
        world.start(node);
        let before = files(&world.machines[node].disk);
        let has_diverged = |world: &World| world.node(node).is_some_and(|node| node.divergence().is_some());
        assert!(world.run_until(5000, has_diverged), "{has_messages}");
        world.run_for(1000);
        let mut after = files(&world.machines[node].disk);
        after.retain(|(path, _)| !path.ends_with(".staged"));
        assert!(after == before && has_diverged(&world), "{has_messages}");
    }
}
