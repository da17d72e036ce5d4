//! Peers: incoming Raft messages, and the health of the followers and the quorum.

use mortarmq_admin_api::LeaderView;
use mortarmq_replica::{Entry, Follower, PeerMessage};
use mortarmq_shard::command::Batch;
use mortarmq_types::{Epoch, MonotonicTime, Mutant, NodeId};

use crate::api::config::{Now, TICK_MS, node_of};
use crate::base::{Base, NO_MAJORITY_TICKS};
use crate::cluster::Cluster;
use crate::engine::Engine;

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

impl Cluster {
    /// Handles a Raft message from a peer. Drops it if it is addressed to another node.
    pub(crate) fn handle_peer(&mut self, base: &mut Base, now: Now, message: PeerMessage) {
        if self.catch_up.fetching.is_installing() || base.has_diverged() {
            return;
        }
        if self.catch_up.is_rejoining() && !Mutant::RejoinVotes.is_on() {
            return self.catch_up.handle_peer_while_rejoining(base, now, &message);
        }
        if let Some(conflict) = base.replica.conflict(&message) {
            return self.catch_up.handle_conflict(base, conflict);
        }
        // Backpressure: applied entries stay in memory until written, so drop new ones. The leader resends them.
        let is_behind = base.is_segment_writer_behind() || base.expects_too_many_copies() || base.must_stop_joining(0);
        if message.has_entries() && (is_behind || self.repairs.waits_for_checkpoint(base, now, message.commit())) {
            return self.repairs.report_if_stuck(base);
        }
        self.serving.clear_lost(message.from());
        let epoch = message.epoch();
        // A node that drops the leader's entries has no evidence that consumers could settle.
        if base.replica.handle_message(message) && !is_behind {
            base.clock.note_contact(epoch, now.monotonic);
        }
    }

    /// The state of each follower; empty unless this node is the leader.
    pub(crate) fn peers(&self, base: &Base) -> Vec<PeerView> {
        let view = |follower: Follower| {
            let is_silent = follower.silent_ticks.is_none_or(|ticks| ticks >= NO_MAJORITY_TICKS);
            let state = match follower.lag_bytes {
                // A node without data sends no Raft messages.
                _ if self.serving.is_rebuilding(follower.id) => PeerState::CatchUpRequired,
                _ if is_silent => PeerState::Silent,
                None => PeerState::CatchUpRequired,
                Some(bytes) if bytes > base.config.peer_lag_bytes => PeerState::Lagging,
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
        base.replica.followers().into_iter().map(view).collect()
    }

    /// The last time at which consumers could settle, as far as this leader knows.
    pub(crate) fn last_contact(&self, engine: &Engine) -> MonotonicTime {
        let heard = self.ticks.ago(engine.base.replica.ticks_without_majority());
        engine.writes.proposer().oldest_proposed_at().map_or(heard, |proposed| heard.min(proposed))
    }

    /// Ticks the replica, except while it receives no messages: during an install or a rebuild, and once it has diverged.
    pub(crate) fn tick_replica(&mut self, base: &mut Base, now: MonotonicTime) {
        if now >= self.next_raft_tick {
            if !self.catch_up.fetching.is_installing() && !self.catch_up.is_rejoining() && !base.has_diverged() {
                base.replica.handle_tick();
                self.ticks.note(now);
            }
            self.next_raft_tick = now.after_ms(TICK_MS);
        }
    }
}

/// Records the timestamps of entries received from the leader, whether or not they are committed.
pub(crate) fn note_timestamps(base: &mut Base, now: Now, entries: &[Entry]) {
    if let Some(first) = entries.first() {
        base.clock.replaced(first.log_index);
    }
    for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
        // An entry that this build cannot decode stops the node later, when it is committed.
        if let Ok(batch) = Batch::open(entry.data.clone()) {
            let (time, epoch) = (batch.stamp.time, Epoch::new(entry.term));
            base.clock.received(entry.log_index, time, epoch, now.monotonic);
        }
    }
}

/// 0 healthy, 1 soft (a follower lags), 2 read-only.
pub(crate) fn quorum_state(engine: &Engine) -> u8 {
    if engine.base.fence().is_some() {
        return 2;
    }
    if !engine.base.is_leader() {
        return if engine.base.leadership.leader.is_some() { 0 } else { 2 };
    }
    if !engine.base.has_majority() || engine.writes.is_halted(&engine.base, engine.base.clock.last_turn()) {
        return 2;
    }
    let lags = |follower: &Follower| follower.lag_bytes.is_none_or(|bytes| bytes > engine.base.config.peer_lag_bytes);
    u8::from(engine.base.replica.followers().iter().any(lags))
}

pub(crate) fn leader_view(engine: &Engine) -> LeaderView {
    let (leader_id, leader_epoch) = (engine.base.leader().map(NodeId::get), engine.base.replica.epoch().get());
    LeaderView { leader_id, leader_epoch, quorum_state: quorum_state(engine) }
}
