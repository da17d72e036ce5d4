//! The operator who changes the membership: adds, removes and replaces nodes at random, also while an earlier change is under
//! way, and switches removed machines off.
//!
//! No data is lost or corrupted during a change, because the cluster may pass through sizes that cannot repair it. A change may
//! begin after such a fault, if it keeps two intact voters and ends with at least three nodes.

use mortarmq_admin_api::AddressRequest;
use mortarmq_node::{
    AdminOperation, Node, NodeAddresses, NodeChange, NodeEdit, Output, QueryReply, QueryResponse, SizeRule,
};
use mortarmq_replica::Change;
use mortarmq_shard::{NodeStatus, NodeTable};
use mortarmq_types::NodeId;
use mortarmq_util::Rng;

use super::World;
use super::event::{Event, Input};
use super::faults::readmit::node_id;

/// The operator's state.
pub(super) struct Resizer {
    rng: Rng,
    /// Whether a change may be in progress, or a machine is waiting to be added or switched off.
    pub(super) is_changing: bool,
    /// The node that has yet to answer a request, and its run.
    asked: Option<(usize, u64)>,
    next_request_us: u64,
}

impl Resizer {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { rng, is_changing: false, asked: None, next_request_us: 0 }
    }
}

impl World {
    /// Looks at the cluster, and makes the next request if one is due.
    pub(super) fn resize(&mut self) {
        let pause_us = self.resizer.rng.between(1, LOOK_US);
        self.at(self.now_us + pause_us, Event::Resize);
        for machine in &mut self.nodes {
            let table = machine.process.as_ref().map(|process| &process.node.shard().state().nodes);
            machine.listed_nodes =
                table.filter(|it| it.is_in_use()).map(|it| it.replica_count()).or(machine.listed_nodes);
        }
        let Some(leader) = self.leader().filter(|leader| self.last_leader() == Some(*leader)) else { return };
        let Some(table) = self
            .main_node()
            .filter(|node| u64::from(node.shard().state().defaults().apply_version) >= self.settings.apply_version)
            .map(|node| node.shard().state().nodes.clone())
        else {
            return;
        };
        for node in self.in_use() {
            let is_removed = match self.identity_of(node) {
                Some(identity) => identity.incarnation <= table.retired(node_id(node)),
                // The file of a running node may be corrupt.
                None => self.nodes[node].process.is_some() && table.status(node_id(node)) == Some(NodeStatus::Removed),
            };
            if is_removed && node != leader && self.resizer.rng.one_in(3) {
                self.switch_off(node);
            }
        }
        for node in table.with_status(NodeStatus::Wanted).map(|node| usize::from(node.get())) {
            if self.nodes[node].is_spare {
                self.switch_on(node);
            }
        }
        if self.resizer.asked == Some((leader, self.nodes[leader].life)) || self.is_ruined() {
            return;
        }
        let is_due = !self.is_healing && self.now_us >= self.resizer.next_request_us;
        let edit = match self.waiting_nodes(&table) {
            _ if is_due => self.choose_edit(&table),
            waiting if waiting.is_empty() => None,
            waiting => Some(resize(&waiting, &[])),
        };
        let Some(edit) = edit else { return };
        if is_due {
            self.resizer.next_request_us = self.now_us + self.resizer.rng.below(2000 * self.settings.resize_ms + 1);
        }
        (self.resizer.is_changing, self.resizer.asked) = (true, Some((leader, self.nodes[leader].life)));
        // A copy from before this would have an outdated membership.
        self.nodes.iter_mut().for_each(|machine| machine.backup = None);
        self.forget_loss();
        self.trace.note(self.now_us, "resize", &[leader as u64]);
        self.trace.explain(|| format!("{edit:?}"));
        let configured = (0..self.nodes.len()).map(with_addresses).collect();
        let act = AdminOperation::Nodes(NodeChange { edit, configured, dry_run: false, shards: Vec::new() });
        self.give(leader, Input::Act { query: RESIZE, act });
    }

