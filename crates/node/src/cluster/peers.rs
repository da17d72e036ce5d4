//! Peers: incoming Raft messages, follower and quorum health, and the driver's entry points for leadership transfer.

use mortarmq_replica::{Entry, Follower, PeerMessage, TransferError};
use mortarmq_shard::command::Batch;
use mortarmq_types::{Epoch, MonotonicTime, Mutant, NodeId};

use crate::api::config::{Now, TICK_MS, node_of};
use crate::base::NO_MAJORITY_TICKS;
use crate::node::Node;

/// The replication state of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PeerState {
    /// Up to date, or nearly so.
    Current,
    /// Far behind; no write waits for it.
    Lagging,
    /// Not responding.
    Silent,
    /// Needs entries that the leader no longer has in memory, so it catches up from a snapshot. It votes but serves nothing.
    #[strum(serialize = "catching_up")]
    CatchUpRequired,
}

/// A follower as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// The node.
    pub node_id: NodeId,
    /// Whether it is a learner, which neither votes nor counts toward the quorum.
    pub is_learner: bool,
    /// Its replication state.
    pub state: PeerState,
    /// Replication lag; `None` if it needs entries that are no longer in memory.
    ///
    /// # Units
    /// Bytes.
    pub lag_bytes: Option<u64>,
    /// The number of log entries it has not acknowledged.
    pub lag_entries: u64,
    /// Time since its last message; `None` if this leader's process has never received one.
    ///
    /// # Units
    /// Milliseconds, in steps of the replica's clock.
    pub silent_ms: Option<u64>,
}

impl PeerState {
    /// The name used in the admin API and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl Node {
    /// Handles a Raft message from a peer. Drops it if it is addressed to another node.
    pub fn handle_peer(&mut self, now: Now, message: PeerMessage) {
        self.turn(now);
        if self.is_installing() || self.engine.base.has_diverged() {
            return;
        }
        if self.is_rejoining() && !Mutant::RejoinVotes.is_on() {
            return self.handle_peer_while_rejoining(now, &message);
        }
        if let Some(conflict) = self.engine.base.replica.conflict(&message) {
            return self.handle_conflict(conflict);
        }
        // Backpressure: applied entries stay in memory until written, so drop new ones. The leader resends them.
        let is_behind = self.engine.base.is_segment_writer_behind() || self.engine.base.expects_too_many_copies();
        if message.has_entries() && (is_behind || self.waits_for_checkpoint(now, message.commit())) {
            return self.report_if_stuck();
        }
        self.clear_lost(message.from());
        let epoch = message.epoch();
        // A node that drops the leader's entries has no evidence that consumers could settle.
        if self.engine.base.replica.handle_message(message) && !is_behind {
            self.engine.base.clock.note_contact(epoch, now.monotonic);
        }
    }

    /// Records the timestamps of entries received from the leader, whether or not they are committed.
    pub(crate) fn note_timestamps(&mut self, now: Now, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.engine.base.clock.replaced(first.log_index);
        }
        for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
            // An entry that this build cannot decode stops the node later, when it is committed.
            if let Ok(batch) = Batch::open(entry.data.clone()) {
                let (time, epoch) = (batch.stamp.time, Epoch::new(entry.term));
                self.engine.base.clock.received(entry.log_index, time, epoch, now.monotonic);
            }
        }
    }

    /// Transfers leadership to `to`, or else to the follower that can take over soonest. Nothing is proposed until the transfer
    /// completes or 500 ms pass. The result arrives as [`crate::Output::Role`].
    ///
    /// # Errors
    /// [`TransferError`]: nothing has changed.
    pub fn handle_transfer(&mut self, now: Now, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.turn(now);
        self.transfer_now(to)
    }

    /// Prepares for shutdown: the node campaigns only if no other node could be elected, and keeps trying to transfer leadership
    /// until it succeeds. The driver calls this once, before it disconnects its clients.
    pub fn handle_begin_shutdown(&mut self, now: Now) {
        self.turn(now);
        match self.is_leader() {
            // Requests in flight are finished first.
            true => self.start_transfer(now, None),
            false => self.engine.base.replica.stand_aside(),
        }
    }

    /// The state of each follower; empty unless this node is the leader.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerView> {
        let view = |follower: Follower| {
            let is_silent = follower.silent_ticks.is_none_or(|ticks| ticks >= NO_MAJORITY_TICKS);
            let state = match follower.lag_bytes {
                // A node without data sends no Raft messages.
                _ if self.is_rebuilding(follower.id) => PeerState::CatchUpRequired,
                _ if is_silent => PeerState::Silent,
                None => PeerState::CatchUpRequired,
                Some(bytes) if bytes > self.engine.base.config.peer_lag_bytes => PeerState::Lagging,
                Some(_) => PeerState::Current,
            };
            PeerView {
                node_id: node_of(follower.id),
                is_learner: follower.learns,
                state,
                lag_bytes: follower.lag_bytes,
                lag_entries: follower.lag_entries,
                silent_ms: follower.silent_ticks.map(|ticks| ticks * TICK_MS),
            }
        };
        self.engine.base.replica.followers().into_iter().map(view).collect()
    }

    /// 0 healthy, 1 soft (a follower lags), 2 read-only.
    #[must_use]
    pub fn quorum_state(&self) -> u8 {
        if self.fence().is_some() {
            return 2;
        }
        if !self.is_leader() {
            return if self.engine.base.leadership.leader.is_some() { 0 } else { 2 };
        }
        if !self.engine.base.has_majority()
            || self.engine.writes.is_halted(&self.engine.base, self.engine.base.clock.last_turn())
        {
            return 2;
        }
        let lags =
            |follower: &Follower| follower.lag_bytes.is_none_or(|bytes| bytes > self.engine.base.config.peer_lag_bytes);
        u8::from(self.engine.base.replica.followers().iter().any(lags))
    }

    /// The last time at which consumers could settle, as far as this leader knows.
    pub(crate) fn last_contact(&self) -> MonotonicTime {
        let heard = self.cluster.ticks.ago(self.engine.base.replica.ticks_without_majority());
        self.engine.writes.proposer().oldest_proposed_at().map_or(heard, |proposed| heard.min(proposed))
    }

    /// Ticks the replica, except while it receives no messages: during an install or a rebuild, and once it has diverged.
    pub(crate) fn tick_replica(&mut self, now: MonotonicTime) {
        if now >= self.cluster.next_raft_tick {
            if !self.is_installing() && !self.is_rejoining() && !self.engine.base.has_diverged() {
                self.engine.base.replica.handle_tick();
                self.cluster.ticks.note(now);
            }
            self.cluster.next_raft_tick = now.after_ms(TICK_MS);
        }
    }
}
