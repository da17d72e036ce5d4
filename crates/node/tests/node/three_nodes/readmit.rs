//! Readmission under load of a node that lost its data: it counts toward the quorum only once promoted, the membership change
//! survives a leader change, and any earlier incarnation of the node is ignored.

use std::collections::BTreeMap;
use std::path::Path;

use mortarmq_admin_api::NodeView;
use mortarmq_node::drive::{
    DataState, PeerReport, Step, find_as_peer, next_incarnation, next_step, persist_readmission_request,
};
use mortarmq_node::{
    AdminOperation, ErrorCode, Node, NodeAddresses, NodeChange, NodeEdit, Peer, QueryResponse, SizeRule,
};
use mortarmq_shard::APPLY_VERSION_MAX;
use mortarmq_storage::{Disk, Identity, IdentityState, MemoryDisk};
use mortarmq_types::NodeId;
use mortarmq_util::error_chain;
use mortarmq_util::testing::Sample;

use super::rig::machine::{CLUSTER, DATA_DIR, NodeOptions, node_id};
use super::rig::net::Shape;
use super::rig::setup::{OPTIONS, loaded};
use super::rig::world::{Event, World};

impl World {
    /// Replaces the machine's disk with an empty one, and returns the old disk.
    pub(crate) fn wipe(&mut self, node: usize) -> MemoryDisk {
        self.kill(node);
        self.machines[node].is_wiped = true;
        std::mem::replace(&mut self.machines[node].disk, MemoryDisk::new())
    }

    /// A wiped node queries all reachable running nodes and acts on their reports. It starts once it is admitted.
    pub(crate) fn join(&mut self, node: usize) {
        if self.machines[node].process.is_some() || !self.machines[node].is_wiped {
            return;
        }
        let entered = self.try_to_join(node);
        match entered {
            Ok(true) => {
                self.machines[node].is_wiped = false;
                self.start(node);
            }
            Ok(false) => self.at(100_000, Event::Enter { node }),
            Err(error) => {
                let may_crash = std::mem::take(&mut self.machines[node].crash_anywhere);
                assert!(may_crash, "node {node}: {error}");
                self.lose_power(node);
                self.at(50_000, Event::Enter { node });
            }
        }
    }

    fn try_to_join(&mut self, node: usize) -> Result<bool, String> {
        let (disk, dir) = (self.machines[node].disk.clone(), Path::new(DATA_DIR));
        let ids: Vec<NodeId> = (0..self.machines.len()).map(node_id).collect();
        let mut identity = find_as_peer(&disk, dir, node_id(node), &ids).map_err(|error| error_chain(&error))?;
        let own = match &identity {
            None => (DataState::Empty, 0),
            Some(Identity { state: IdentityState::Asks, incarnation, .. }) => {
                (DataState::AwaitingAdmission(CLUSTER), *incarnation)
            }
            Some(Identity { state: IdentityState::Promise, incarnation, .. }) => {
                (DataState::PendingBootstrap(CLUSTER), *incarnation)
            }
            Some(Identity { incarnation, .. }) => (DataState::Established(CLUSTER), *incarnation),
        };
        let heard = self.reports_for(node, own);
        let others: Vec<NodeId> = ids.iter().copied().filter(|id| *id != node_id(node)).collect();
        let failed = |error: &dyn std::error::Error| error_chain(error);
        match next_step(node_id(node), own, &others, &heard) {
            Step::RequestAdmission { cluster, above } => {
                let requested = next_incarnation(above, self.random.next_u64() as u32).expect("far from the last");
                match &mut identity {
                    None => {
                        persist_readmission_request(&disk, dir, node_id(node), &ids, (cluster, requested))
                            .map_err(|e| failed(&e))?;
                    }
                    Some(identity) => identity.ask_as(&disk, dir, requested).map_err(|error| failed(&error))?,
                }
                Ok(false)
            }
            Step::Admitted => {
                let identity = identity.as_mut().expect("it asks");
                identity.admit(&disk, dir).map_err(|error| failed(&error))?;
                Ok(false)
            }
            Step::Begin(_) => Ok(true),
            Step::AwaitAdmission(_) | Step::Wait(_) => Ok(false),
            step @ (Step::PersistBootstrap(_) | Step::Stop(_)) => panic!("node {node}: {step:?}"),
        }
    }

