//! Mixed builds: the `apply` version rises once all nodes support it, and a build that is too old stops and reports why (P11).

use mortarmq_node::PeerFrame;
use mortarmq_replica::{CatchUpBody, CatchUpMessage, Snapshot};
use mortarmq_shard::{APPLY_VERSION_MAX, APPLY_VERSION_MIN};
use mortarmq_sim::plan::Settings;
use mortarmq_sim::script::Script;

use crate::support::{checkpoint_all, idle, installed};

const OLD: u32 = APPLY_VERSION_MIN;
const NEW: u32 = APPLY_VERSION_MAX;

/// A cluster of the previous release, under load.
fn working(settings: Settings) -> Script {
    let (mut sim, topic, _) = idle(Settings { apply_version: OLD.into(), ..settings }, 1);
    sim.add_producer(topic, 20_000);
    sim.add_consumer(topic);
    sim
}

/// Restarts each node in turn as a build that supports apply versions up to `version`.
fn replace_builds(sim: &mut Script, nodes: &[usize], version: u32) {
    for &node in nodes {
        sim.kill(node);
        sim.set_apply_version(node, version);
        sim.start(node);
        sim.run_for(2000);
    }
}

fn active_versions(sim: &Script) -> Vec<u32> {
    sim.nodes().filter_map(|node| sim.apply_version(node)?.try_into().ok()).collect()
}

/// Node 2 is down and back on its old build. The others raise the version based on its newer build's last report.
fn left_behind(settings: Settings) -> Script {
    let mut sim = working(settings);
    replace_builds(&mut sim, &[0, 1], NEW);
    sim.kill(2);
    sim.run_for(2000);

    let leader = sim.leader().unwrap();
    let [from, to] = [2, leader].map(|node| (node as u64) << 32 | 1);
    let epoch = sim.node(leader).position().epoch;
    let word = CatchUpBody::Supports { apply_version: NEW };
    let report = Box::new(CatchUpMessage { from, to, epoch, snapshot: Snapshot::default(), word });
    sim.with_node(leader, |node, now| node.handle_peer_frame(now, PeerFrame::CatchUp(report)));
    sim.expect_within(1000, |sim| active_versions(sim) == [NEW; 2]);
    sim
}

#[test]
fn version_rises_once_all_nodes_support_it() {
    let mut sim = working(Script::settings(61));
    for (node, supported, expected) in [(0, NEW + 1, OLD), (1, NEW + 1, OLD), (2, NEW, NEW), (2, NEW + 1, NEW + 1)] {
        replace_builds(&mut sim, &[node], supported);
        assert_eq!(active_versions(&sim), [expected; 3], "node {node} supports {supported}");
    }
    sim.end();
}

#[test]
fn silent_node_holds_old_data_at_the_previous_release() {
    let (mut sim, topic, _) = idle(Settings { apply_version: 1, ..Script::settings(61) }, 1);
    sim.add_producer(topic, 20_000);
    sim.add_consumer(topic);
    sim.run_for(500);

    for node in 0..3 {
        sim.kill(node);
        sim.set_apply_version(node, NEW);
    }
    sim.start(0);
    sim.start(1);
    sim.run_for(5000);
    assert_eq!(active_versions(&sim), [OLD; 2]);

    sim.start(2);
    sim.expect_within(3000, |sim| active_versions(sim) == [NEW; 3]);
    sim.end();
}

#[test]
fn rollback_holds_version_back() {
    let mut sim = working(Script::settings(61));
    replace_builds(&mut sim, &[0, 1], NEW);
    replace_builds(&mut sim, &[2], OLD);

    let other = 1 - sim.leader().unwrap();
    replace_builds(&mut sim, &[other], OLD);
    replace_builds(&mut sim, &[2], NEW);

    assert_eq!(active_versions(&sim), [OLD; 3]);
    sim.end();
}

#[test]
fn p11_old_build_refuses_journal_and_checkpoint() {
    for has_checkpoint in [false, true] {
        let mut sim = working(Script::settings(61));
        replace_builds(&mut sim, &[0, 1, 2], NEW);
        if has_checkpoint {
            sim.stop_producers();
            sim.run_for(3000);
            checkpoint_all(&mut sim);
        }

        sim.kill(0);
        sim.set_apply_version(0, OLD);
        let error = sim.start_error(0);
        assert!(error.contains(&format!("apply_version {NEW}, and this build supports up to {OLD}")), "{error}");

        sim.set_apply_version(0, NEW);
        sim.end();
    }
}

#[test]
#[should_panic(expected = "P11: the cluster has apply_version 6")]
fn p11_old_build_stops_at_raised_version() {
    let mut sim = left_behind(Script::settings(61));
    sim.start(2);
    sim.run_for(3000);
}

#[test]
#[should_panic(expected = "P11: the cluster has apply_version 6")]
fn p11_old_build_installs_no_snapshot() {
    let mut sim = left_behind(Settings { peer_lag_bytes: 100_000, ..Script::settings(61) });
    sim.run_for(15_000);
    sim.start(2);
    sim.run_until(5000, |sim| installed(sim, 2) > 0);
}
