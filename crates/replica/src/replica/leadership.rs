//! Leadership: tracking the current leader, follower progress, and leadership transfer.

use mortarmq_types::Epoch;
use raft::StateRole;
use thiserror::Error;

use super::{Leadership, Replica};
use crate::election::ELECTION_TICKS;
use crate::membership::NodeRole;
use crate::output::Output;
use crate::slow_disk::{LeaderStep, LeaderView};

/// A follower's progress, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Its Raft id.
    pub id: u64,
    /// Whether it is a learner: still catching up, neither voting nor counting toward the quorum.
    pub learns: bool,
    /// The last log index that it acknowledged in this leadership term; 0 if none.
    pub acknowledged: u64,
    /// The latest commit index that it reported in this leadership term.
    pub committed: u64,
    /// Ticks of 50 ms since its last message; `None` if this process never heard from it.
    pub silent_ticks: Option<u64>,
    /// The bytes of log that it lacks, including applied entries. `None` if some of them are no longer in memory, so appends
    /// cannot catch it up.
    pub lag_bytes: Option<u64>,
    /// The number of log entries that it has not acknowledged.
    pub lag_entries: u64,
}

/// The reason a leadership transfer did not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("this replica is not the leader")]
    NotLeader,
    /// The requested node is not another voter, or no other voter is reachable.
    #[error("no follower can take over leadership")]
    Nobody,
}

impl Replica {
    /// Starts a leadership transfer to `to`, or by default to the reachable follower that has acknowledged the most.
    /// Proposals are dropped until the transfer completes or 500 ms pass. Completion is reported as [`Output::Role`].
    ///
    /// # Errors
    /// [`TransferError`]: nothing has changed.
    pub fn transfer(&mut self, to: Option<u64>) -> Result<u64, TransferError> {
        if !self.is_leader() {
            return Err(TransferError::NotLeader);
        }
        let named = to.filter(|id| *id != self.id() && self.members.voters().contains(id));
        let transferee = if to.is_some() { named } else { self.handover.transferee(&self.leadership_view()) };
        let transferee = transferee.ok_or(TransferError::Nobody)?;
        self.raw.transfer_leader(transferee);
        self.after_input();
        Ok(transferee)
    }

    /// Whether a leadership transfer is in progress.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Makes this replica avoid leadership from now on. It campaigns only if no other node could be elected, declines transfers,
    /// and, if it leads, retries transferring leadership until that succeeds. It still votes and acknowledges. A single voter
    /// keeps leading.
    ///
    /// # Source
    /// P12: a stopping process serves no new clients and may take seconds to exit. If it were elected meanwhile, no client
    /// could write.
    pub fn stand_aside(&mut self) {
        self.stands_aside = !self.is_only_voter();
        self.decline_leadership();
        self.after_input();
    }

    /// Abandons a candidacy, or transfers leadership to the follower that could take over soonest.
    pub(super) fn decline_leadership(&mut self) {
        if !self.stands_aside {
            return;
        }
        match self.raw.raft.state {
            // A pre-vote binds no node, so it is safe to abandon. By this replica's second timeout, the others have timed out
            // too. It may then be the only node with all committed entries, so it has to campaign.
            StateRole::PreCandidate if self.leaderless_ticks < ELECTION_TICKS as u64 => {
                let term = self.raw.raft.term;
                self.raw.raft.become_follower(term, raft::INVALID_ID);
            }
            StateRole::Leader if self.raw.raft.lead_transferee.is_none() => {
                let transferee = self.handover.transferee(&self.leadership_view());
                transferee.into_iter().for_each(|transferee| self.raw.transfer_leader(transferee));
            }
            StateRole::PreCandidate | StateRole::Candidate | StateRole::Leader | StateRole::Follower => {}
        }
    }

    /// Whether a proposal of this size would enter the log now: no leadership transfer is in progress, and the uncommitted
    /// limit allows it.
    #[must_use]
    pub fn takes_proposal(&self, bytes: usize) -> bool {
        let raft = &self.raw.raft;
        let uncommitted = raft.uncommitted_size();
        let has_room = uncommitted == 0 || (uncommitted + bytes) as u64 <= self.limits.uncommitted_bytes;
        self.is_leader() && raft.lead_transferee.is_none() && has_room
    }

    /// Ticks since a majority that can acknowledge proposals, including this replica, was last heard from; 0 for a single voter.
    /// A follower that needs a snapshot counts as never heard from. It still votes, because its log and promises are intact, and
    /// it responds to heartbeats, but it cannot acknowledge entries.
    #[must_use]
    pub fn ticks_without_majority(&self) -> u64 {
        let others = self.members.voters().iter().filter(|id| **id != self.id());
        let silent = |id: &u64| {
            let heard = self.handover.silent_ticks(*id, self.tick).filter(|_| !self.needs_files(*id));
            heard.unwrap_or(self.tick)
        };
        let mut silent: Vec<u64> = others.map(silent).collect();
        silent.push(0);
        silent.sort_unstable();
        silent[raft::majority(self.members.voters().len()) - 1]
    }

