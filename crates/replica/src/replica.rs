//! One replica of one shard, as a state machine that turns inputs into outputs.
//!
//! # Invariants
//! 1. Neither the term nor the commit index ever decreases (P10).
//! 2. `applied <= delivered <= committed`, and each entry is delivered once, in order.
//! 3. A message that promises durable state is sent only after that state is persisted (P1, failure rule 1).
//! 4. The `raft` library's membership matches the applied log.
//! 5. This replica acts as leader only in a term that is durable locally, and the epoch it reports is durable (P10).

mod change;
mod conflict;
mod install;
mod leadership;
mod steps;

use std::collections::VecDeque;

use bytes::Bytes;
use mortarmq_types::{Epoch, Mutant};
use raft::RawNode;
use raft::StateRole;
use raft::eraftpb::{self, MessageType};
use slog::{Discard, Logger, o};
use thiserror::Error;

use crate::config::{Limits, ReplicaConfig};
use crate::entry::HardState;
use crate::log_tail::LogTail;
use crate::membership::{Change, Membership};
use crate::output::Output;
use crate::peer_message::PeerMessage;
use crate::reads::Reads;
use crate::ready_queue::ReadyQueue;
use crate::recovery::{Recovery, RecoveryError};
use crate::slow_disk::DiskWatch;

pub use change::ChangeError;
pub use conflict::Conflict;
pub use leadership::{Follower, TransferError};

/// One replica in a shard's Raft group.
///
/// A driver calls, in any order, the inputs [`Replica::handle_tick`] every 50 ms, [`Replica::handle_message`],
/// [`Replica::propose`], [`Replica::request_read`], [`Replica::handle_persisted`] after an fsync and
/// [`Replica::handle_applied`] after applying; and after one or several of them [`Replica::poll_output`] until it
/// returns `None`. Inputs handled together share one append: that is how batches form.
pub struct Replica {
    raw: RawNode<LogTail>,
    members: Membership,
    /// The index of the last applied membership change; 0 if this process has seen none.
    changed_at: u64,
    /// The id that the last change promoted to voter, if any.
    promoted: Option<u64>,
    /// Membership changes that were delivered but not yet applied, with their log indexes.
    changes: VecDeque<(u64, Change)>,
    /// In this leadership term, appends from this index on tell followers that the last change is committed.
    told_from: u64,
    limits: Limits,
    tick: u64,
    outputs: VecDeque<Output>,
    ready_queue: ReadyQueue,
    reads: Reads,
    handover: DiskWatch,
    /// Whether this replica is about to stop and avoids leadership.
    stands_aside: bool,
    /// The number of consecutive ticks without a known leader.
    leaderless_ticks: u64,
    /// Whether this node's disk is nearly full.
    is_short_of_room: bool,
    /// The term that is persisted here.
    durable_term: u64,
    /// The leadership state last reported, or the initial one.
    leadership: Leadership,
    /// The last log index delivered as committed, including entries without payload.
    delivered: u64,
    /// The last log index delivered in an [`Output::Committed`].
    delivered_payload: u64,
    applied: u64,
    /// The index of a snapshot that was passed to the library and is not yet durable.
    installing: Option<u64>,
    highest_term: u64,
    highest_commit: u64,
}

/// A proposal that entered the leader's log. It is committed, or lost to another epoch's entry at the same log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The log index it will have if it is committed.
    pub log_index: u64,
    /// The epoch it was proposed in.
    pub epoch: Epoch,
}

/// The reason a proposal did not enter the log. Nothing is stored, so it is safe to report it as rejected (P2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This replica is not the leader, or its election is not yet durable.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<u64>,
    },
    /// Back-pressure: too much is uncommitted, or leadership is being transferred.
    #[error("the log is not accepting proposals")]
    Dropped,
}

/// A read was requested from a replica that is not the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this replica is not the leader")]
pub struct NotLeader {
    /// The leader, if known.
    pub leader: Option<u64>,
}

/// The state that recovery produces.
pub(crate) struct Started {
    pub(crate) hard_state: HardState,
    pub(crate) applied: u64,
    pub(crate) members: Membership,
    pub(crate) changed_at: u64,
    pub(crate) promoted: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leadership {
    leader: Option<u64>,
    epoch: Epoch,
    is_leader: bool,
}

impl Replica {
    /// Starts rebuilding a replica from its durable state.
    ///
    /// # Errors
    /// [`RecoveryError::Config`] when the configuration cannot be used.
    pub fn recover_begin(config: ReplicaConfig) -> Result<Recovery, RecoveryError> {
        Recovery::begin(config)
    }

