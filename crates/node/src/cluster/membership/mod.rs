//! Changes of the membership: readmitting, adding and removing nodes.
//!
//! An operator's request only edits the replicated node table (`requests.rs`). Whichever node is leader then moves Raft's
//! membership toward that table, one change at a time (`steps.rs`). `readmission.rs` handles nodes without data, `view.rs`
//! reports all of it, and this file proposes the changes.
//!
//! # Invariants
//! 1. At most one change is in flight, either of Raft's membership or of the node table.
//! 2. Only the requests of nodes without data outlive a leadership; everything else follows from the log.
//!
//! # Source
//! Failure rule 4; docs/internals/membership.md.

mod readmission;
mod requests;
mod steps;
mod view;

use mortarmq_calls::Failure;
use mortarmq_replica::Change;
use mortarmq_shard::{Command, NodeTable};
use mortarmq_types::{Epoch, MonotonicTime, Mutant, NodeId};
use mortarmq_wire::ErrorCode;
use readmission::not_readmitted;

use crate::api::config::{Now, peer_of};
use crate::api::output::{Output, SegmentWork};
use crate::api::refusal::{not_leader, unknown};
use crate::node::Node;
use crate::write::waiter::WaiterKind;

pub(crate) use readmission::Readmissions;

/// The membership change that this leader is making.
#[derive(Debug, Default)]
pub(crate) struct MembershipChange {
    /// The change to propose as soon as the log accepts it.
    queued: Option<QueuedChange>,
    /// The change that is proposed but not yet applied.
    proposed: Option<Proposal>,
    /// The version of the node table that this leader last proposed to replace.
    replaced_table: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct QueuedChange {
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
    /// Whether no change of Raft's membership is waiting or in flight.
    pub(crate) const fn is_idle(&self) -> bool {
        self.queued.is_none() && self.proposed.is_none()
    }

    /// Detaches a query whose requester has gone.
    pub(crate) fn forget(&mut self, query: u64) {
        for waiting in [
            self.queued.as_mut().map(|queued| &mut queued.query),
            self.proposed.as_mut().map(|proposed| &mut proposed.query),
        ] {
            if let Some(waiting) = waiting.filter(|waiting| **waiting == Some(query)) {
                *waiting = None;
            }
        }
    }
}

impl Node {
    /// The Raft id of a member, or an error with this code that lists the members.
    pub(crate) fn raft_id_of(&self, node: NodeId, code: ErrorCode) -> Result<u64, Failure> {
        self.engine.base.replica.members().life_of(node.get().into()).ok_or_else(|| {
            let nodes: Vec<String> = self.cluster_view().members.iter().map(|view| view.id.to_string()).collect();
            Failure::new(code, format!("node {node} is not in this cluster, whose nodes are {}", nodes.join(", ")))
        })
    }

    /// Whether this leader may start a change (invariant 1).
    fn may_start_change(&self) -> bool {
        let membership = &self.leader_state().membership;
        membership.is_idle()
            && membership.replaced_table != Some(self.engine.base.state().nodes.version)
            && self.engine.base.replica.takes_change()
    }

    /// Proposes a new node table, which has the version of the current one.
    fn propose_table(&mut self, table: NodeTable, waiter: WaiterKind) {
        assert!(self.may_start_change(), "invariant 1: another change is in flight");
        self.leader_state_mut().membership.replaced_table = Some(table.version);
        self.engine.writes.add_command(&Command::SetNodes(table), waiter);
    }

    /// Has a change proposed as soon as the log accepts it. `query` is the operator who waits for it, if any.
    fn queue_change(&mut self, now: Now, change: Change, query: Option<u64>) {
        assert!(self.may_start_change(), "invariant 1: another change is in flight");
        self.leader_state_mut().membership.queued = Some(QueuedChange { change, query, since: now.monotonic });
    }