    /// Collects the other nodes' reports for a node that requests admission. They record the request.
    fn reports_for(&mut self, node: usize, (state, incarnation): (DataState, u32)) -> BTreeMap<NodeId, PeerReport> {
        let apply_version_max = self.machines[node].apply_version_max;
        let mut heard = BTreeMap::new();
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            if self.net.carry(node, other).is_empty() || self.net.carry(other, node).is_empty() {
                continue;
            }
            let now = self.now(other);
            let Some(found) = self.node_mut(other) else { continue };
            if matches!(state, DataState::AwaitingAdmission(_)) {
                found.handle_admission_request(
                    now,
                    Peer { node_id: node_id(node), data_incarnation: incarnation },
                    apply_version_max,
                );
            }
            let requester_incarnation = view(found, node).incarnation;
            heard.insert(node_id(other), PeerReport { state: DataState::Established(CLUSTER), requester_incarnation });
            self.dispatch(other);
        }
        heard
    }

    /// Has the leader readmit a node as soon as that node requests it.
    fn readmit(&mut self, node: usize) {
        for _ in 0..200 {
            self.run_for(100);
            let Some(leader) = self.leader() else { continue };
            let number = self.act(leader, AdminOperation::Readmit { node: node_id(node) });
            self.run_until(4000, |world| world.answers.contains_key(&number));
            match self.answers.get(&number).map(|response| &response.result) {
                Some(Ok(QueryResponse::Nodes(_))) => return,
                Some(Ok(other)) => panic!("{other:?}"),
                Some(Err(_)) | None => {}
            }
        }
        panic!("P12: node {node} is not readmitted");
    }

    /// Waits until all nodes are voters and know it.
    fn wait_for_voters(&mut self) {
        let all_vote = |world: &Self| {
            let Some(leader) = world.leader() else { return false };
            let members = world.node(leader).expect("it leads").cluster_view().members;
            members.len() == world.machines.len() && members.iter().all(|member| member.role == "voter")
        };
        assert!(self.run_until(20_000, all_vote), "P12: {:?}", self.leader().map(|leader| self.cluster(leader)));
    }

    fn cluster(&self, node: usize) -> Vec<NodeView> {
        self.node(node).expect("it runs").cluster_view().members
    }

    fn refusal(&mut self, node: usize, readmitted: usize) -> (ErrorCode, String) {
        let number = self.act(node, AdminOperation::Readmit { node: node_id(readmitted) });
        assert!(self.run_until(5000, |world| world.answers.contains_key(&number)));
        let failure = self.answers[&number].result.as_ref().expect_err("it cannot be readmitted");
        (failure.code, failure.message.clone())
    }
}

/// One node's view of another.
fn view(found: &Node, node: usize) -> NodeView {
    let members = found.cluster_view().members;
    members.into_iter().find(|member| usize::from(member.id) == node).expect("a member")
}

/// Keeps little log in memory, so a new node catches up from a snapshot.
const BY_SNAPSHOT: NodeOptions =
    NodeOptions { peer_lag_bytes: 20_000, checkpoint_after_bytes: 1_500_000, journal_keep_bytes: 0, ..OPTIONS };

#[test]
fn rule_4_readmission_restores_fault_tolerance() {
    for (seed, options) in Sample::one_in(2).of([(91, OPTIONS), (92, BY_SNAPSHOT)]) {
        let (mut world, leader, node) = loaded(seed, options);
        let third = 3 - leader - node;
        world.wipe(node);
        world.start(node);
        world.run_for(1000);
        assert!(world.node(node).is_none(), "it waits to be readmitted");
        let confirmed = world.record.published_us.len();
        world.readmit(node);
        world.wait_for_voters();
        assert!(world.record.published_us.len() > confirmed, "publishes went on meanwhile");
        let found = view(world.node(leader).expect("it leads"), node);
        assert!(found.incarnation > 1 && found.reached, "{found:?}");
        // Kill each of the other two nodes in turn.
        for gone in [third, leader] {
            world.kill(gone);
            assert!(world.run_until(5000, |world| world.leader().is_some_and(|other| other != gone)), "{seed} {gone}");
            let confirmed = world.record.published_us.len();
            world.run_for(1500);
            assert!(world.record.published_us.len() > confirmed, "{seed}: without node {gone}");
            world.start(gone);
            world.run_for(1500);
        }
        world.end();
    }
}

#[test]
fn p12_readmission_forces_newer_checkpoint() {
    let (mut world, leader, node) = loaded(102, BY_SNAPSHOT);
    world.run_for(1000);
    world.wind_down();
    world.run_for(3000);
    let now = world.now(leader);
    world.node_mut(leader).expect("it leads").handle_checkpoint_request(now);
    world.dispatch(leader);
    world.run_for(200);
    world.wipe(node);
    world.start(node);
    world.readmit(node);
    world.wait_for_voters();
    assert!(world.node(node).expect("it runs").installed_snapshots() > 0, "by files");
    world.end();
}

