//! Membership changes: proposing one, and detecting when all voters know that it is committed.
//!
//! The `raft` library allows one change at a time, effective when *applied*. A majority of the old members may therefore have
//! committed a change while the voters needed for an election do not yet know that it is committed. Losing the leader's disk
//! in that window may leave no electable node; [`Replica::is_change_known`] reports when the window has closed.

use mortarmq_types::Mutant;
use raft::eraftpb::{self, ConfChangeV2, EntryType};
use thiserror::Error;

use super::{ProposeError, Proposed, Replica};
use crate::membership::{Change, Membership, NodeRole, node_part};

/// The reason a membership change did not enter the log. The membership is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// The log rejected the proposal.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// An earlier change is not yet applied, or may be in the log.
    #[error("another membership change is in progress")]
    UnderWay,
    /// The change was built for a different membership.
    #[error("the change does not match the current membership")]
    Members,
}

impl Replica {
    /// Proposes a membership change if this replica is the leader. It takes effect on each node when that node applies it.
    ///
    /// # Durability
    /// Same as [`Replica::propose`].
    /// # Errors
    /// [`ChangeError`]: it did not enter the log and never will.
    pub fn propose_change(&mut self, change: Change) -> Result<Proposed, ChangeError> {
        if !self.is_leader() {
            return Err(ProposeError::NotLeader { leader: self.leader() }.into());
        }
        if !self.takes_change() {
            return Err(ChangeError::UnderWay);
        }
        let fits = match change {
            Change::Replace { old, new } => {
                old != self.id() && self.members.role(old).is_some() && old < new && node_part(old) == node_part(new)
            }
            Change::Promote { id } => self.members.role(id) == Some(NodeRole::Learner),
            Change::AddLearner { id } => id != 0 && self.members.life_of(node_part(id)).is_none(),
            // The library would let a removed leader go on leading.
            Change::Remove { id } => {
                self.members.role(id).is_some() && (id != self.id() || Mutant::LeaderRemovesItself.is_on())
            }
        };
        if !fits {
            return Err(ChangeError::Members);
        }
        let mut entry = eraftpb::Entry { data: change.encode(), ..eraftpb::Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        self.propose_entry(entry).map_err(ChangeError::from)
    }

    /// For [`Mutant::TwoChangesAtOnce`]: proposes the promotion of the other learners while `first` is in flight.
    pub fn promote_others(&mut self, first: Change) {
        for id in self.members.learners().to_vec() {
            if Mutant::TwoChangesAtOnce.is_on() && first.promotes() != Some(id) {
                self.raw.raft.pending_conf_index = 0;
                let _ = self.propose_change(Change::Promote { id });
            }
        }
    }

    /// Whether a change can be proposed: the last change, and all entries that this leader inherited, are applied.
    #[must_use]
    pub fn takes_change(&self) -> bool {
        self.is_leader() && !self.raw.raft.has_pending_conf()
    }

    /// The membership at the local applied index.
    #[must_use]
    pub const fn members(&self) -> &Membership {
        &self.members
    }

    /// The index of the last applied membership change; 0 if this process has seen none.
    #[must_use]
    pub const fn changed_at(&self) -> u64 {
        self.changed_at
    }

    /// The id that the last change promoted to voter, if any and if this process saw the change.
    #[must_use]
    pub const fn promoted(&self) -> Option<u64> {
        self.promoted
    }

    /// Whether every other voter has durably recorded that the last change is committed. From then on, any majority of them can
    /// elect a leader under the new membership. Always false unless this replica is the leader.
    #[must_use]
    pub fn is_change_known(&self) -> bool {
        let mut others = self.members.voters().iter().filter(|id| **id != self.id());
        self.is_leader() && others.all(|id| self.matched(*id) >= self.told_from)
    }

    /// Whether a majority of the voters other than `id` was heard from recently and can acknowledge appends.
    #[must_use]
    pub fn has_majority_without(&self, id: u64, within_ticks: u64) -> bool {
        let voters = self.members.voters().iter().filter(|voter| **voter != id);
        let is_heard = |voter: &&u64| {
            let silent = self.handover.silent_ticks(**voter, self.tick);
            **voter == self.id() || (silent.is_some_and(|ticks| ticks < within_ticks) && !self.needs_files(**voter))
        };
        voters.clone().filter(is_heard).count() >= raft::majority(voters.count())
    }

    /// Whether this replica is the only voter, so that no other can be elected.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        self.members.voters() == [self.id()]
    }

    /// Applies the membership changes up to `applied`. The raft library must get them before it learns that they are
    /// applied.
    pub(super) fn apply_changes(&mut self, applied: u64) {
        while let Some((log_index, change)) = self.changes.pop_front_if(|(log_index, _)| *log_index <= applied) {
            let before = self.members.clone();
            self.members.apply(change, self.raw.raft.id);
            self.raw.mut_store().keep(self.limits.keep_bytes_for(&self.members));
            for single in before.steps_to(&self.members) {
                let step = ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() };
                let applied = self.raw.apply_conf_change(&step);
                applied.expect("a change affects one id and never removes the last voter");
            }
            // It was elected with its removal already in its log. The library would let it go on leading.
            if self.is_leader() && !self.members.voters().contains(&self.id()) && !Mutant::LeaderRemovesItself.is_on() {
                self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
            }
            self.changed_at = log_index;
            self.promoted = change.promotes();
            // Entries up to here may have been sent before the change was known to be committed.
            self.told_from = self.last_log_index() + 1;
        }
    }

    pub(super) fn check_members(&self) {
        let (of_library, own) = (self.raw.raft.prs().conf().to_conf_state(), self.members.conf_state());
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        assert_eq!(sorted(&of_library.voters), own.voters, "the raft library has the same voters");
        assert_eq!(sorted(&of_library.learners), own.learners, "the raft library has the same learners");
        assert!(of_library.voters_outgoing.is_empty(), "joint consensus is never used");
    }
}
