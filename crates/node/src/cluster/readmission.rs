//! Readmission of a node that lost its data: it rejoins as a Raft learner with a new incarnation and is promoted once caught up.
//!
//! The node generates an incarnation above every one it hears of, persists it, and polls its peers under it until one reports
//! that it was admitted. The operator names only the node; the leader takes the incarnation from these requests. One log entry
//! replaces the old incarnation with the new one as a learner. A second, proposed by whichever node is leader, promotes it.
//!
//! # Invariants
//! 1. At most one membership change is in flight.
//! 2. Only the nodes' readmission requests outlive a leadership; the log records which nodes are learners.
//!
//! # Source
//! Failure rule 4; docs/internals/readmission.md.

use std::collections::BTreeMap;

use mortarmq_admin_api::{ClusterView, NodeView, PendingReadmission};
use mortarmq_replica::{Change, Follower, NodeRole};
use mortarmq_types::{Epoch, MonotonicTime, NodeId};
use mortarmq_wire::ErrorCode;

use crate::api::config::{Now, Peer, node_of, peer_of};
use crate::api::output::Output;
use crate::api::refusal::{not_leading, unknown};
use crate::api::reply::{Failure, QueryResponse};
use crate::cluster::peers::{NO_MAJORITY_TICKS, PeerView};
use crate::node::Node;

/// Pending readmission requests.
#[derive(Debug, Default)]
pub(crate) struct Readmissions {
    /// By node: the incarnations that request readmission, each with the time of its last request.
    asking: BTreeMap<NodeId, BTreeMap<u32, MonotonicTime>>,
}

/// The membership change that this leader is making.
#[derive(Debug, Default)]
pub(crate) struct MembershipChange {
    /// The change to propose as soon as the log accepts it.
    wanted: Option<Wanted>,
    /// The change that is proposed but not yet applied.
    proposed: Option<Proposal>,
}

#[derive(Clone, Copy, Debug)]
struct Wanted {
    change: Change,
    /// The operator's query, if one waits for the change.
    query: Option<u64>,
    since: MonotonicTime,
}

#[derive(Clone, Copy, Debug)]
struct Proposal {
    log_index: u64,
    epoch: Epoch,
    query: Option<u64>,
}

impl MembershipChange {
    /// Whether no change is waiting or in flight.
    pub(crate) const fn is_idle(&self) -> bool {
        self.wanted.is_none() && self.proposed.is_none()
    }

    /// Detaches a query whose requester has gone.
    pub(crate) fn forget(&mut self, query: u64) {
        for waiting in [
            self.wanted.as_mut().map(|wanted| &mut wanted.query),
            self.proposed.as_mut().map(|proposed| &mut proposed.query),
        ] {
            if let Some(waiting) = waiting.filter(|waiting| **waiting == Some(query)) {
                *waiting = None;
            }
        }
    }
}

impl Readmissions {
    /// The incarnations of `node` that currently request readmission.
    fn lives(&self, node: NodeId) -> impl Iterator<Item = u32> + '_ {
        self.asking.get(&node).into_iter().flat_map(|lives| lives.keys().copied())
    }
}

impl Node {
    /// Records a readmission request from a node with an empty data directory, under the incarnation in `peer`.
    pub fn handle_asking(&mut self, now: Now, peer: Peer) {
        self.turn(now);
        let is_peer = self.config.peers.iter().any(|known| known.node_id == peer.node_id);
        if !is_peer || peer.node_id == self.config.node_id || peer.data_incarnation == 0 {
            return;
        }
        let lives = self.cluster.readmissions.asking.entry(peer.node_id).or_default();
        if lives.len() < LIVES_MAX || lives.contains_key(&peer.data_incarnation) {
            lives.insert(peer.data_incarnation, now.monotonic);
        }
    }

    /// Handles an operator's request to readmit a node.
    pub(crate) fn begin_readmission(&mut self, now: Now, query: u64, node: NodeId) {
        match self.check_readmission(node) {
            Err(failure) => self.reply(query, Err(failure)),
            // The node is already admitted and is catching up.
            Ok(None) => self.tell_cluster(query),
            Ok(Some(change)) => {
                assert!(self.leader_state().membership.is_idle(), "invariant 1: another change is in flight");
                self.leader_state_mut().membership.wanted =
                    Some(Wanted { change, query: Some(query), since: now.monotonic });
            }
        }
    }

