//! The leader's steps from the current membership toward the node table.
//!
//! New nodes become learners and catch up first. Only then do the voters change, in quick succession: unreachable nodes leave,
//! the learners are promoted, and the remaining nodes leave. Each step needs a majority of the resulting voters to be up to date,
//! so that no step stalls writes.

use mortarmq_replica::{Change, Follower, NodeRole};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::{Command, NodeAddresses, NodeRow, NodeStatus, NodeTable, State};
use mortarmq_types::{Mutant, NodeId};

use crate::api::config::{Now, Peer, node_of, peer_of};
use crate::base::{Base, NO_MAJORITY_TICKS};
use crate::cluster::Cluster;
use crate::cluster::membership::readmission::{Readmissions, is_reachable};
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

enum Step {
    Change(Change),
    /// This leader is leaving.
    Transfer(NodeId),
    /// Marks a node that is no longer a member as removed. Committing this proves that a majority knows of the removal, and will
    /// not need the node's vote.
    Retire(NodeId),
    /// Records the incarnation of a node that joins without a replica.
    Admit(Peer),
    /// Moves a replica of another shard off a leaving node or, in such a shard, does what `Retire` does in shard 0.
    Placement(PlacementCommand),
}

impl Cluster {
    /// Starts the next step, if there is one and nothing is in flight.
    pub(super) fn take_next_step(&mut self, engine: &mut Engine, now: Now) {
        let is_settled = engine.base.replica.members().learners().is_empty()
            && pending_nodes(&engine.base).next().is_none()
            && missing_replica(&engine.base).is_none()
            && self.next_added_replica(&engine.base).is_none();
        if is_settled
            || !engine.base.is_ready()
            || self.transfers.is_transferring()
            || !self.membership.may_start_change(&engine.base)
        {
            return;
        }
        match self.next_step(&engine.base) {
            None => {}
            Some(Step::Change(change)) => self.membership.queue_change(&engine.base, now, change, None),
            Some(Step::Transfer(to)) if now.monotonic >= self.transfers.not_before => {
                self.transfers.not_before = now.monotonic.after_ms(TRANSFER_RETRY_MS);
                self.transfers.start_transfer(&mut engine.base, now, Some(to));
            }
            Some(Step::Retire(node)) if engine.writes.log_has_capacity(&engine.base, 0) => {
                let mut table = NodeTable::clone(&engine.base.state().nodes);
                let row = table.rows.get_mut(&node).expect("a leaving node is listed");
                *row = NodeRow::new(NodeStatus::Removed, row.incarnation, NodeAddresses::default());
                self.membership.propose_table(engine, table, WaiterKind::Nobody);
            }
            Some(Step::Admit(peer)) if engine.writes.log_has_capacity(&engine.base, 0) => {
                let mut table = NodeTable::clone(&engine.base.state().nodes);
                let row = table.rows.get_mut(&peer.node_id).expect("an invited node is listed");
                row.status = NodeStatus::NoReplica;
                row.incarnation = peer.data_incarnation;

                // It has just asked, and its host calls only once it has started.
                self.hosts.insert(peer.node_id, now.monotonic);
                self.membership.propose_table(engine, table, WaiterKind::Nobody);
            }
            Some(Step::Placement(command)) if engine.writes.log_has_capacity(&engine.base, 0) => {
                engine.writes.add_command(&Command::Placement(Box::new(command)), WaiterKind::Nobody);
            }
            Some(Step::Transfer(_) | Step::Retire(_) | Step::Admit(_) | Step::Placement(_)) => {}
        }
    }

    fn next_step(&self, base: &Base) -> Option<Step> {
        let State { nodes: table, applied_placement, placement, .. } = base.state();
        let members = base.replica.members();
        let followers = base.replica.followers();
        if let Some(command) = self.next_replica_move(base).or_else(|| self.next_added_replica(base)) {
            return Some(Step::Placement(command));
        }

        let mut leaving = Vec::new();
        for (node, _) in pending_nodes(base).filter(|(_, status)| *status == NodeStatus::Leaving) {
            let has_replicas = placement.shards_on(node).next().is_some();
            match members.life_of(node.get().into()) {
                None if applied_placement.leaving.contains(&node) => {
                    return Some(Step::Placement(PlacementCommand::Left(node)));
                }
                // Peers reject a removed node, so its replicas of other shards must have left first.
                None if has_replicas => {}
                Some(id) if has_replicas && (id == base.replica.id() || is_reachable(base, id)) => {}
                None => return Some(Step::Retire(node)),
                Some(id) if members.role(id) == Some(NodeRole::Learner) => {
                    return Some(Step::Change(Change::Remove { id }));
                }
                Some(id) => leaving.push(id),
            }
        }
        let mut absent = table.with_status(NodeStatus::Wanted).filter(|node| role_of(base, *node).is_none());
        if let Some(id) = absent.find_map(|node| self.only_candidate(base.state(), node)) {
            return Some(Step::Change(Change::AddLearner { id }));
        }
        if let Some(id) =
            table.with_status(NodeStatus::Invited).find_map(|node| self.only_candidate(base.state(), node))
        {
            return Some(Step::Admit(peer_of(id)));
        }
        if let Some(change) = missing_replica(base) {
            return Some(Step::Change(change));
        }

        let is_staffed = awaited_nodes(base).is_empty();
        let removal = |id: &u64| {
            let voters = members.voters().iter().copied().filter(|voter| voter != id);
            (is_staffed && is_up_to_date(base, voters)).then_some(Step::Change(Change::Remove { id: *id }))
        };
        let is_unreachable = |id: &&u64| **id != base.replica.id() && !is_reachable(base, **id);
        if let Some(step) = leaving.iter().filter(is_unreachable).find_map(removal) {
            return Some(step);
        }
        // An odd number of voters tolerates more failures than one fewer, so such a promotion waits for no other learner.
        let is_planned = table.is_in_use() || !applied_placement.leaving.is_empty();
        let may_promote = is_staffed || members.voters().len().is_multiple_of(2) || !is_planned;
        if let Some(learner) = followers.iter().find(|found| found.learns && has_caught_up(base, found)) {
            let is_safe = !is_planned || is_up_to_date(base, members.voters().iter().copied().chain([learner.id]));
            return (may_promote && is_safe).then_some(Step::Change(Change::Promote { id: learner.id }));
        }
        if leaving.contains(&base.replica.id()) && !Mutant::LeaderRemovesItself.is_on() {
            let stays = |found: &&Follower| is_staffed && !leaving.contains(&found.id) && has_caught_up(base, found);
            let successor = followers.iter().filter(stays).min_by_key(|found| found.lag_entries)?;
            return Some(Step::Transfer(node_of(successor.id)));
        }
        leaving.iter().find_map(removal)
    }

