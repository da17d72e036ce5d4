//! Readmission under load of a node that lost its data: it counts toward the quorum only once promoted, the membership change
//! survives a leader change, and any earlier incarnation of the node is ignored.

use mortarmq_admin_api::NodeView;
use mortarmq_node::{AdminOperation, ErrorCode, NodeAddresses, NodeChange, NodeEdit, Peer, QueryResponse, SizeRule};
use mortarmq_shard::APPLY_VERSION_MAX;
use mortarmq_sim::plan::{Settings, Shape};
use mortarmq_sim::script::Script;
use mortarmq_util::testing::Sample;
use std::assert_matches;

use super::rebuild::{lose_journal, rebuild};
use crate::support::{POWER_LOSS, checkpoint, confirmed_in, followers, idle, installed, loaded, node_id, short_log};

/// A new node catches up from a snapshot.
fn by_snapshot(seed: u64) -> Settings {
    Settings { checkpoint_after_bytes: 1_500_000, ..short_log(seed) }
}

/// Starts a node, and has the leader readmit it as soon as it asks.
fn readmit(sim: &mut Script, node: usize) {
    sim.start(node);
    for _ in 0..200 {
        sim.run_for(110);
        let leader = sim.wait_for_leader();
        let id = sim.admin(leader, AdminOperation::Readmit { node: node_id(node) });
        if let Ok(response) = sim.response(id, 4000).result {
            assert_matches!(response, QueryResponse::Nodes(_));
            return;
        }
    }
    panic!("P12: node {node} is not readmitted");
}

#[track_caller]
fn wait_for_voters(sim: &mut Script) {
    sim.expect_within(20_000, |sim| {
        let members = sim.leader().map(|leader| sim.node(leader).cluster_view().members).unwrap_or_default();
        members.len() == 3 && members.iter().all(|member| member.role == "voter")
    });
}

#[track_caller]
fn expect_refusal(sim: &mut Script, asked: usize, node: usize, code: ErrorCode, text: &str) {
    let id = sim.admin(asked, AdminOperation::Readmit { node: node_id(node) });
    let failure = sim.response(id, 5000).result.unwrap_err();
    assert!(failure.code == code && failure.message.contains(text), "{failure:?}");
}

/// Asks for admission on behalf of a process that is not simulated.
fn request_admission(sim: &mut Script, leader: usize, node: usize, data_incarnation: u32, apply_version: u32) {
    let peer = Peer { node_id: node_id(node), data_incarnation };
    sim.with_node(leader, |leader, now| leader.handle_admission_request(now, peer, apply_version));
}

fn view(sim: &Script, leader: usize, node: usize) -> NodeView {
    sim.node(leader).cluster_view().members.into_iter().find(|member| usize::from(member.id) == node).unwrap()
}

#[test]
fn rule_4_readmission_restores_fault_tolerance() {
    for settings in Sample::one_in(2).of([Script::settings(91), by_snapshot(92)]) {
        let (mut sim, leader, node) = loaded(settings, 1500);
        sim.wipe(node);
        sim.start(node);
        sim.run_for(1000);
        assert!(!sim.is_up(node), "it waits to be readmitted");

        let confirmed = sim.confirmed();
        readmit(&mut sim, node);
        wait_for_voters(&mut sim);
        assert!(sim.confirmed() > confirmed);
        let found = view(&sim, leader, node);
        assert!(found.incarnation > 1 && found.reached, "{found:?}");

        for other in followers(node) {
            sim.kill(other);
            sim.wait_for_leader();
            assert!(confirmed_in(&mut sim, 1500) > 0, "without node {other}");
            sim.start(other);
            sim.run_for(1500);
        }
        sim.end();
    }
}

#[test]
fn p12_readmission_forces_newer_checkpoint() {
    let (mut sim, leader, node) = loaded(by_snapshot(102), 2500);
    sim.stop_producers();
    sim.settings_mut().forget_permille = 0;
    sim.settings_mut().late_permille = 0;
    sim.run_for(10_000);
    checkpoint(&mut sim, leader);

    sim.wipe(node);
    readmit(&mut sim, node);
    wait_for_voters(&mut sim);
    assert!(installed(&sim, node) > 0);
    sim.end();
}

#[test]
fn p1_learner_acks_count_after_promotion() {
    let (mut sim, leader, node) = loaded(Script::settings(93), 1500);
    let third = 3 - leader - node;
    sim.wipe(node);
    readmit(&mut sim, node);

    // The learner has no data yet, and is no majority with the leader.
    sim.kill(third);
    sim.run_for(700);
    assert_eq!(confirmed_in(&mut sim, 1500), 0);
    assert_eq!(view(&sim, leader, node).role, "learner");

    sim.start(third);
    wait_for_voters(&mut sim);
    sim.end();
}

#[test]
fn p12_readmission_survives_failover() {
    for (seed, delay_ms) in [(94, 40), (95, 150), (96, 1)] {
        let (mut sim, leader, node) = loaded(by_snapshot(seed), 1500);
        sim.wipe(node);
        readmit(&mut sim, node);
        sim.run_for(delay_ms);

        sim.lose_power(leader);
        sim.run_for(2000);
        sim.start(leader);
        wait_for_voters(&mut sim);
        sim.end();
    }
}

#[test]
fn rule_4_old_incarnation_is_fenced() {
    let (mut sim, leader, node) = loaded(Script::settings(98), 1500);
    let old = sim.wipe(node);
    readmit(&mut sim, node);
    wait_for_voters(&mut sim);

    // Real links would reject the old incarnation. Here its messages alone must get it rejected.
    let new = sim.replace_disk(node, old.after_power_loss(1));
    let epoch = sim.node(leader).position().epoch;
    sim.start(node);
    sim.run_for(3000);
    assert!(!sim.node(node).is_ready());
    assert_eq!(sim.node(leader).position().epoch, epoch);

    sim.cut(Shape::Alone, leader);
    sim.run_for(3000);
    assert!(sim.leader().is_none_or(|other| other == leader), "its vote does not count");

    sim.replace_disk(node, new);
    sim.end();
}