    /// Whether a majority has free disk space, can acknowledge appends, and was heard from within `within_ticks`.
    ///
    /// # Source
    /// Failure rule 8: the leader goes by the fullest node of the best majority.
    #[must_use]
    pub fn has_majority_with_room(&self, within_ticks: u64) -> bool {
        let others = self.others_with_room(within_ticks).filter(|id| !self.needs_files(*id)).count();
        others + usize::from(!self.is_short_of_room) >= raft::majority(self.members.voters().len())
    }

    /// Whether a majority without this replica has free disk space and includes a possible leader. A follower that needs a
    /// snapshot counts: it votes, and can get the snapshot only from a leader with space for a checkpoint.
    #[must_use]
    pub fn has_transferee_with_room(&self, within_ticks: u64) -> bool {
        self.others_with_room(within_ticks).count() >= raft::majority(self.members.voters().len())
            && self.others_with_room(within_ticks).any(|id| !self.needs_files(id))
    }

    fn others_with_room(&self, within_ticks: u64) -> impl Iterator<Item = u64> {
        self.members.voters().iter().copied().filter(move |id| {
            let is_heard = self.handover.silent_ticks(*id, self.tick).is_some_and(|ticks| ticks < within_ticks);
            *id != self.id() && is_heard && !self.handover.is_short_of_room(*id)
        })
    }

    /// The progress of the other nodes, voters first; empty unless this replica is the leader.
    #[must_use]
    pub fn followers(&self) -> Vec<Follower> {
        if !self.is_leader() {
            return Vec::new();
        }
        let follower = |id: u64| {
            let acknowledged = self.matched(id);
            let silent_ticks = self.handover.silent_ticks(id, self.tick);
            // Before the first ack, estimate the follower's position from the next index to send. If it has since reported
            // that it lacks more, the missing entries may have been evicted.
            let next = self.raw.raft.prs().get(id).map_or(1, |progress| progress.next_idx);
            let has_until = if acknowledged == 0 { next.saturating_sub(1) } else { acknowledged };
            let lag_bytes = if self.needs_files(id) { None } else { self.raw.store().bytes_above(has_until) };
            let lag_entries = self.raw.raft.raft_log.last_index().saturating_sub(has_until);
            let committed = self.raw.raft.prs().get(id).map_or(0, |progress| progress.committed_index);
            let learns = self.members.role(id) == Some(NodeRole::Learner);
            Follower { id, learns, acknowledged, committed, silent_ticks, lag_bytes, lag_entries }
        };
        self.members.ids().filter(|id| *id != self.id()).map(follower).collect()
    }

    /// Whether a follower needs entries that are no longer in memory. Only the leader can tell.
    pub(super) fn needs_files(&self, id: u64) -> bool {
        let raft = &self.raw.raft;
        let next = raft.prs().get(id).map_or(1, |progress| progress.next_idx);
        raft.state == StateRole::Leader && next <= self.raw.store().base_index()
    }

    pub(super) fn present_leadership(&self) -> Leadership {
        let raft = &self.raw.raft;
        if raft.term != self.durable_term {
            // Do not expose a term that a crash could still undo.
            return Leadership { leader: None, epoch: Epoch::new(self.durable_term), is_leader: false };
        }
        let leader = (raft.leader_id != raft::INVALID_ID).then_some(raft.leader_id);
        Leadership { leader, epoch: Epoch::new(raft.term), is_leader: raft.state == StateRole::Leader }
    }

    pub(super) fn note_leadership(&mut self) {
        let leadership = self.present_leadership();
        if leadership == self.leadership {
            return;
        }
        assert!(
            leadership.epoch >= self.leadership.epoch,
            "P10: epoch {} after {}",
            leadership.epoch,
            self.leadership.epoch
        );
        if leadership.epoch != self.leadership.epoch || !leadership.is_leader {
            self.reads.clear();
        }
        if leadership.is_leader && !self.leadership.is_leader {
            // Messages sent so far in this term may not carry the current commit index.
            self.told_from = self.last_log_index() + 1;
        }
        self.leadership = leadership;
        let Leadership { leader, epoch, is_leader } = leadership;
        self.outputs.push_back(Output::Role { leader, epoch, is_leader });
    }

    pub(super) fn give_way_if_the_disk_hangs(&mut self) {
        if self.raw.raft.state != StateRole::Leader || self.is_only_voter() {
            return;
        }
        let view = self.leadership_view();
        match self.handover.decide(&view) {
            LeaderStep::Stay => {}
            LeaderStep::HandTo(follower) => self.raw.transfer_leader(follower),
            LeaderStep::StepDown => self.raw.raft.become_follower(view.term, raft::INVALID_ID),
        }
    }

    fn leadership_view(&self) -> LeaderView {
        let raft = &self.raw.raft;
        let followers = self.members.voters().iter().filter(|id| **id != raft.id);
        LeaderView {
            tick: self.tick,
            oldest_unsynced_tick: self.ready_queue.oldest_tick(),
            term: raft.term,
            last_log_index: raft.raft_log.last_index(),
            transfer_running: raft.lead_transferee.is_some(),
            need_files: followers.clone().copied().filter(|id| self.needs_files(*id)).collect(),
            followers: followers.map(|id| (*id, self.matched(*id))).collect(),
        }
    }

    pub(super) fn matched(&self, id: u64) -> u64 {
        self.raw.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }
}
