//! Tests of three voters under faults: one leader per epoch, one history, no committed entry lost, and deterministic replay.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::cluster::{Cluster, Options};

fn options(seed: u64) -> Options {
    Options { seed, faults_ms: 15_000, disk_lies: false }
}

#[test]
#[ignore = "slow"]
fn p1_p10_p12_one_history_survives_drops_crashes_partitions_and_slow_disks() {
    // The cluster checks invariants after every step. This test only asserts that the runs covered enough.
    let (mut epochs, mut crashes, mut acknowledged, mut reads) = (0, 0, 0, 0);
    for seed in 1..=12 {
        println!("MORTARMQ_SEED={seed} cargo test --test replica a_chosen_seed -- --ignored");
        let cluster = Cluster::run(options(seed));
        epochs += cluster.leaders.len();
        crashes += cluster.crashes;
        acknowledged += cluster.acknowledged;
        reads += cluster.reads;
    }
    println!("{epochs} epochs, {crashes} crashes, {acknowledged} acknowledged, {reads} reads");
    assert!(epochs > 60 && crashes > 100 && acknowledged > 10_000 && reads > 1000);
}

/// Runs the seed in `MORTARMQ_SEED`, or an arbitrary default, to debug a failure.
#[test]
#[expect(clippy::disallowed_methods, reason = "the seed of a test comes from outside")]
#[ignore = "slow"]
fn a_chosen_seed_runs_alone() {
    let seed = std::env::var("MORTARMQ_SEED").map_or(13, |text| text.parse().expect("MORTARMQ_SEED is a number"));
    let cluster = Cluster::run(options(seed));
    println!("seed {seed}: {} acknowledged, trace {:016x}", cluster.acknowledged, cluster.trace);
}

#[test]
#[ignore = "slow"]
fn the_same_seed_replays_bit_for_bit_and_another_does_not() {
    let trace = |seed| Cluster::run(Options { faults_ms: 6_000, ..options(seed) }).trace;
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5), trace(6));
}

#[test]
#[ignore = "slow"]
fn the_checks_catch_a_disk_that_calls_persisted_what_is_not() {
    // Prove that the checks can fail: repeat the runs with a planted bug that acknowledges an append before its fsync.
    let caught = (1..=6).filter(|seed| {
        let lying = Options { disk_lies: true, ..options(*seed) };
        catch_unwind(AssertUnwindSafe(|| Cluster::run(lying))).is_err()
    });
    assert_eq!(caught.count(), 6);
}

#[test]
fn the_first_leader_is_elected_by_place_and_nobody_else_stands() {
    let mut cluster = Cluster::new(Options { faults_ms: 0, ..options(1) });
    cluster.run_for(1000);
    // In epoch 0 the first replica has the shortest timeout, 500 ms.
    assert_eq!((cluster.leader(), cluster.leaders.len()), (Some(0), 1));
    cluster.run_for(5000);
    assert_eq!(cluster.leaders.len(), 1, "a quiet cluster keeps its leader");
}

#[test]
fn p12_a_cut_off_leader_is_replaced_within_two_seconds_and_answers_no_read() {
    let mut cluster = Cluster::new(Options { faults_ms: 0, ..options(2) });
    cluster.run_for(2000);
    let old = cluster.leader().unwrap();
    cluster.cut_off(Some(old));
    cluster.run_for(2000);
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    let acknowledged = cluster.acknowledged;
    // Any read that the old leader answered meanwhile would be stale. The cluster checks for that.
    cluster.run_for(500);
    assert!(cluster.acknowledged > acknowledged);
    cluster.cut_off(None);
    cluster.run_for(1000);
    assert_eq!(cluster.leaders.len(), 2, "the old leader comes back without disturbing the new one");
    assert!(cluster.nodes[old].height + 50 > cluster.height(), "and catches up");
}

#[test]
fn rule_2_a_leader_whose_disk_hangs_hands_the_office_over_and_commits_go_on() {
    let mut cluster = Cluster::new(Options { faults_ms: 0, ..options(3) });
    cluster.run_for(2000);
    let old = cluster.leader().unwrap();
    cluster.nodes[old].disk_hangs = true;
    cluster.run_for(1500);
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    let acknowledged = cluster.acknowledged;
    cluster.run_for(500);
    assert!(cluster.acknowledged > acknowledged);
}

#[test]
#[ignore = "slow"]
fn rule_2_a_leader_stays_while_its_majority_hangs_too() {
    let mut cluster = Cluster::new(Options { faults_ms: 0, ..options(4) });
    cluster.run_for(2000);
    let leader = cluster.leader().unwrap();
    for place in [leader, (leader + 1) % 3] {
        cluster.nodes[place].disk_hangs = true;
    }
    cluster.run_for(3000);
    assert_eq!((cluster.leader(), cluster.leaders.len()), (Some(leader), 1));
    let acknowledged = cluster.acknowledged;
    for node in &mut cluster.nodes {
        node.disk_hangs = false;
    }
    cluster.run_for(1000);
    assert!(cluster.acknowledged > acknowledged, "nothing was lost and all goes on");
}

#[test]
#[ignore = "slow"]
fn p12_who_stands_aside_hands_over_and_is_not_elected_again_but_votes() {
    let mut cluster = Cluster::new(Options { faults_ms: 0, ..options(5) });
    cluster.run_for(2000);
    let leaving = cluster.leader().unwrap();
    cluster.nodes[leaving].stand_aside();
    cluster.run_for(500);
    let second = cluster.leader().unwrap();
    assert_ne!(second, leaving, "the office is handed over");
    // Partition each of the others in turn. The remaining one needs the leaving node's vote, whichever has the shortest timeout.
    // If only the leaving node has every committed entry, it leads until the remaining one catches up.
    for lost in [second, 3 - leaving - second, second] {
        cluster.cut_off(Some(lost));
        cluster.run_for(4000);
        assert_eq!(cluster.leader(), Some(3 - leaving - lost));
        cluster.cut_off(None);
        cluster.run_for(500);
    }
    let acknowledged = cluster.acknowledged;
    cluster.run_for(500);
    assert!(cluster.acknowledged > acknowledged);
}