#[test]
fn rule_4_readmission_survives_crashes() {
    let sample = Sample::one_in(4);
    let mut crashes = 0;
    for operation in sample.of((0..48).step_by(3)) {
        let (mut sim, _, node) = loaded(by_snapshot(99), 1500);
        sim.wipe(node);
        sim.arm(node, operation, POWER_LOSS);

        readmit(&mut sim, node);
        wait_for_voters(&mut sim);
        crashes += u64::from(!sim.is_armed(node));
        sim.run_for(300);
        sim.end();
    }
    assert!(crashes >= sample.share(9), "{crashes}");
}

#[test]
fn rule_4_invalid_readmission_is_rejected() {
    let (mut sim, leader, node) = loaded(Script::settings(100), 1500);
    let third = 3 - leader - node;
    let fenced = ErrorCode::MutationFenced;
    expect_refusal(&mut sim, leader, 7, ErrorCode::MalformedPayload, "whose nodes are 0, 1, 2");
    expect_refusal(&mut sim, leader, leader, fenced, "is the leader and has its data");
    expect_refusal(&mut sim, leader, node, fenced, "is running and has its data");
    expect_refusal(&mut sim, third, node, ErrorCode::ReadOnlyDegraded, "");

    sim.wipe(node);
    sim.run_for(1000);
    expect_refusal(&mut sim, leader, node, fenced, "has not requested readmission");

    request_admission(&mut sim, leader, node, 500, APPLY_VERSION_MAX);
    request_admission(&mut sim, leader, node, 600, APPLY_VERSION_MAX);
    expect_refusal(&mut sim, leader, node, fenced, "2 processes");
    sim.run_for(4000);

    request_admission(&mut sim, leader, third, 500, APPLY_VERSION_MAX);
    expect_refusal(&mut sim, leader, third, fenced, "another process requests readmission under its id");

    // An immediate repeat succeeds as already done. Later, the node is treated like any other.
    readmit(&mut sim, node);
    wait_for_voters(&mut sim);
    readmit(&mut sim, node);
    sim.run_for(4000);
    expect_refusal(&mut sim, leader, node, fenced, "is running and has its data");
    sim.end();
}

#[test]
fn rule_4_wiped_learner_is_replaced_without_voting() {
    let (mut sim, leader, node) = loaded(Script::settings(103), 1500);
    sim.wipe(node);
    readmit(&mut sim, node);
    let second = view(&sim, leader, node);

    sim.wipe(node);
    sim.run_for(1000);
    let still = view(&sim, leader, node);
    assert_eq!((&*second.role, &*still.role, still.incarnation), ("learner", "learner", second.incarnation));

    let confirmed = sim.confirmed();
    readmit(&mut sim, node);
    wait_for_voters(&mut sim);
    assert!(view(&sim, leader, node).incarnation > second.incarnation);
    assert!(sim.confirmed() > confirmed);
    sim.end();
}

#[test]
fn rule_4_repeated_readmission_survives_corruption() {
    let (mut sim, leader, node) = loaded(by_snapshot(101), 1500);
    for _ in 0..2 {
        let before = view(&sim, leader, node).incarnation;
        sim.wipe(node);
        readmit(&mut sim, node);
        wait_for_voters(&mut sim);
        assert!(view(&sim, leader, node).incarnation > before);
        sim.run_for(500);
    }

    lose_journal(&mut sim, node);
    rebuild(&mut sim, node);
    sim.run_for(1000);

    sim.kill(leader);
    sim.wait_for_leader();
    sim.run_for(1000);
    sim.end();
}

#[test]
fn p11_old_build_is_not_readmitted() {
    for (active, supported) in [(2, 1), (3, 1), (3, 2)] {
        let (mut sim, _, leader) = idle(Settings { apply_version: u64::from(active), ..Script::settings(95) }, 1);
        let [node, _] = followers(leader);
        sim.wipe(node);
        sim.set_apply_version(node, supported);
        sim.start(node);
        sim.run_for(1000);

        let text = format!("apply_version {active}, and its release supports up to {supported}");
        expect_refusal(&mut sim, leader, node, ErrorCode::UpgradeRequired, &text);

        sim.set_apply_version(node, active);
        readmit(&mut sim, node);
        wait_for_voters(&mut sim);
    }
}

#[test]
fn p11_old_build_is_not_added() {
    let (mut sim, _, leader) = idle(Script::settings(96), 1);
    let entry = |node| (node_id(node), NodeAddresses { peer: format!("n{node}:1"), client: "c:1".into(), http: None });
    let edit = NodeEdit::Resize { add: vec![entry(3)], remove: Vec::new(), sizes: SizeRule::Any, are_voters: false };
    let add = AdminOperation::Nodes(NodeChange {
        edit,
        configured: (0..3).map(entry).collect(),
        dry_run: false,
        shards: Vec::new(),
    });
    sim.admin(leader, add.clone());
    sim.run_for(500);

    request_admission(&mut sim, leader, 3, 500, 2);
    let repeat = sim.admin(leader, add);
    sim.run_for(500);

    let view = sim.node(leader).cluster_view();
    assert_eq!(view.members.len(), 3);
    assert!(view.changes[0].progress.contains("cannot apply the log"), "{view:?}");
    assert_eq!(sim.response(repeat, 0).result.unwrap_err().code, ErrorCode::UpgradeRequired);
}
