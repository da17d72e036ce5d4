//! Nodes without data, and the readmission of those that are members.
//!
//! Such a node generates an incarnation above every one it hears of, persists it, and polls its peers under it until one reports
//! that it was admitted. The operator names only the node; the leader takes the incarnation from these requests. To readmit a
//! member, one log entry replaces the old incarnation with the new one as a learner, which `steps.rs` later promotes.

use std::collections::BTreeMap;

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::not_leader;
use mortarmq_replica::{Change, Follower};
use mortarmq_shard::{NodeStatus, NodeTable, State};
use mortarmq_types::{MonotonicTime, NodeId};
use mortarmq_wire::ErrorCode;

use crate::api::config::{NODES_MAX, Now, Peer, node_of};
use crate::base::{Base, NO_MAJORITY_TICKS};
use crate::cluster::Cluster;
use crate::engine::Engine;
use crate::write::waiter::{self, WaiterKind};

/// The requests of nodes without data.
#[derive(Debug, Default)]
pub(crate) struct Readmissions {
    /// By node: the incarnations that ask to be admitted, each with its last request.
    requests: BTreeMap<NodeId, BTreeMap<u32, Request>>,
}

#[derive(Debug)]
struct Request {
    received_at: MonotonicTime,
    apply_version_max: u32,
}

impl Readmissions {
    /// The incarnations of `node` that currently ask to be admitted.
    pub(super) fn incarnations(&self, node: NodeId) -> impl Iterator<Item = u32> + '_ {
        self.requests.get(&node).into_iter().flat_map(|incarnations| incarnations.keys().copied())
    }

    /// All current requests.
    pub(super) fn all(&self) -> impl Iterator<Item = Peer> + '_ {
        let peers =
            |node_id| self.incarnations(node_id).map(move |data_incarnation| Peer { node_id, data_incarnation });
        self.requests.keys().copied().flat_map(peers)
    }

    pub(super) fn expire(&mut self, now: MonotonicTime) {
        self.requests.retain(|_, incarnations| {
            incarnations.retain(|_, request| now.since_ms(request.received_at) < REQUEST_TTL_MS);
            !incarnations.is_empty()
        });
    }

    /// Records that a node with an empty data directory asks to be admitted, under the incarnation in `peer`.
    pub(crate) fn handle_request(&mut self, base: &Base, now: Now, peer: Peer, apply_version_max: u32) {
        let requests = &mut self.requests;
        let has_capacity = requests.len() < NODES_MAX || requests.contains_key(&peer.node_id);
        if !has_capacity || peer.node_id == base.config.node_id || peer.data_incarnation == 0 {
            return;
        }
        let incarnations = requests.entry(peer.node_id).or_default();
        if incarnations.len() < INCARNATIONS_MAX || incarnations.contains_key(&peer.data_incarnation) {
            incarnations.insert(peer.data_incarnation, Request { received_at: now.monotonic, apply_version_max });
        }
    }

    /// The error for admitting a node whose build would stop at the log's apply version.
    pub(super) fn refusal_for_build(&self, state: &State, node: NodeId) -> Option<Failure> {
        let requests = self.requests.get(&node)?;
        let supported = requests.values().map(|request| request.apply_version_max).max()?;
        let active = state.defaults().apply_version;
        if supported >= active {
            return None;
        }

        let text = format!(
            "node {node} cannot apply the log: the cluster has apply_version {active}, and its release supports up to \
             {supported}; restart it with the leader's release"
        );
        Some(Failure::new(ErrorCode::UpgradeRequired, text))
    }
}

impl Cluster {
    /// Handles an operator's request to readmit a node.
    pub(crate) fn begin_readmission(&mut self, engine: &mut Engine, now: Now, query: u64, node: NodeId) {
        if engine.base.state().nodes.without_replica(node).is_some() {
            if let Err(failure) = self.invite_again(engine, query, node) {
                engine.base.reply(query, Err(failure));
            }
            return;
        }

        match self.check_readmission(engine, node) {
            Err(failure) => engine.base.reply(query, Err(failure)),
            // The node is already admitted and is catching up.
            Ok(None) => self.reply_with_cluster(&mut engine.base, query),
            Ok(Some(change)) => self.membership.queue_change(&engine.base, now, change, Some(query)),
        }
    }

