//! The leader's steps from the current membership toward the node table.
//!
//! New nodes become learners and catch up first. Only then do the voters change, in quick succession: unreachable nodes leave,
//! the learners are promoted, and the remaining nodes leave. Each step needs a majority of the resulting voters to be up to date,
//! so that no step stalls writes.

use mortarmq_replica::{Change, Follower, NodeRole};
use mortarmq_shard::{NodeAddresses, NodeStatus, NodeTable};
use mortarmq_types::{Mutant, NodeId};

use crate::api::config::{Now, Peer, node_of};
use crate::base::NO_MAJORITY_TICKS;
use crate::node::Node;
use crate::write::waiter::WaiterKind;

enum Step {
    Change(Change),
    /// This leader is leaving.
    Transfer(NodeId),
    /// Marks a node that is no longer a member as removed. Committing this proves that a majority knows of the removal, and will
    /// not need the node's vote.
    Retire(NodeId),
}

impl Node {
    /// Starts the next step, if there is one and nothing is in flight.
    pub(super) fn take_next_step(&mut self, now: Now) {
        let is_settled =
            self.engine.base.replica.members().learners().is_empty() && self.pending_nodes().next().is_none();
        if is_settled || !self.is_ready() || self.is_transferring() || !self.may_start_change() {
            return;
        }
        match self.next_step() {
            None => {}
            Some(Step::Change(change)) => self.queue_change(now, change, None),
            Some(Step::Transfer(to)) if now.monotonic >= self.leader_state().transfer_not_before => {
                self.leader_state_mut().transfer_not_before = now.monotonic.after_ms(TRANSFER_RETRY_MS);
                self.start_transfer(now, Some(to));
            }
            Some(Step::Retire(node)) if self.engine.writes.log_has_capacity(&self.engine.base, 0) => {
                let mut table = NodeTable::clone(&self.engine.base.state().nodes);
                let row = table.rows.get_mut(&node).expect("a leaving node is listed");
                (row.status, row.addresses) = (NodeStatus::Removed, NodeAddresses::default());
                self.propose_table(table, WaiterKind::Nobody);
            }
            Some(Step::Transfer(_) | Step::Retire(_)) => {}
        }
    }

    fn next_step(&self) -> Option<Step> {
        let (members, table, followers) =
            (self.engine.base.replica.members(), &self.engine.base.state().nodes, self.engine.base.replica.followers());
        let mut leaving = Vec::new();
        for node in table.with_status(NodeStatus::Leaving) {
            match members.life_of(node.get().into()) {
                None => return Some(Step::Retire(node)),
                Some(id) if members.role(id) == Some(NodeRole::Learner) => {
                    return Some(Step::Change(Change::Remove { id }));
                }
                Some(id) => leaving.push(id),
            }
        }
        let mut absent = table.with_status(NodeStatus::Wanted).filter(|node| self.role_of(*node).is_none());
        if let Some(id) = absent.find_map(|node| self.only_candidate(node)) {
            return Some(Step::Change(Change::AddLearner { id }));
        }
        let is_staffed = self.awaited_nodes().is_empty();
        let removal = |id: &u64| {
            let voters = members.voters().iter().copied().filter(|voter| voter != id);
            (is_staffed && self.is_up_to_date(voters)).then_some(Step::Change(Change::Remove { id: *id }))
        };
        let is_unreachable = |id: &&u64| **id != self.engine.base.replica.id() && !self.is_reachable(**id);
        if let Some(step) = leaving.iter().filter(is_unreachable).find_map(removal) {
            return Some(step);
        }
        // An odd number of voters tolerates more failures than one fewer, so such a promotion waits for no other learner.
        let may_promote = is_staffed || members.voters().len().is_multiple_of(2) || !table.is_in_use();
        if let Some(learner) = followers.iter().find(|found| found.learns && self.has_caught_up(found)) {
            let is_safe =
                !table.is_in_use() || self.is_up_to_date(members.voters().iter().copied().chain([learner.id]));
            return (may_promote && is_safe).then_some(Step::Change(Change::Promote { id: learner.id }));
        }
        if leaving.contains(&self.engine.base.replica.id()) && !Mutant::LeaderRemovesItself.is_on() {
            let stays = |found: &&Follower| is_staffed && !leaving.contains(&found.id) && self.has_caught_up(found);
            let successor = followers.iter().filter(stays).min_by_key(|found| found.lag_entries)?;
            return Some(Step::Transfer(node_of(successor.id)));
        }
        leaving.iter().find_map(removal)
    }

    /// The nodes whose status in the node table differs from their role: those that are joining or leaving.
    pub(super) fn pending_nodes(&self) -> impl Iterator<Item = (NodeId, NodeStatus)> + '_ {
        let rows = self.engine.base.state().nodes.rows.iter().map(|(node, row)| (*node, row.status));
        rows.filter(|(node, status)| match status {
            NodeStatus::Wanted => self.role_of(*node) != Some(NodeRole::Voter),
            NodeStatus::Leaving => true,
            NodeStatus::Removed => false,
        })
    }

    /// The joining nodes that have not caught up yet.
    pub(super) fn awaited_nodes(&self) -> Vec<NodeId> {
        let followers = self.engine.base.replica.followers();
        let is_ready = |node| followers.iter().any(|found| node_of(found.id) == node && self.has_caught_up(found));
        let awaited = self.pending_nodes().filter(|(node, status)| *status == NodeStatus::Wanted && !is_ready(*node));
        awaited.map(|(node, _)| node).collect()
    }

    pub(super) fn role_of(&self, node: NodeId) -> Option<NodeRole> {
        self.engine.base.replica.members().role(self.engine.base.replica.members().life_of(node.get().into())?)
    }

    /// The incarnations under which a node that is not a member asks to be added.
    pub(super) fn candidates(&self, node: NodeId) -> impl Iterator<Item = u32> + '_ {
        let retired = self.engine.base.state().nodes.retired(node);
        self.cluster.readmissions.incarnations(node).filter(move |incarnation| *incarnation > retired)
    }

    /// The Raft id to add a node under, if exactly one process asks for it and can apply the log.
    fn only_candidate(&self, node_id: NodeId) -> Option<u64> {
        if self.refusal_for_build(node_id).is_some() {
            return None;
        }

        let [data_incarnation] = self.candidates(node_id).collect::<Vec<_>>()[..] else { return None };
        Some(Peer { node_id, data_incarnation }.raft_id())
    }

    /// Whether a follower is nearly up to date and knows that the last change, such as its own admission, is committed.
    fn has_caught_up(&self, follower: &Follower) -> bool {
        let is_heard = follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS);
        let has_log = follower.lag_bytes.is_some() && follower.lag_entries <= LAG_ENTRIES_MAX;
        is_heard
            && has_log
            && follower.acknowledged.min(follower.committed) >= self.engine.base.replica.changed_at().max(1)
    }

    /// Whether a majority of these voters is this leader or has caught up.
    fn is_up_to_date(&self, voters: impl Iterator<Item = u64>) -> bool {
        let (followers, voters): (_, Vec<u64>) = (self.engine.base.replica.followers(), voters.collect());
        let is_current = |id: u64| followers.iter().any(|found| found.id == id && self.has_caught_up(found));
        voters.iter().filter(|id| **id == self.engine.base.replica.id() || is_current(**id)).count() > voters.len() / 2
    }
}

/// Maximum lag of a node that counts as caught up: a few batches in flight.
const LAG_ENTRIES_MAX: u64 = 64;
/// A failed transfer blocks proposals for 500 ms, so writes get twice that time before the next attempt.
const TRANSFER_RETRY_MS: u64 = 1500;