#[test]
fn p1_learner_acks_count_after_promotion() {
    let (mut world, leader, node) = loaded(93, OPTIONS);
    let third = 3 - leader - node;
    world.wipe(node);
    world.start(node);
    world.readmit(node);
    // Kill the third node before the learner has any data. A learner and the leader are not a majority.
    world.kill(third);
    world.run_for(700);
    let confirmed = world.record.published_us.len();
    world.run_for(1500);
    let role = view(world.node(leader).expect("it runs"), node).role;
    if role == "learner" {
        assert_eq!(world.record.published_us.len(), confirmed, "nothing is confirmed");
        world.record.reach("nothing by a learner");
    }
    world.start(third);
    world.wait_for_voters();
    assert!(world.record.reached.contains_key("nothing by a learner"), "{role}");
    world.end();
}

#[test]
fn p12_readmission_survives_failover() {
    for seed in 94..97 {
        let (mut world, leader, node) = loaded(seed, BY_SNAPSHOT);
        world.wipe(node);
        world.start(node);
        world.readmit(node);
        world.run_for(world_pause(seed));
        world.lose_power(leader);
        world.run_for(2000);
        world.start(leader);
        world.wait_for_voters();
        world.end();
    }
}

/// The delay between the admission and the loss of the leader.
const fn world_pause(seed: u64) -> u64 {
    [1, 40, 150][(seed % 3) as usize]
}

#[test]
fn rule_4_old_incarnation_is_fenced() {
    let (mut world, leader, node) = loaded(98, OPTIONS);
    let old = world.wipe(node);
    world.start(node);
    world.readmit(node);
    world.wait_for_voters();
    world.kill(node);
    let new = std::mem::replace(&mut world.machines[node].disk, old.after_power_loss(1));
    // It starts as its old incarnation. Real links would reject it; here its messages alone must get it rejected.
    world.start(node);
    let epoch = world.node(leader).expect("it runs").position().epoch;
    world.run_for(3000);
    assert!(!world.node(node).expect("it runs").is_ready());
    assert_eq!(world.node(leader).expect("it runs").position().epoch, epoch, "it disturbs nobody");
    // Its vote does not count either.
    world.net.cut(Shape::Alone(leader));
    world.run_for(3000);
    assert!(world.leader().is_none_or(|other| other == leader));
    world.net.heal();
    world.kill(node);
    world.machines[node].disk = new;
    world.start(node);
    world.end();
}

#[test]
fn rule_4_readmission_survives_crashes() {
    let (sample, mut met) = (Sample::one_in(4), 0);
    for operation in sample.of((0..48).step_by(3)) {
        let (mut world, _, node) = loaded(99, BY_SNAPSHOT);
        world.wipe(node);
        let disk = world.machines[node].disk.clone();
        disk.crash_at(operation + 1);
        world.machines[node].crash_anywhere = true;
        world.start(node);
        world.readmit(node);
        world.wait_for_voters();
        met += u64::from(!std::mem::take(&mut world.machines[node].crash_anywhere));
        world.run_for(300);
        world.end();
    }
    assert!(met >= sample.share(9), "{met}");
}

#[test]
fn rule_4_invalid_readmission_is_rejected() {
    let (mut world, leader, node) = loaded(100, OPTIONS);
    let third = 3 - leader - node;
    let fenced = |(code, text): (ErrorCode, String), message: &str| {
        assert_eq!(code, ErrorCode::MutationFenced, "{text}");
        assert!(text.contains(message), "{text}");
    };
    let (code, text) = world.refusal(leader, 7);
    assert_eq!(code, ErrorCode::MalformedPayload);
    assert!(text.contains("whose nodes are 0, 1, 2"), "{text}");
    fenced(world.refusal(leader, leader), "is the leader and has its data");
    fenced(world.refusal(leader, node), "is running and has its data");
    assert_eq!(world.refusal(third, node).0, ErrorCode::ReadOnlyDegraded, "another one has to be asked");
    world.wipe(node);
    world.run_for(1000);
    fenced(world.refusal(leader, node), "has not requested readmission");
    // Two processes with empty data directories request the same id, so the readmission is ambiguous.
    let now = world.now(leader);
    for data_incarnation in [500, 600] {
        let peer = Peer { node_id: node_id(node), data_incarnation };
        world.node_mut(leader).expect("it runs").handle_admission_request(now, peer, APPLY_VERSION_MAX);
    }
    fenced(world.refusal(leader, node), "2 processes");
    world.run_for(4000);
    // A request that uses the id of a running node.
    let now = world.now(leader);
    let peer = Peer { node_id: node_id(third), data_incarnation: 500 };
    world.node_mut(leader).expect("it runs").handle_admission_request(now, peer, APPLY_VERSION_MAX);
    fenced(world.refusal(leader, third), "another process requests readmission under its id");
    world.start(node);
    world.readmit(node);
    world.wait_for_voters();
    // An immediate repeat succeeds as already done. Later, the node is treated like any other.
    world.readmit(node);
    world.run_for(4000);
    fenced(world.refusal(leader, node), "is running and has its data");
    world.end();
}