    /// Starts on a recovered log, of which everything up to `applied` is applied.
    pub(crate) fn start(config: &ReplicaConfig, mut tail: LogTail, started: Started) -> raft::Result<Self> {
        let Started { hard_state, applied, members, changed_at, promoted } = started;
        tail.set_start(hard_state.into_raft(), members.conf_state());
        let raw = RawNode::new(&config.raft_config(applied), tail, &Logger::root(Discard, o!()))?;
        let mut replica = Self {
            raw,
            members,
            changed_at,
            promoted,
            changes: VecDeque::new(),
            told_from: 0,
            limits: config.limits,
            tick: 0,
            outputs: VecDeque::new(),
            ready_queue: ReadyQueue::default(),
            reads: Reads::default(),
            handover: DiskWatch::default(),
            stands_aside: false,
            leaderless_ticks: 0,
            is_short_of_room: false,
            durable_term: hard_state.term,
            leadership: Leadership { leader: None, epoch: Epoch::new(hard_state.term), is_leader: false },
            delivered: applied,
            delivered_payload: applied,
            applied,
            installing: None,
            highest_term: hard_state.term,
            highest_commit: hard_state.commit,
        };
        replica.after_input();
        replica.campaign_now();
        Ok(replica)
    }

    /// Advances time by one tick of 50 ms.
    pub fn handle_tick(&mut self) {
        self.tick += 1;
        if !self.must_sync_before_campaign() {
            self.raw.tick();
        }

        let raft = &mut self.raw.raft;
        // A voter campaigns at this point. A learner, which may have been removed, must not wait for a silent leader either.
        if raft.state == StateRole::Follower && !raft.promotable() && raft.pass_election_timeout() {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        self.give_way_if_the_disk_hangs();
        let is_leaderless = self.raw.raft.leader_id == raft::INVALID_ID;
        self.leaderless_ticks = if is_leaderless { self.leaderless_ticks + 1 } else { 0 };
        self.decline_leadership();
        self.after_input();
    }

    /// Handles a peer's message. A message that is not meant for this replica is dropped, as if the network had lost it.
    /// Returns true if it came from the current leader and that leader's appends are not being dropped for back-pressure.
    pub fn handle_message(&mut self, message: PeerMessage) -> bool {
        let (is_a_leaders, is_short_of_room) = (message.is_a_leaders(), message.is_short_of_room());
        if self.conflict(&message).is_some() || self.is_false_ack(message.as_raft()) {
            return false;
        }
        let mut message = message.into_raft();
        if message.to != self.id() || message.from == self.id() || !self.members.may_speak(message.from) {
            return false;
        }
        self.distrust_commit(&mut message);
        let is_behind = self.ready_queue.unsynced_bytes() > self.limits.unsynced_bytes;
        if is_behind && !message.entries.is_empty() {
            return false;
        }
        let is_of_the_leader = is_a_leaders && message.term >= self.raw.raft.term && !is_behind;
        let acknowledges = message.get_msg_type() == MessageType::MsgAppendResponse
            && message.term == self.raw.raft.term
            && !message.reject;
        self.handover.heard(message.from, self.tick, acknowledges);
        self.handover.note_room(message.from, is_short_of_room);
        if self.stands_aside && message.get_msg_type() == MessageType::MsgTimeoutNow {
            // Ignore the transfer. The leader stays in place and tries another follower.
            return is_of_the_leader;
        }
        let can_elect = matches!(
            message.get_msg_type(),
            MessageType::MsgTimeoutNow | MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse
        );
        if can_elect && self.must_sync_before_campaign() {
            return is_of_the_leader;
        }
        // Errors here mean a stale message; the sender retransmits if needed.
        let _ = self.raw.step(message);
        if Mutant::LearnerCounts.is_on() && self.is_leader() {
            let acknowledged = self.members.learners().iter().map(|id| self.matched(*id)).max().unwrap_or(0);
            let (log, term) = (&mut self.raw.raft.r.raft_log, self.durable_term);
            log.maybe_commit(acknowledged.min(log.persisted), term);
        }
        self.after_input();
        is_of_the_leader
    }

    /// Records whether this node's disk is nearly full. Every outgoing message carries the flag.
    pub fn handle_room(&mut self, is_short_of_room: bool) {
        self.is_short_of_room = is_short_of_room;
    }

    /// Reports that all appends up to and including this one are durable.
    ///
    /// # Panics
    /// If no append has this number, which would acknowledge data that was never written.
    pub fn handle_persisted(&mut self, ready_number: u64) {
        if let Some(released) = self.ready_queue.persisted(ready_number) {
            self.release(released);
        }
        if Mutant::AckBeforeMajority.is_on() && self.is_leader() {
            let persisted = self.raw.raft.raft_log.persisted;
            self.raw.raft.raft_log.commit_to(persisted);
        }
        self.after_input();
    }

    /// Appends bytes to the log if this replica is the leader. The bytes are shared, not copied.
    ///
    /// # Durability
    /// Nothing is durable on return. The proposal is safe once it is delivered as committed.
    /// # Errors
    /// [`ProposeError`]: it did not enter the log and never will.
    /// # Panics
    /// If `data` is empty. Empty entries are reserved for a new leader's no-op and are never delivered.
    pub fn propose(&mut self, data: Bytes) -> Result<Proposed, ProposeError> {
        assert!(!data.is_empty(), "a proposal is never empty");
        // Checked here because the library would silently forward a follower's proposal.
        if !self.is_leader() {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        self.propose_entry(eraftpb::Entry { data, ..eraftpb::Entry::default() })
    }

    fn propose_entry(&mut self, entry: eraftpb::Entry) -> Result<Proposed, ProposeError> {
        let mut message = eraftpb::Message { from: self.id(), ..eraftpb::Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        let result = self.raw.raft.step(message);
        self.after_input();
        match result {
            Ok(()) => Ok(Proposed { log_index: self.last_log_index(), epoch: Epoch::new(self.raw.raft.term) }),
            Err(_) => Err(ProposeError::Dropped),
        }
    }

    /// Requests a linearizable read. [`Output::ReadReady`] signals when it may be served, and never comes if leadership is
    /// lost first.
    ///
    /// # Errors
    /// [`NotLeader`]: send the read to the leader.
    pub fn request_read(&mut self, token: u64) -> Result<(), NotLeader> {
        if !self.is_leader() {
            return Err(NotLeader { leader: self.leader() });
        }
        // A leadership change drops pending reads, so process it before queuing this one.
        self.note_leadership();
        self.reads.request(token);
        Ok(())
    }

    /// Reports that all delivered entries up to this index are applied. Trailing entries without payload count as applied too.
    ///
    /// # Panics
    /// If the index has not been delivered yet: `applied <= delivered`.
    pub fn handle_applied(&mut self, log_index: u64) {
        assert!(log_index <= self.delivered, "applied {log_index} passes delivered {}", self.delivered);
        let applied = if log_index >= self.delivered_payload { self.delivered } else { log_index };
        self.apply_changes(applied);
        self.set_applied(applied);
        self.after_input();
    }

    /// Starts an election without waiting for the timeout, if this replica is the only voter. A single voter does this
    /// automatically when it starts.
    pub fn campaign_now(&mut self) {
        if self.is_only_voter() && !self.must_sync_before_campaign() {
            self.raw.campaign().expect("the raft library never rejects a local campaign");
            self.after_input();
        }
    }

    /// The raft library asserts that a new leader's whole log is persisted. Vote requests wait for the disk, but a sole voter
    /// sends none.
    fn must_sync_before_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state != StateRole::Leader && self.is_only_voter() && raft.raft_log.persisted < self.last_log_index()
    }

    /// Returns the next output, or `None` when there are no more.
    pub fn poll_output(&mut self) -> Option<Output> {
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            }
            self.note_leadership();
            if let Some((token, log_index)) = self.reads.pop_applied(self.applied) {
                return Some(Output::ReadReady { token, log_index });
            }
            self.begin_read_round();
            if self.raw.has_ready() {
                self.take_ready();
            } else if self.outputs.is_empty() {
                return None;
            }
        }
    }