    /// Expires old requests and changes that were not proposed in time, and starts the next step.
    pub(crate) fn tick_membership(&mut self, now: Now) {
        self.cluster.readmissions.expire(now.monotonic);
        if !self.is_leader() {
            return;
        }
        if let Some(queued) = self.leader_state_mut().membership.queued
            && now.monotonic.since_ms(queued.since) >= QUEUED_TIMEOUT_MS
        {
            self.leader_state_mut().membership.queued = None;
            if let Some(query) = queued.query {
                self.engine.base.reply(query, Err(not_readmitted("timed out proposing the membership change: retry")));
            }
        }
        self.take_next_step(now);
    }

    /// Proposes the waiting membership change once the log accepts one. Returns whether it tried.
    pub(crate) fn poll_change(&mut self, _now: Now) -> bool {
        if self.leading.as_ref().is_none_or(|leader| leader.membership.queued.is_none())
            || !self.engine.writes.can_propose(&self.engine.base)
            || !self.engine.base.replica.takes_change()
        {
            return false;
        }
        let Some(QueuedChange { change, query, .. }) = self.leader_state_mut().membership.queued.take() else {
            return false;
        };
        match self.engine.base.replica.propose_change(change) {
            Ok(proposed) => {
                let (log_index, epoch) = (proposed.log_index, proposed.epoch);
                let earlier = self.leader_state_mut().membership.proposed.replace(Proposal { log_index, epoch, query });
                assert!(earlier.is_none(), "invariant 1: {earlier:?} is still in flight");
                if Mutant::TwoChangesAtOnce.is_on() && matches!(change, Change::Promote { .. }) {
                    self.engine.base.replica.promote_others(change);
                }
            }
            Err(error) => {
                if let Some(query) = query {
                    self.engine.base.reply(query, Err(not_readmitted(&format!("{error}: retry"))));
                }
            }
        }
        true
    }

    /// Handles an applied membership change, given its log index and term.
    pub(crate) fn membership_changed(&mut self, now: Now, (log_index, term): (u64, u64), had_peers: bool) {
        self.report_membership();
        if self.has_peers() != had_peers {
            self.engine.base.write_segments(vec![SegmentWork::HasPeers(self.has_peers())], 0);
        }
        let Some(leader) = &mut self.leading else { return };
        // The next batch tells the followers that the change is committed.
        self.engine.writes.proposer_mut().force_batch();
        let Some(proposal) = leader.membership.proposed.take_if(|proposal| proposal.log_index <= log_index) else {
            return;
        };
        let is_it = (proposal.log_index, proposal.epoch) == (log_index, Epoch::new(term));
        match proposal.query {
            Some(query) if is_it => self.reply_with_cluster(query),
            Some(query) => self.engine.base.reply(query, Err(outcome_unknown())),
            None => {}
        }
        // An even number of voters should not last until the next tick.
        self.take_next_step(now);
    }

    /// Fails waiting operators when leadership ends. The next leader continues from the log.
    pub(crate) fn end_membership_change(&mut self) {
        let MembershipChange { queued, proposed, .. } = std::mem::take(&mut self.leader_state_mut().membership);
        if let Some(query) = queued.and_then(|queued| queued.query) {
            self.engine.base.reply(query, Err(not_leader(self.engine.base.leadership.leader)));
        }
        if let Some(query) = proposed.and_then(|proposed| proposed.query) {
            self.engine.base.reply(query, Err(outcome_unknown()));
        }
    }

    /// Reports the current membership to the driver.
    pub(crate) fn report_membership(&mut self) {
        let members = self.engine.base.replica.members();
        let peers = members.ids().map(peer_of).filter(|peer| peer.data_incarnation > 0).collect();
        self.engine.base.outputs.push(Output::Membership { membership: members.encode(), nodes: peers });
    }
}

fn outcome_unknown() -> Failure {
    let text = "the leader changed, so the result is unknown: check mortarmq members list, then retry if needed";
    unknown(ErrorCode::MutationFenced, text)
}

/// Timeout for the log to accept a change.
const QUEUED_TIMEOUT_MS: u64 = 3000;
