//! Snapshot catch-up: a follower that lags beyond the leader's in-memory log fetches files, installs a snapshot and continues.

use std::path::Path;

use mortarmq_node::PeerState;
use mortarmq_storage::Disk;
use mortarmq_util::testing::Sample;

use super::quorum::set_disk_low;
use super::rig::machine::{Crash, NodeOptions};
use super::rig::net::Shape;
use super::rig::setup::{OPTIONS, loaded_for};
use super::rig::world::{Event, World};

/// Keeps little log in memory and in the journal, so a node that is away for a second needs a snapshot.
const SHORT_LOG: NodeOptions = NodeOptions { peer_lag_bytes: 20_000, journal_keep_bytes: 0, ..OPTIONS };

/// A cluster under load, with a follower that was cut off for a while.
fn behind(seed: u64, options: NodeOptions) -> (World, usize, usize) {
    let (mut world, leader, behind) = loaded_for(seed, options, 500);
    world.net.cut(Shape::Alone(behind));
    world.run_for(2000);
    (world, leader, behind)
}

fn state(world: &World, leader: usize, node: usize) -> PeerState {
    let peers = world.node(leader).expect("it runs").peers();
    peers.iter().find(|peer| usize::from(peer.node_id.get()) == node).expect("a peer").state
}

fn installed(world: &World, node: usize) -> u64 {
    world.node(node).map_or(0, mortarmq_node::Node::installed_snapshots)
}

#[test]
fn p1_lagging_follower_catches_up_from_snapshot() {
    let (mut world, leader, behind) = behind(5, SHORT_LOG);
    assert_eq!(state(&world, leader, behind), PeerState::Silent);
    world.net.heal();
    let is_behind = |world: &World| {
        world.node(leader).expect("it runs").is_leader() && state(world, leader, behind) == PeerState::CatchUpRequired
    };
    assert!(world.run_until(2000, is_behind));
    assert_eq!(world.node(leader).expect("it runs").quorum_state(), 1, "soft");
    assert!(world.run_until(10_000, |world| installed(world, behind) == 1), "it installs a snapshot");
    assert!(
        world.run_until(3000, |world| state(world, leader, behind) == PeerState::Current),
        "the log goes on from there"
    );
    world.run_for(500);
    // The node has the same data after a restart, and can become the leader.
    world.kill(behind);
    world.start(behind);
    world.run_for(500);
    world.end();
}

#[test]
fn p12_leader_that_cannot_checkpoint_transfers() {
    for is_full in [true, false] {
        let (mut world, leader, behind) = behind(6, SHORT_LOG);
        if is_full {
            set_disk_low(&mut world, leader, true);
        } else {
            (world.machines[leader].sync_us, world.machines[leader].holds_segments) = (60_000_000, true);
        }
        world.run_for(200);
        let confirmed = world.record.published_us.len();
        world.net.heal();
        let continues = |world: &World| installed(world, behind) > 0 && world.record.published_us.len() > confirmed;
        assert!(world.run_until(5000, continues), "two sound nodes wait for the third (full: {is_full})");
    }
}

/// A short run in which a follower crashes while catching up. Returns whether the crash was triggered.
fn crashed(seed: u64, crash: Crash) -> bool {
    let mut world = World::new(seed, NodeOptions { peer_lag_bytes: 3000, ..SHORT_LOG });
    let topic = world.declare("orders", 1);
    let producer = world.add_producer(topic, 1, 4000);
    world.add_consumer(topic);
    world.run_for(300);
    let leader = world.leader().expect("all is well");
    let behind = (leader + 1) % 3;
    world.machines[behind].crash = Some(crash);
    world.net.cut(Shape::Alone(behind));
    world.run_for(400);
    world.net.heal();
    let is_over = |world: &World| installed(world, behind) > 0 || world.machines[behind].crash.is_none();
    assert!(world.run_until(10_000, is_over), "{crash:?}");
    // The node's next writes trigger a crash that is scheduled after the install.
    world.run_until(300, |world| world.machines[behind].crash.is_none());
    let was_met = world.machines[behind].crash.take().is_none();
    let _ = producer;
    world.end();
    was_met
}

#[test]
fn p1_install_survives_crashes() {
    // Goal: after a crash at any point of the install, the node restarts with the old state or the new one, and converges with
    // the others. Method: repeat one run, failing the follower's disk at each operation from the start of the install until
    // shortly after it. Alternate between a kill and a power loss.
    let (sample, mut met) = (Sample::one_in(3), 0);
    for operation in sample.of(1..=OPERATIONS) {
        let crash = Crash { pieces: None, operation, is_power: operation % 2 == 0, is_armed: false };
        met += u64::from(crashed(7, crash));
    }
    assert!(met >= sample.share(OPERATIONS * 2 / 3 + 1), "{met} crashes");
}

