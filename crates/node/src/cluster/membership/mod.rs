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

mod growth;
pub(super) mod readmission;
mod requests;
pub(crate) mod steps;
mod view;

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::{not_leader, unknown};
use mortarmq_replica::Change;
use mortarmq_shard::{Command, NodeTable};
use mortarmq_types::{Epoch, MonotonicTime, Mutant, NodeId};
use mortarmq_wire::ErrorCode;

use crate::api::config::{Now, peer_of};
use crate::api::output::{Output, SegmentWork};
use crate::base::Base;
use crate::cluster::Cluster;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;
pub(crate) use readmission::Readmissions;
use readmission::not_readmitted;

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

    /// Whether this leader may start a change (invariant 1).
    fn may_start_change(&self, base: &Base) -> bool {
        self.is_idle() && self.replaced_table != Some(base.state().nodes.version) && base.replica.takes_change()
    }

    /// Proposes a new node table, which has the version of the current one.
    fn propose_table(&mut self, engine: &mut Engine, table: NodeTable, waiter: WaiterKind) {
        assert!(self.may_start_change(&engine.base), "invariant 1: another change is in flight");
        self.replaced_table = Some(table.version);
        engine.writes.add_command(&Command::SetNodes(table), waiter);
    }

    /// Has a change proposed as soon as the log accepts it. `query` is the operator who waits for it, if any.
    fn queue_change(&mut self, base: &Base, now: Now, change: Change, query: Option<u64>) {
        assert!(self.may_start_change(base), "invariant 1: another change is in flight");
        self.queued = Some(QueuedChange { change, query, since: now.monotonic });
    }

    /// Proposes the waiting membership change once the log accepts one. Returns whether it tried.
    pub(crate) fn poll_change(&mut self, engine: &mut Engine) -> bool {
        if self.queued.is_none() || !engine.writes.can_propose(&engine.base) || !engine.base.replica.takes_change() {
            return false;
        }
        let Some(QueuedChange { change, query, .. }) = self.queued.take() else {
            return false;
        };
        match engine.base.replica.propose_change(change) {
            Ok(proposed) => {
                let (log_index, epoch) = (proposed.log_index, proposed.epoch);
                let earlier = self.proposed.replace(Proposal { log_index, epoch, query });
                assert!(earlier.is_none(), "invariant 1: {earlier:?} is still in flight");
                if Mutant::TwoChangesAtOnce.is_on() && matches!(change, Change::Promote { .. }) {
                    engine.base.replica.promote_others(change);
                }
            }
            Err(error) => {
                if let Some(query) = query {
                    engine.base.reply(query, Err(not_readmitted(&format!("{error}: retry"))));
                }
            }
        }
        true
    }

    /// Whether a change is queued, or proposed and not applied yet.
    pub(crate) const fn has_pending_change(&self) -> bool {
        self.queued.is_some() || self.proposed.is_some()
    }

    /// Fails waiting operators when leadership ends. The next leader continues from the log.
    pub(crate) fn end_leadership(&mut self, base: &mut Base) {
        let MembershipChange { queued, proposed, .. } = std::mem::take(self);
        if let Some(query) = queued.and_then(|queued| queued.query) {
            base.reply(query, Err(not_leader(base.leadership.leader)));
        }
        if let Some(query) = proposed.and_then(|proposed| proposed.query) {
            base.reply(query, Err(outcome_unknown()));
        }
    }
}

impl Cluster {
    /// The Raft id of a member, or an error with this code that lists the members.
    pub(super) fn raft_id_of(&self, base: &Base, node: NodeId, code: ErrorCode) -> Result<u64, Failure> {
        base.replica.members().life_of(node.get().into()).ok_or_else(|| {
            if base.state().is_sharded() || base.state().nodes.without_replica(node).is_some() {
                return Failure::new(code, format!("node {node} has no replica of shard {}", base.config.shard));
            }

            let nodes: Vec<String> = self.cluster_view(base).members.iter().map(|view| view.id.to_string()).collect();
            Failure::new(code, format!("node {node} is not in this cluster, whose nodes are {}", nodes.join(", ")))
        })
    }

    /// Expires old requests and changes that were not proposed in time, and starts the next step.
    pub(crate) fn tick_membership(&mut self, engine: &mut Engine, now: Now) {
        self.readmissions.expire(now.monotonic);
        if !engine.base.is_leader() {
            return;
        }
        if let Some(queued) = self.membership.queued
            && now.monotonic.since_ms(queued.since) >= QUEUED_TIMEOUT_MS
        {
            self.membership.queued = None;
            if let Some(query) = queued.query {
                engine.base.reply(query, Err(not_readmitted("timed out proposing the membership change: retry")));
            }
        }
        self.take_next_step(engine, now);
        self.advance_plan(engine, now.monotonic);
    }

    /// Handles an applied membership change, given its log index and term.
    pub(crate) fn membership_changed(
        &mut self,
        engine: &mut Engine,
        now: Now,
        (log_index, term): (u64, u64),
        had_peers: bool,
    ) {
        report_membership(&mut engine.base);
        if engine.base.has_peers() != had_peers {
            engine.base.write_segments(vec![SegmentWork::HasPeers(engine.base.has_peers())], 0);
        }
        if !engine.base.is_leader() {
            return;
        }

        // The next batch tells the followers that the change is committed.
        engine.writes.proposer_mut().force_batch();
        let Some(proposal) = self.membership.proposed.take_if(|proposal| proposal.log_index <= log_index) else {
            return;
        };
        let is_it = (proposal.log_index, proposal.epoch) == (log_index, Epoch::new(term));
        match proposal.query {
            Some(query) if is_it => self.reply_with_cluster(&mut engine.base, query),
            Some(query) => engine.base.reply(query, Err(outcome_unknown())),
            None => {}
        }
        // An even number of voters should not last until the next tick.
        self.take_next_step(engine, now);
    }
}

/// Reports the current membership to the driver.
pub(crate) fn report_membership(base: &mut Base) {
    let members = base.replica.members();
    let peers = members.ids().map(peer_of).filter(|peer| peer.data_incarnation > 0).collect();
    base.outputs.push(Output::Membership { membership: members.encode(), nodes: peers });
}

fn outcome_unknown() -> Failure {
    let text = "the leader changed, so the result is unknown: check mortarmq members list, then retry if needed";
    unknown(ErrorCode::MutationFenced, text)
}

/// Timeout for the log to accept a change.
const QUEUED_TIMEOUT_MS: u64 = 3000;