    /// Validates a readmission. Returns the change that admits the node, or `None` if it is already admitted.
    fn check_readmission(&self, node: NodeId) -> Result<Option<Change>, Failure> {
        let Some(old) = self.replica.members().life_of(node.get().into()).filter(|_| self.config.has_peers()) else {
            let nodes: Vec<String> = self.replica.members().ids().map(|id| node_of(id).to_string()).collect();
            let text = format!("node {node} is not in this cluster, whose nodes are {}", nodes.join(", "));
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        };
        if !self.is_leader() {
            return Err(not_leading(self.cluster.leadership.leader));
        }
        if node == self.config.node_id {
            return Err(not_readmitted(&format!("node {node} is the leader and has its data")));
        }
        if let Some(failure) = self.refusal_to_serve() {
            return Err(failure);
        }
        let lives: Vec<u32> = self.cluster.readmissions.lives(node).collect();
        let life = match lives[..] {
            [] if self.is_heard(old) => {
                return Err(not_readmitted(&format!("node {node} is running and has its data")));
            }
            [] => {
                return Err(not_readmitted(&format!(
                    "node {node} has not requested readmission: start it with an empty data directory, then retry"
                )));
            }
            [life] => life,
            [_, _, ..] => {
                return Err(not_readmitted(&format!(
                    "{} processes with empty data directories request readmission as node {node}: stop all but one",
                    lives.len()
                )));
            }
        };
        let new = Peer { node_id: node, data_incarnation: life }.raft_id();
        if new == old {
            return Ok(None);
        }
        if new < old {
            return Err(not_readmitted(&format!(
                "node {node} requested incarnation {life}, which is not newer than its previous one; it will send a \
                 new request shortly"
            )));
        }
        if self.is_heard(old) {
            return Err(not_readmitted(&format!(
                "node {node} was just seen with its data, and another process requests readmission under its id: \
                 stop that process if the node is running, or retry if the node has gone down"
            )));
        }
        let is_other = |id: &u64| node_of(*id) != node;
        if let Some(other) = self.replica.members().learners().iter().copied().find(is_other) {
            let other = node_of(other);
            return Err(not_readmitted(&format!("node {other} is being readmitted: wait until it is a voter")));
        }
        if !self.leader_state().membership.is_idle() || !self.replica.takes_change() {
            return Err(not_readmitted("another membership change is in progress: retry shortly"));
        }
        if !self.replica.has_majority_without(old, NO_MAJORITY_TICKS) {
            return Err(not_readmitted(&format!(
                "without node {node}, too few nodes are running and caught up to form a majority: start the others \
                 first"
            )));
        }
        Ok(Some(Change::Replace { old, new }))
    }