#[test]
fn rule_4_wiped_learner_is_replaced_without_voting() {
    let (mut world, leader, node) = loaded(103, OPTIONS);
    world.wipe(node);
    world.start(node);
    world.readmit(node);
    let second = view(world.node(leader).expect("it leads"), node);
    // The node goes down before it has any data.
    world.wipe(node);
    world.run_for(1000);
    let still = view(world.node(leader).expect("it leads"), node);
    assert_eq!((&*second.role, &*still.role, still.incarnation), ("learner", "learner", second.incarnation));
    let confirmed = world.record.published_us.len();
    world.start(node);
    world.readmit(node);
    world.wait_for_voters();
    assert!(view(world.node(leader).expect("it leads"), node).incarnation > second.incarnation);
    assert!(world.record.published_us.len() > confirmed, "the two others went on");
    world.end();
}

#[test]
fn rule_4_repeated_readmission_survives_corruption() {
    let (mut world, leader, node) = loaded(101, BY_SNAPSHOT);
    let mut last = 1;
    for _ in 0..2 {
        world.wipe(node);
        world.start(node);
        world.readmit(node);
        world.wait_for_voters();
        let incarnation = view(world.node(leader).expect("it leads"), node).incarnation;
        assert!(incarnation > last);
        last = incarnation;
        world.run_for(500);
    }
    world.kill(node);
    let dir = Path::new(DATA_DIR).join("journal");
    let disk = &world.machines[node].disk;
    let names = disk.list(&dir).expect("a folder");
    let newest = names.iter().rfind(|name| name.ends_with(".journal")).expect("a journal");
    disk.flip_bit(&dir.join(newest), 3 * 4096 + 100, 5).expect("inside the file");
    world.start(node);
    assert!(world.node(node).is_some_and(Node::is_rejoining));
    assert!(world.run_until(10_000, |world| !world.node(node).is_some_and(Node::is_rejoining)));
    world.run_for(1000);
    world.kill(leader);
    assert!(world.run_until(5000, |world| world.leader().is_some_and(|other| other != leader)));
    world.run_for(1000);
    world.end();
}

#[test]
fn p11_old_build_is_not_readmitted() {
    for (active, supported) in [(2, 1), (3, 1), (3, 2)] {
        let mut world = World::with_apply_version(95, OPTIONS, active);
        let leader = world.wait_for_leader();
        let node = (leader + 1) % 3;
        world.run_for(2000);

        world.wipe(node);
        world.machines[node].apply_version_max = supported;
        world.start(node);
        world.run_for(1000);

        let (code, text) = world.refusal(leader, node);
        assert_eq!(code, ErrorCode::UpgradeRequired);
        assert!(
            text.contains(&format!("apply_version {active}, and its release supports up to {supported}")),
            "{text}"
        );

        world.machines[node].apply_version_max = active;
        world.readmit(node);
        world.wait_for_voters();
    }
}

#[test]
fn p11_old_build_is_not_added() {
    let mut world = World::with_apply_version(96, OPTIONS, 3);
    let leader = world.wait_for_leader();
    world.run_for(2000);

    let entry = |node| (node_id(node), NodeAddresses { peer: format!("n{node}:1"), client: "c:1".into(), http: None });
    let edit = NodeEdit::Resize { add: vec![entry(3)], remove: Vec::new(), sizes: SizeRule::Any };
    let add = AdminOperation::Nodes(NodeChange { edit, configured: (0..3).map(entry).collect(), dry_run: false });
    world.act(leader, add.clone());
    world.run_for(500);

    let now = world.now(leader);
    let peer = Peer { node_id: node_id(3), data_incarnation: 500 };
    world.node_mut(leader).expect("it runs").handle_admission_request(now, peer, 2);
    let repeat = world.act(leader, add);
    world.run_for(500);

    let view = world.node(leader).expect("it runs").cluster_view();
    assert_eq!(view.members.len(), 3);
    assert!(view.changes[0].progress.contains("cannot apply the log"), "{view:?}");
    assert_eq!(world.answers[&repeat].result.as_ref().expect_err("it is too old").code, ErrorCode::UpgradeRequired);
}