    pub(super) fn resize_answered(&mut self, reply: &QueryReply) {
        self.resizer.asked = None;
        if let Ok(QueryResponse::Objections(objections)) = &reply.result {
            let count = objections.iter().filter(|objection| objection.code == "no_healthy_majority").count();
            self.tally.reach_times("membership change rejected for lack of a majority", count as u64);
        }
    }

    /// The machines without data that the table does not list.
    fn waiting_nodes(&self, table: &NodeTable) -> Vec<usize> {
        let is_listed = |node: usize| match table.status(node_id(node)) {
            Some(status) => status != NodeStatus::Removed,
            None => !table.is_in_use() && (node as u64) < self.settings.nodes,
        };
        self.in_use().into_iter().filter(|node| self.nodes[*node].is_wiped && !is_listed(*node)).collect()
    }

    /// Chooses a request, and switches on the machines that it adds.
    fn choose_edit(&mut self, table: &NodeTable) -> Option<NodeEdit> {
        let voters = self.main_node()?.cluster_view().members.into_iter().filter(|member| member.role != "learner");
        let voters: Vec<usize> = voters.map(|member| member.id.into()).collect();
        let listed = |status| table.with_status(status).map(|node| usize::from(node.get())).collect::<Vec<_>>();
        let (mut kept, leaving) =
            (if table.is_in_use() { listed(NodeStatus::Wanted) } else { voters.clone() }, listed(NodeStatus::Leaving));
        let mut spares: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_spare).collect();
        let rng = &mut self.resizer.rng;
        if !leaving.is_empty() && rng.one_in(4) {
            return Some(NodeEdit::Keep { node: node_id(*rng.pick(&leaving)) });
        }
        if rng.one_in(12) {
            let addresses =
                AddressRequest { http: Some(format!("moved:{}", rng.between(1, 9999))), ..Default::default() };
            return Some(NodeEdit::Address { node: node_id(*rng.pick(&kept)), addresses });
        }
        let (added, removed) =
            *rng.pick(&[(2, 0), (2, 0), (2, 0), (0, 2), (1, 1), (1, 1), (2, 2), (1, 0), (0, 1), (3, 3)]);
        let mut take = |from: &mut Vec<usize>, count: usize| -> Vec<usize> {
            (0..count.min(from.len())).map(|_| from.swap_remove(rng.below(from.len() as u64) as usize)).collect()
        };
        let (add, remove) = (take(&mut spares, added), take(&mut kept, removed));
        let intact = kept.iter().filter(|node| voters.contains(node) && self.is_intact(**node)).count();
        let is_safe = voters.iter().all(|node| self.is_intact(*node)) || (intact >= 2 && kept.len() + add.len() >= 3);
        if !is_safe || kept.len() + add.len() == 0 || add.len() + remove.len() == 0 {
            return None;
        }
        self.tally.reach_times(
            "damaged node removed",
            remove.iter().filter(|node| voters.contains(node) && !self.is_intact(**node)).count() as u64,
        );
        self.tally.reach_times("membership request during a change", u64::from(self.resizer.is_changing));
        add.iter().for_each(|node| self.switch_on(*node));
        Some(resize(&add, &remove))
    }

    /// Whether a node has all of its data, and none of it is corrupt.
    fn is_intact(&self, node: usize) -> bool {
        let machine = &self.nodes[node];
        let is_damaged = machine.damages.iter().any(|damage| damage.is_there(&machine.disk));
        !is_damaged && !machine.is_wiped && machine.lost_through.is_none() && !self.is_rebuilding(node)
    }

    fn switch_on(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        (machine.is_spare, machine.joins, machine.is_wiped, machine.counts) = (false, true, true, false);
        let late_us = *self.resizer.rng.pick(&[0, 0, 200_000, 2_000_000]);
        self.at(self.now_us + late_us, Event::Start { node });
    }

    fn switch_off(&mut self, node: usize) {
        self.restart(node);
        self.wipe(node);
        let machine = &mut self.nodes[node];
        (machine.is_spare, machine.is_wiped, machine.counts, machine.lost_through) = (true, false, true, None);
        self.tally.reach("node removed");
        let founders = &self.nodes[..self.settings.nodes as usize];
        if founders.iter().all(|machine| machine.is_spare || machine.joins) {
            self.tally.reach("all founders replaced");
        }
    }

    /// After a node's turn, checks that a leader is a voter, and notes when a change has ended.
    pub(super) fn note_resized(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_ref().filter(|_| self.resizer.is_changing) else { return };
        if !process.node.is_leader() {
            return;
        }
        let view = process.node.cluster_view();
        if !view.members.iter().any(|member| usize::from(member.id) == node && member.role != "learner") {
            return self.fail(format!("P12: node {} goes on leading after its removal", node + 1));
        }
        let is_current = self.leader() == Some(node) && self.last_leader() == Some(node);
        let is_idle =
            process.node.applied_log_end().is_some() && self.resizer.asked != Some((node, self.nodes[node].life));
        let is_staffed = view.members.iter().map(|member| usize::from(member.id)).eq(self.in_use());
        if is_current && is_idle && is_staffed && view.changes.is_empty() {
            self.resizer.is_changing = false;
            self.tally.reach("membership change completed");
        }
    }

    /// Sometimes, as the leader sends a change of the membership, stops it and its learners from reaching the other nodes. Those
    /// then have the change in their logs without knowing its fate.
    pub(super) fn note_change(&mut self, node: usize, output: &Output) {
        let Output::Journal { batch, .. } = output else { return };
        let Some(process) = self.nodes[node].process.as_ref().filter(|_| self.resizer.is_changing && !self.is_healing)
        else {
            return;
        };
        let is_change = batch.entries.iter().any(|entry| Change::decode(&entry.data).is_some());
        if !is_change || !process.node.is_leader() || !self.resizer.rng.percent(self.settings.resize_cut_percent) {
            return;
        }
        let learners =
            process.node.peers().into_iter().filter(|peer| peer.is_learner).map(|peer| usize::from(peer.node_id.get()));
        let new: Vec<usize> = learners.chain([node]).collect();
        let old = (0..self.nodes.len()).filter(|other| !new.contains(other));
        let cut = self.peers.cut(old.flat_map(|to| new.iter().map(move |from| (*from, to))).collect());
        self.peers.set_cut(cut, false);
        let until_us = self.now_us + self.resizer.rng.between(500_000, 2_500_000);
        self.at(self.now_us + 1, Event::Cut { cut, is_cut: true });
        self.at(until_us, Event::Cut { cut, is_cut: false });
        self.fault_began(node, "partition", until_us);
        self.tally.reach("partition during a membership change");
    }

    /// Describes an unfinished change.
    pub(super) fn describe_change(&self) -> String {
        let view = self.main_node().map(Node::cluster_view).map(|view| view.changes);
        let table = self.main_node().map(|node| &node.shard().state().nodes);
        let incarnations =
            self.in_use().into_iter().map(|node| (node, self.identity_of(node).map(|it| it.incarnation)));
        format!(
            "the membership of machines {:?} is still changing: {view:?}, {table:?}",
            incarnations.collect::<Vec<_>>()
        )
    }
}

fn resize(add: &[usize], remove: &[usize]) -> NodeEdit {
    let (add, remove) =
        (add.iter().copied().map(with_addresses).collect(), remove.iter().copied().map(node_id).collect());
    NodeEdit::Resize { add, remove, sizes: SizeRule::Any, are_voters: false }
}

pub(super) fn with_addresses(node: usize) -> (NodeId, NodeAddresses) {
    (node_id(node), NodeAddresses { peer: format!("node{node}:1"), client: format!("node{node}:2"), http: None })
}

/// The longest time between two looks at the cluster.
const LOOK_US: u64 = 300_000;
/// The query id of this operator's requests.
pub(super) const RESIZE: u64 = u64::MAX - 1;