    /// The Raft id to add a node under, if exactly one process asks for it and can apply the log.
    fn only_candidate(&self, state: &State, node_id: NodeId) -> Option<u64> {
        if self.readmissions.refusal_for_build(state, node_id).is_some() {
            return None;
        }

        let [data_incarnation] = self.readmissions.candidates(state, node_id).collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Peer { node_id, data_incarnation }.raft_id())
    }
}

impl Readmissions {
    /// The incarnations under which a node that is not a member asks to be added.
    pub(super) fn candidates(&self, state: &State, node: NodeId) -> impl Iterator<Item = u32> + '_ {
        let retired = state.nodes.retired(node);
        self.incarnations(node).filter(move |incarnation| *incarnation > retired)
    }
}

/// The nodes whose status differs from their role: those that are joining or leaving. Shard 0 follows the node table, and any other
/// its applied placement.
pub(crate) fn pending_nodes(base: &Base) -> impl Iterator<Item = (NodeId, NodeStatus)> + '_ {
    let State { nodes, applied_placement, .. } = base.state();
    let wanted = applied_placement.replicas.keys().map(|node| (*node, NodeStatus::Wanted));
    let leaving = applied_placement.leaving.iter().map(|node| (*node, NodeStatus::Leaving));
    let rows = nodes.rows.iter().map(|(node, row)| (*node, row.status)).chain(wanted).chain(leaving);

    rows.filter(|(node, status)| match status {
        NodeStatus::Wanted => role_of(base, *node) != Some(NodeRole::Voter),
        NodeStatus::Leaving | NodeStatus::Invited => true,
        NodeStatus::Removed | NodeStatus::NoReplica => false,
    })
}

/// The change that admits a replica that the placement table has registered for this shard, if one is not a member yet.
fn missing_replica(base: &Base) -> Option<Change> {
    base.state().applied_placement.replicas.iter().find_map(|(&node_id, &data_incarnation)| {
        let new = Peer { node_id, data_incarnation }.raft_id();
        match base.replica.members().life_of(node_id.get().into()) {
            None => (data_incarnation > 0).then_some(Change::AddLearner { id: new }),
            Some(old) => (old < new && old != base.replica.id()).then_some(Change::Replace { old, new }),
        }
    })
}

/// Whether every replica of a further shard votes and knows of the last change. Until then, one failure can stop the shard.
pub(crate) fn is_settled(base: &Base) -> bool {
    let is_informed = |follower: &Follower| follower.committed >= base.replica.changed_at();
    missing_replica(base).is_none()
        && pending_nodes(base).next().is_none()
        && base.replica.followers().iter().all(is_informed)
}

/// The joining nodes that have not caught up yet.
pub(super) fn awaited_nodes(base: &Base) -> Vec<NodeId> {
    let followers = base.replica.followers();
    let is_ready = |node| followers.iter().any(|found| node_of(found.id) == node && has_caught_up(base, found));
    let awaited = pending_nodes(base).filter(|(node, status)| *status == NodeStatus::Wanted && !is_ready(*node));
    awaited.map(|(node, _)| node).collect()
}

pub(super) fn role_of(base: &Base, node: NodeId) -> Option<NodeRole> {
    base.replica.members().role(base.replica.members().life_of(node.get().into())?)
}

/// Whether a follower is nearly up to date and knows that the last change, such as its own admission, is committed.
fn has_caught_up(base: &Base, follower: &Follower) -> bool {
    let is_heard = follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS);
    let has_log = follower.lag_bytes.is_some() && follower.lag_entries <= LAG_ENTRIES_MAX;
    is_heard && has_log && follower.acknowledged.min(follower.committed) >= base.replica.changed_at().max(1)
}

/// Whether a majority of these voters is this leader or has caught up.
fn is_up_to_date(base: &Base, voters: impl Iterator<Item = u64>) -> bool {
    let (followers, voters): (_, Vec<u64>) = (base.replica.followers(), voters.collect());
    let is_current = |id: u64| followers.iter().any(|found| found.id == id && has_caught_up(base, found));
    voters.iter().filter(|id| **id == base.replica.id() || is_current(**id)).count() > voters.len() / 2
}

/// Maximum lag of a node that counts as caught up: a few batches in flight.
const LAG_ENTRIES_MAX: u64 = 64;
/// A failed transfer blocks proposals for 500 ms, so writes get twice that time before the next attempt.
const TRANSFER_RETRY_MS: u64 = 1500;