    fn is_heard(&self, id: u64) -> bool {
        let is_it = |follower: &Follower| {
            follower.id == id && follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS)
        };
        self.replica.followers().iter().any(is_it)
    }

    /// Expires old requests and changes that were not proposed in time, and schedules the promotion of a caught-up learner.
    pub(crate) fn tick_readmissions(&mut self, now: Now) {
        self.cluster.readmissions.asking.retain(|_, lives| {
            lives.retain(|_, heard| now.monotonic.since_ms(*heard) < ASKING_MS);
            !lives.is_empty()
        });
        if !self.is_leader() {
            return;
        }
        if let Some(wanted) = self.leader_state_mut().membership.wanted
            && now.monotonic.since_ms(wanted.since) >= WANTED_MS
        {
            self.leader_state_mut().membership.wanted = None;
            if let Some(query) = wanted.query {
                self.reply(query, Err(not_readmitted("timed out proposing the membership change: retry")));
            }
        }
        if self.leader_state().membership.is_idle() && self.is_ready() && !self.replica.members().learners().is_empty()
        {
            let change = self.replica.followers().into_iter().find(|found| self.has_caught_up(found));
            let change = change.map(|follower| Change::Promote { id: follower.id });
            self.leader_state_mut().membership.wanted =
                change.map(|change| Wanted { change, query: None, since: now.monotonic });
        }
    }

    /// Whether a learner is nearly up to date and knows that its own admission is committed.
    fn has_caught_up(&self, follower: &Follower) -> bool {
        let admitted = self.replica.changed_at();
        let is_heard = follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS);
        let has_log = follower.lag_bytes.is_some() && follower.lag_entries <= LAG_ENTRIES_MAX;
        follower.learns && is_heard && has_log && follower.acknowledged.min(follower.committed) >= admitted.max(1)
    }

    /// Proposes the waiting membership change once the log accepts one. Returns whether it tried.
    pub(crate) fn poll_change(&mut self, _now: Now) -> bool {
        if self.leading.as_ref().is_none_or(|leader| leader.membership.wanted.is_none())
            || !self.can_propose()
            || !self.replica.takes_change()
        {
            return false;
        }
        let Some(Wanted { change, query, .. }) = self.leader_state_mut().membership.wanted.take() else { return false };
        match self.replica.propose_change(change) {
            Ok(proposed) => {
                let (log_index, epoch) = (proposed.log_index, proposed.epoch);
                let earlier = self.leader_state_mut().membership.proposed.replace(Proposal { log_index, epoch, query });
                assert!(earlier.is_none(), "invariant 1: {earlier:?} is still in flight");
            }
            Err(error) => {
                if let Some(query) = query {
                    self.reply(query, Err(not_readmitted(&format!("{error}: retry"))));
                }
            }
        }
        true
    }

    /// Handles an applied membership change.
    pub(crate) fn members_changed(&mut self, log_index: u64, term: u64) {
        self.tell_members();
        let Some(leader) = &mut self.leading else { return };
        // The next batch tells the followers that the change is committed.
        leader.proposer.force_batch();
        let Some(proposal) = leader.membership.proposed.take_if(|proposal| proposal.log_index <= log_index) else {
            return;
        };
        let is_it = (proposal.log_index, proposal.epoch) == (log_index, Epoch::new(term));
        match proposal.query {
            Some(query) if is_it => self.tell_cluster(query),
            Some(query) => self.reply(query, Err(not_known())),
            None => {}
        }
    }

    /// Fails waiting operators when leadership ends. The next leader continues from the log.
    pub(crate) fn end_readmissions(&mut self) {
        let MembershipChange { wanted, proposed } = std::mem::take(&mut self.leader_state_mut().membership);
        if let Some(query) = wanted.and_then(|wanted| wanted.query) {
            self.reply(query, Err(not_leading(self.cluster.leadership.leader)));
        }
        if let Some(query) = proposed.and_then(|proposed| proposed.query) {
            self.reply(query, Err(not_known()));
        }
    }

    /// Reports the current membership to the driver.
    pub(crate) fn tell_members(&mut self) {
        let members = self.replica.members();
        let (membership, members) = (members.encode(), members.ids().map(peer_of).collect());
        self.outputs.push_back(Output::Members { membership, members });
    }

    fn tell_cluster(&mut self, query: u64) {
        let view = self.cluster_view();
        self.reply(query, Ok(QueryResponse::Members(view)));
    }

    /// The membership as this node knows it. Only the leader knows the state and lag of the other nodes.
    #[must_use]
    pub fn cluster_view(&self) -> ClusterView {
        let views = self.peers();
        let members = self.replica.members();
        let mut listed: Vec<NodeView> = members.ids().map(|id| self.node_view(id, members.role(id), &views)).collect();
        listed.sort_by_key(|view| (view.id, view.incarnation));
        let asking = self.cluster.readmissions.asking.iter().flat_map(|(node, lives)| {
            lives.keys().map(|life| PendingReadmission { id: node.get(), incarnation: *life })
        });
        let is_member = |asking: &PendingReadmission| {
            listed.iter().any(|view| (view.id, view.incarnation) == (asking.id, asking.incarnation))
        };
        let asking = asking.filter(|asking| !is_member(asking)).collect();
        let partitions = self.shard.state().topics.values().map(|topic| topic.partitions.len() as u64).sum();
        ClusterView { members: listed, asking, partitions }
    }

    fn node_view(&self, id: u64, role: Option<NodeRole>, views: &[PeerView]) -> NodeView {
        let Peer { node_id, data_incarnation } = peer_of(id);
        let (is_self, view) = (id == self.replica.id(), views.iter().find(|view| view.node_id == node_id));
        let is_promoted_here = self.readmissions_promoted(id);
        let role = match role {
            Some(NodeRole::Voter) if is_promoted_here && !self.replica.is_change_known() => "promoting",
            Some(NodeRole::Voter) => "voter",
            Some(NodeRole::Learner) | None => "learner",
        };
        let state = if is_self && self.is_leader() { Some("leading") } else { view.map(|view| view.state.word()) };
        NodeView {
            id: node_id.get(),
            incarnation: data_incarnation,
            role: role.to_owned(),
            leads: self.cluster.leadership.leader == Some(node_id),
            reached: is_self || view.is_some_and(|view| view.silent_ms.is_some_and(|ms| ms < SILENT_MS)),
            state: state.map(str::to_owned),
            lag_bytes: if is_self { Some(0) } else { view.and_then(|view| view.lag_bytes) },
            lag_entries: if is_self { Some(0) } else { view.map(|view| view.lag_entries) },
            silent_ms: view.and_then(|view| view.silent_ms),
        }
    }

    /// Whether this node is the leader and the last change that this process applied promoted `id` to voter.
    fn readmissions_promoted(&self, id: u64) -> bool {
        self.is_leader() && self.replica.promoted() == Some(id)
    }
}

/// The error for a rejected readmission; nothing has changed.
fn not_readmitted(why: &str) -> Failure {
    Failure::new(ErrorCode::MutationFenced, format!("the node was not readmitted: {why}"))
}

fn not_known() -> Failure {
    let text = "the leader changed, so the result is unknown: check mortarmq members list, then retry if needed";
    unknown(ErrorCode::MutationFenced, text)
}

/// Lifetime of a readmission request. A waiting node repeats it several times a second.
const ASKING_MS: u64 = 3000;
/// Incarnations tracked per node; more than the processes anyone would start by mistake.
const LIVES_MAX: usize = 8;
/// Timeout for the log to accept a change.
const WANTED_MS: u64 = 3000;
/// Maximum lag of a learner at promotion: a few batches in flight.
const LAG_ENTRIES_MAX: u64 = 64;
const SILENT_MS: u64 = NO_MAJORITY_TICKS * crate::node::TICK_MS;