    /// This replica's Raft id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.raw.raft.id
    }

    /// Whether this replica is the leader, in an epoch that is durable here.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.present_leadership().is_leader
    }

    /// The latest epoch that is durable locally.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.present_leadership().epoch
    }

    /// The leader of the epoch, if known.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.present_leadership().leader
    }

    /// The current hard state, which may not be durable yet.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        let state = self.raw.raft.hard_state();
        HardState { term: state.term, vote: state.vote, commit: state.commit }
    }

    /// The last log index, durable or not.
    #[must_use]
    pub fn last_log_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// The log index known to be committed.
    #[must_use]
    pub fn committed_log_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The log index up to which everything is applied. A checkpoint is taken at this index.
    #[must_use]
    pub fn applied_log_index(&self) -> u64 {
        self.applied
    }

    /// The epoch of the entry at [`Replica::applied_log_index`], for [`ReplicaConfig::applied_epoch`].
    #[must_use]
    pub fn applied_epoch(&self) -> Epoch {
        let term = self.raw.store().term_at(self.applied);
        Epoch::new(term.expect("the log tail is never compacted above the applied index"))
    }

    /// Payload bytes emitted for writing and not yet persisted.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.ready_queue.unsynced_bytes()
    }

    /// Asserts the numbered invariants of this crate; tests and the simulator call it after every step.
    pub fn check(&self) {
        self.assert_order();
        self.ready_queue.check();
        self.raw.store().check();
        self.check_members();
        assert!(self.durable_term <= self.raw.raft.term, "the durable term is ahead of the term");
        assert!(
            !self.leadership.is_leader || self.leadership.leader == Some(self.id()),
            "a leader reports another replica as the leader"
        );
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = formatter.debug_struct("Replica");
        shown.field("id", &self.id()).field("leadership", &self.present_leadership());
        shown.field("last_log_index", &self.last_log_index()).field("committed", &self.committed_log_index());
        shown.field("delivered", &self.delivered).field("applied", &self.applied).finish_non_exhaustive()
    }
}