    /// Retires the incarnation of a node without a replica, so that the next step admits its new one.
    fn invite_again(&mut self, engine: &mut Engine, query: u64, node: NodeId) -> Result<(), Failure> {
        if let Some(failure) = engine.refusal_to_serve() {
            return Err(failure);
        }
        if self.hears_host(&engine.base, node) {
            return Err(not_readmitted(&format!("node {node} is running and has its data")));
        }
        if self.readmissions.incarnations(node).next().is_none() {
            return Err(not_requested(node));
        }
        if !engine.base.is_ready()
            || self.transfers.is_transferring()
            || !self.membership.may_start_change(&engine.base)
        {
            return Err(not_readmitted("another membership change is in progress: retry shortly"));
        }

        let mut table = NodeTable::clone(&engine.base.state().nodes);
        table.rows.entry(node).and_modify(|row| row.status = NodeStatus::Invited);

        let waiter = WaiterKind::Change { query, change: Box::new(waiter::Change::Nodes) };
        self.membership.propose_table(engine, table, waiter);
        Ok(())
    }

    /// Whether the host of a node has called this leader lately. A running one does on every tick.
    pub(crate) fn hears_host(&self, base: &Base, node: NodeId) -> bool {
        self.hosts.get(&node).is_some_and(|at| base.clock.last_turn().since_ms(*at) < HOST_SILENCE_MS)
    }

    /// Validates a readmission. Returns the change that admits the node, or `None` if it is already admitted.
    fn check_readmission(&self, engine: &Engine, node: NodeId) -> Result<Option<Change>, Failure> {
        let old = self.raft_id_of(&engine.base, node, ErrorCode::MalformedPayload)?;
        if !engine.base.is_leader() {
            return Err(not_leader(engine.base.leadership.leader));
        }
        if node == engine.base.config.node_id {
            return Err(not_readmitted(&format!("node {node} is the leader and has its data")));
        }
        if let Some(failure) =
            engine.refusal_to_serve().or_else(|| self.readmissions.refusal_for_build(engine.base.state(), node))
        {
            return Err(failure);
        }
        let incarnations: Vec<u32> = self.readmissions.incarnations(node).collect();
        let incarnation = match incarnations[..] {
            [] if is_reachable(&engine.base, old) => {
                return Err(not_readmitted(&format!("node {node} is running and has its data")));
            }
            [] if let Some(warning) = engine.base.findings.warning(node) => return Err(not_readmitted(&warning)),
            [] => return Err(not_requested(node)),
            [incarnation] => incarnation,
            [_, _, ..] => {
                return Err(not_readmitted(&format!(
                    "{} processes with empty data directories request readmission as node {node}: stop all but one",
                    incarnations.len()
                )));
            }
        };
        let new = Peer { node_id: node, data_incarnation: incarnation }.raft_id();
        if new == old {
            return Ok(None);
        }
        if new < old {
            return Err(not_readmitted(&format!(
                "node {node} requested incarnation {incarnation}, which is not newer than its previous one; it will send a \
                 new request shortly"
            )));
        }
        if is_reachable(&engine.base, old) {
            return Err(not_readmitted(&format!(
                "node {node} was just seen with its data, and another process requests readmission under its id: \
                 stop that process if the node is running, or retry if the node has gone down"
            )));
        }
        let table = &engine.base.state().nodes;
        if table.status(node) == Some(NodeStatus::Leaving) {
            return Err(not_readmitted(&format!("node {node} is being removed: add it again once that is done")));
        }
        // Nodes that are being added may be waiting for this one.
        let is_other = |id: &u64| node_of(*id) != node && !table.is_in_use();
        if let Some(other) = engine.base.replica.members().learners().iter().copied().find(is_other) {
            let other = node_of(other);
            return Err(not_readmitted(&format!("node {other} is being readmitted: wait until it is a voter")));
        }
        if !self.membership.may_start_change(&engine.base) {
            return Err(not_readmitted("another membership change is in progress: retry shortly"));
        }
        if !engine.base.replica.has_majority_without(old, NO_MAJORITY_TICKS) {
            return Err(not_readmitted(&format!(
                "without node {node}, too few nodes are running and caught up to form a majority: start the others \
                 first"
            )));
        }
        Ok(Some(Change::Replace { old, new }))
    }
}

/// Whether this leader has recently heard from a follower.
pub(crate) fn is_reachable(base: &Base, id: u64) -> bool {
    let is_it =
        |follower: &Follower| follower.id == id && follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS);
    base.replica.followers().iter().any(is_it)
}

/// The error for a rejected readmission; nothing has changed.
pub(super) fn not_readmitted(why: &str) -> Failure {
    Failure::new(ErrorCode::MutationFenced, format!("the node was not readmitted: {why}"))
}

fn not_requested(node: NodeId) -> Failure {
    not_readmitted(&format!(
        "node {node} has not requested readmission: start it with an empty data directory, then retry"
    ))
}

pub(crate) const HOST_SILENCE_MS: u64 = 1000;

/// Lifetime of a request. A waiting node repeats it several times a second.
const REQUEST_TTL_MS: u64 = 3000;
/// The incarnations per node that are tracked; more than the processes anyone would start by mistake.
const INCARNATIONS_MAX: usize = 8;
