//! Snapshot catch-up: a follower that lags beyond the leader's in-memory log fetches files, installs a snapshot and continues.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use mortarmq_node::{CatchUpBody, Output, PeerState};
use mortarmq_sim::plan::{FaultKind, Settings, Shape, Site};
use mortarmq_sim::script::Script;
use mortarmq_util::testing::Sample;

use crate::support::{
    KILL, POWER_LOSS, checkpoint, followers, idle, installed, loaded, peer_state, set_disk_low, short_log,
};

/// How often each piece of a snapshot was sent, by file and offset.
type Pieces = Rc<RefCell<BTreeMap<(String, u64), u64>>>;

/// A cluster under load, its leader, and a follower that has been cut off for a while.
fn lagging(seed: u64) -> (Script, usize, usize) {
    let (mut sim, leader, behind) = loaded(short_log(seed), 500);
    sim.cut(Shape::Alone, behind);
    sim.run_for(2000);
    (sim, leader, behind)
}

/// As [`lagging`], in the middle of the catch-up over slow links.
fn fetching(seed: u64) -> (Script, usize, usize, Pieces) {
    let (mut sim, leader, behind) = lagging(seed);
    let pieces = Pieces::default();
    let sent = Rc::clone(&pieces);
    sim.intercept(move |_, output| {
        if let Output::SendCatchUp { message, .. } = output
            && let CatchUpBody::Piece { file, offset, .. } = &message.word
        {
            *sent.borrow_mut().entry((file.clone(), *offset)).or_default() += 1;
        }
        true
    });

    sim.settings_mut().peer_us = 20_000;
    sim.heal();
    sim.expect_within(5000, |_| pieces.borrow().len() >= 2);
    assert_eq!((sim.leader(), installed(&sim, behind)), (Some(leader), 0));
    (sim, leader, behind, pieces)
}

fn repeated(pieces: &Pieces, prefix: &str) -> usize {
    pieces.borrow().iter().filter(|((file, _), times)| file.starts_with(prefix) && **times > 1).count()
}

/// Takes a checkpoint, and returns the number of checkpoints that the node keeps.
fn kept_checkpoints(sim: &mut Script, node: usize) -> usize {
    checkpoint(sim, node);
    sim.files(node, "checkpoints", ".checkpoint").len()
}

#[test]
fn p1_lagging_follower_catches_up_from_snapshot() {
    let (mut sim, leader, behind) = lagging(5);
    assert_eq!(peer_state(&sim, leader, behind), PeerState::Silent);

    sim.heal();
    sim.expect_within(2000, |sim| peer_state(sim, leader, behind) == PeerState::CatchUpRequired);
    assert_eq!((sim.leader(), sim.node(leader).quorum_state()), (Some(leader), 1));
    sim.expect_within(10_000, |sim| installed(sim, behind) == 1);
    sim.expect_within(3000, |sim| peer_state(sim, leader, behind) == PeerState::Current);

    sim.run_for(500);
    sim.kill(behind);
    sim.start(behind);
    sim.run_for(500);
    sim.end();
}

#[test]
fn p12_leader_that_cannot_checkpoint_transfers() {
    for is_full in [true, false] {
        let (mut sim, leader, behind) = lagging(6);
        if is_full {
            set_disk_low(&mut sim, leader, true);
        } else {
            sim.slow_journal(leader, 60_000);
            sim.stall_segments(leader);
        }
        sim.run_for(200);

        let confirmed = sim.confirmed();
        sim.heal();
        sim.expect_within(5000, |sim| installed(sim, behind) > 0 && sim.confirmed() > confirmed);
    }
}

#[test]
fn p1_install_survives_crashes() {
    let sample = Sample::one_in(3);
    let mut crashes = 0;

    // An install takes about 30 disk operations. The node's next writes trigger the later crashes.
    for operation in sample.of(0..45) {
        let (mut sim, topic, leader) = idle(Settings { peer_lag_bytes: 3000, ..short_log(7) }, 1);
        let [behind, _] = followers(leader);
        sim.add_producer(topic, 4000);
        sim.add_consumer(topic);
        sim.run_for(300);

        sim.arm_at(behind, Site::Install, operation, if operation % 2 == 0 { KILL } else { POWER_LOSS });
        sim.cut(Shape::Alone, behind);
        sim.run_for(400);
        sim.heal();

        sim.expect_within(10_000, |sim| installed(sim, behind) > 0 || !sim.is_armed(behind));
        crashes += u64::from(sim.run_until(300, |sim| !sim.is_armed(behind)));
        sim.end();
    }
    assert!(crashes >= sample.share(31), "{crashes}");
}

#[test]
fn fetch_keeps_complete_files_after_crash() {
    let (mut sim, _, behind, pieces) = fetching(8);
    sim.expect_within(5000, |_| pieces.borrow().len() >= 6);
    sim.arm_at(behind, Site::Fetch, 0, KILL);
    sim.expect_within(5000, |sim| !sim.is_up(behind));

    sim.expect_within(20_000, |sim| installed(sim, behind) == 1);
    assert!(repeated(&pieces, "") <= 2, "only the pieces being written and in flight: {pieces:?}");
    sim.end();
}

#[test]
fn snapshot_is_pinned_during_fetch() {
    let (mut sim, leader, behind, pieces) = fetching(9);
    checkpoint(&mut sim, leader);
    assert_eq!(kept_checkpoints(&mut sim, leader), 2, "the newest, and the one that is fetched");

    sim.expect_within(20_000, |sim| installed(sim, behind) == 1);
    let rounds =
        pieces.borrow().keys().filter(|(file, offset)| file.starts_with("checkpoints") && *offset == 0).count();
    assert_eq!(rounds, 1);

    sim.settings_mut().peer_us = 400;
    sim.stop_producers();
    sim.run_for(11_000);
    assert_eq!(kept_checkpoints(&mut sim, leader), 1);
    sim.end();
}

#[test]
fn lost_follower_is_not_awaited() {
    let (mut sim, leader, behind, _) = fetching(10);
    sim.kill(behind);
    assert_eq!(kept_checkpoints(&mut sim, leader), 2);

    sim.stop_producers();
    sim.run_for(11_000);
    assert_eq!(kept_checkpoints(&mut sim, leader), 1, "a pin lasts 10 s");

    sim.settings_mut().peer_us = 400;
    sim.start(behind);
    sim.expect_within(10_000, |sim| installed(sim, behind) == 1);
    sim.end();
}

#[test]
fn p12_new_leaders_snapshot_reuses_fetched_files() {
    let (mut sim, leader, behind, pieces) = fetching(11);
    sim.expect_within(2000, |_| pieces.borrow().len() >= 6);
    sim.strike(leader, FaultKind::Kill { down_ms: 3000 });

    sim.expect_within(30_000, |sim| installed(sim, behind) == 1);
    assert!(repeated(&pieces, "topics") <= 8, "only the files that grew, and pieces in flight: {pieces:?}");

    sim.settings_mut().peer_us = 400;
    sim.end();
}

#[test]
fn two_followers_fetch_at_once() {
    let (mut sim, leader, first) = loaded(Settings { nodes: 5, ..short_log(12) }, 500);
    let second = (leader + 3) % 5;
    sim.cut(Shape::Alone, first);
    sim.cut(Shape::Alone, second);
    sim.run_for(1500);

    sim.heal();
    sim.expect_within(20_000, |sim| installed(sim, first) > 0 && installed(sim, second) > 0);
    sim.end();
}