#[test]
fn fetch_keeps_complete_files_after_crash() {
    let mut world = fetching(8);
    let behind = world.behind;
    world.world.machines[behind].crash =
        Some(Crash { pieces: Some(4), operation: 1, is_power: false, is_armed: false });
    let world = &mut world.world;
    assert!(world.run_until(10_000, |world| world.machines[behind].crash.is_none()), "it crashes");
    assert!(world.pieces.len() >= 5, "{:?}", world.pieces);
    assert!(world.run_until(20_000, |world| installed(world, behind) == 1), "it goes on");
    let twice: Vec<_> = world.pieces.iter().filter(|(_, times)| **times > 1).collect();
    // The piece being written, and the one in flight.
    assert!(twice.len() <= 2, "{twice:?} of {}", world.pieces.len());
    world.end();
}

/// A cluster in the middle of a catch-up over slow links.
struct Fetching {
    world: World,
    leader: usize,
    behind: usize,
}

fn fetching(seed: u64) -> Fetching {
    let (mut world, leader, behind) = behind(seed, SHORT_LOG);
    world.net.delay_us = 20_000;
    world.net.heal();
    assert!(world.run_until(5000, |world| world.pieces.len() >= 2), "it fetches");
    assert_eq!((world.leader(), installed(&world, behind)), (Some(leader), 0), "in the middle");
    Fetching { world, leader, behind }
}

fn checkpoints(world: &World, node: usize) -> usize {
    let names = world.machines[node].disk.list(Path::new("/data/checkpoints")).expect("a folder");
    names.iter().filter(|name| name.ends_with(".checkpoint")).count()
}

fn take_checkpoint(world: &mut World, node: usize) {
    let now = world.now(node);
    world.node_mut(node).expect("it runs").handle_checkpoint_request(now);
    world.dispatch(node);
    world.run_for(50);
}

#[test]
fn snapshot_is_pinned_during_fetch() {
    let Fetching { mut world, leader, behind } = fetching(9);
    take_checkpoint(&mut world, leader);
    take_checkpoint(&mut world, leader);
    assert_eq!(checkpoints(&world, leader), 2, "the newest, and the one that is fetched");
    assert!(world.run_until(20_000, |world| installed(world, behind) == 1));
    let is_checkpoint = |(file, offset): &&(String, u64)| file.starts_with("checkpoints") && *offset == 0;
    assert_eq!(world.pieces.keys().filter(is_checkpoint).count(), 1, "one round was enough");
    world.net.delay_us = 400;
    world.wind_down();
    world.run_for(11_000);
    take_checkpoint(&mut world, leader);
    assert_eq!(checkpoints(&world, leader), 1, "nobody needs it any more");
    world.end();
}

#[test]
fn lost_follower_is_not_awaited() {
    let Fetching { mut world, leader, behind } = fetching(10);
    world.kill(behind);
    take_checkpoint(&mut world, leader);
    assert_eq!(checkpoints(&world, leader), 2);
    world.wind_down();
    world.run_for(11_000);
    take_checkpoint(&mut world, leader);
    assert_eq!(checkpoints(&world, leader), 1, "10 s are over");
    world.net.delay_us = 400;
    world.start(behind);
    assert!(world.run_until(10_000, |world| installed(world, behind) == 1), "a later round has another snapshot");
    world.end();
}

#[test]
fn p12_new_leaders_snapshot_reuses_fetched_files() {
    let Fetching { mut world, leader, behind } = fetching(11);
    let fetched = world.pieces.len();
    world.run_until(2000, |world| world.pieces.len() > fetched + 3);
    world.kill(leader);
    world.at(3_000_000, Event::Start { node: leader });
    assert!(world.run_until(30_000, |world| installed(world, behind) == 1), "{:?}", world.leader());
    let of_topics = |(file, _): &&(String, u64)| file.starts_with("topics");
    let twice = world.pieces.iter().filter(|(_, times)| **times > 1).map(|(piece, _)| piece).filter(of_topics).count();
    assert!(twice <= 8, "what had grown, and what was on its way: {twice} of {}", world.pieces.len());
    world.net.delay_us = 400;
    world.end();
}

#[test]
fn two_followers_behind_fetch_at_the_same_time() {
    let mut world = World::new(12, NodeOptions { nodes: 5, ..SHORT_LOG });
    let topic = world.declare("orders", 2);
    for id in 1..=2 {
        world.add_producer(topic, id, 2000);
    }
    world.add_consumer(topic);
    world.run_for(500);
    let leader = world.leader().expect("all is well");
    let both = [(leader + 1) % 5, (leader + 3) % 5];
    both.into_iter().for_each(|node| world.net.cut(Shape::Alone(node)));
    world.run_for(1500);
    world.net.heal();
    assert!(world.run_until(20_000, |world| both.into_iter().all(|node| installed(world, node) > 0)));
    world.end();
}

/// An install takes about 30 disk operations.
const OPERATIONS: u64 = 45;
