//! The driver's interface to the cluster: dispatch of peer messages, and the switch to an installed snapshot.

use mortarmq_admin_api::ClusterView;
use mortarmq_replica::{CatchUpBody, CatchUpMessage, PeerMessage, TransferError};
use mortarmq_shard::NodeStatus;
use mortarmq_storage::{DamagedRange, RepairOutcome};
use mortarmq_types::{ClusterTime, Mutant, NodeId};

use crate::admin::ages::Ages;
use crate::admin::tasks::TaskRecords;
use crate::api::catch_up::CatchUpDone;
use crate::api::config::{Now, Peer, peer_of};
use crate::api::output::SegmentWork;
use crate::api::peer_frame::PeerFrame;
use crate::cluster::Cluster;
use crate::cluster::catch_up::Piece;
use crate::cluster::catch_up::fetch::CompleteSnapshot;
use crate::cluster::membership::report_membership;
use crate::cluster::membership::steps::pending_nodes;
use crate::cluster::peers::{PeerView, quorum_state};
use crate::cluster::repair::supply::supply;
use crate::cluster::transfer::transfer_now;
use crate::node::Node;
use crate::tasks::checkpoint::Checkpoints;
use crate::tasks::retention::RetentionScan;

impl Node {
    /// Handles a frame from another node.
    ///
    /// # Panics
    /// As [`Node::handle_peer`].
    pub fn handle_peer_frame(&mut self, now: Now, frame: PeerFrame) {
        match frame {
            PeerFrame::Log(message) => self.handle_peer(now, message),
            PeerFrame::CatchUp(message) => self.handle_catch_up(now, *message),
            PeerFrame::Calls(calls) => self.handle_call_frame(now, &calls),
            PeerFrame::Leads(_) => {}
        }
    }

    /// Transfers leadership to `to`, or else to the follower that can take over soonest. Nothing is proposed until the transfer
    /// completes or 500 ms pass. The result arrives as [`crate::Output::Role`].
    ///
    /// # Errors
    /// [`TransferError`]: nothing has changed.
    pub fn handle_transfer(&mut self, now: Now, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.turn(now);
        transfer_now(&mut self.engine.base, to)
    }

    /// Prepares for shutdown: the node campaigns only if no other node could be elected, and keeps trying to transfer leadership
    /// until it succeeds. The driver calls this once, before it disconnects its clients.
    pub fn handle_begin_shutdown(&mut self, now: Now) {
        self.turn(now);
        match self.engine.base.is_leader() {
            // Requests in flight are finished first.
            true => self.cluster.transfers.start_transfer(&mut self.engine.base, now, None),
            false => self.engine.base.replica.stand_aside(),
        }
    }

    /// Handles a Raft message from a peer. Drops it if it is addressed to another node.
    pub fn handle_peer(&mut self, now: Now, message: PeerMessage) {
        self.turn(now);
        self.cluster.handle_peer(&mut self.engine.base, now, message);
    }

    /// The state of each follower; empty unless this node is the leader.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerView> {
        self.cluster.peers(&self.engine.base)
    }

    /// 0 healthy, 1 soft (a follower lags), 2 read-only.
    #[must_use]
    pub fn quorum_state(&self) -> u8 {
        quorum_state(&self.engine)
    }

    pub(crate) fn has_planned_transfer(&self) -> bool {
        self.cluster.transfers.has_planned_transfer(&self.engine.base)
    }

    /// The log index of the last applied entry.
    #[must_use]
    pub fn applied_log_index(&self) -> u64 {
        self.engine.base.replica.applied_log_index()
    }

    /// The log index of the last entry.
    #[must_use]
    pub fn last_log_index(&self) -> u64 {
        self.engine.base.replica.last_log_index()
    }

    /// The log index of the last entry, if all entries are applied.
    #[must_use]
    pub fn applied_log_end(&self) -> Option<u64> {
        let replica = &self.engine.base.replica;
        Some(replica.applied_log_index()).filter(|applied| *applied == replica.last_log_index())
    }

    pub(crate) fn begin_rejoin(&mut self) {
        self.cluster.catch_up.begin_rejoin();
    }

    /// Whether this node is rebuilding from peers after losing data. It neither votes nor acknowledges.
    #[must_use]
    pub fn is_rejoining(&self) -> bool {
        self.cluster.catch_up.is_rejoining()
    }

    /// Records that a node with an empty data directory asks to be admitted, under the incarnation in `peer`.
    pub fn handle_admission_request(&mut self, now: Now, peer: Peer, apply_version_max: u32) {
        self.turn(now);
        self.cluster.readmissions.handle_request(&self.engine.base, now, peer, apply_version_max);
    }

    /// The membership as this node knows it. Only the leader knows the state and lag of the other nodes.
    #[must_use]
    pub fn cluster_view(&self) -> ClusterView {
        self.cluster.cluster_view(&self.engine.base)
    }

    /// The incarnation to report to a node without data, which then asks to be admitted under a later one.
    #[must_use]
    pub fn incarnation_of(&self, node: NodeId) -> u32 {
        let member =
            self.engine.base.replica.members().life_of(node.get().into()).map_or(0, |id| peer_of(id).data_incarnation);
        member.max(self.engine.base.state().nodes.latest(node)).max(1)
    }

    /// Whether this node is about to be removed: it is leaving, and waits for no new node.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.engine.base.state().nodes.status(self.engine.base.config.node_id) == Some(NodeStatus::Leaving)
            && pending_nodes(&self.engine.base).all(|(_, status)| status == NodeStatus::Leaving)
    }

    /// Reports local damage in a segment, index or ledger, to be repaired from peers. If the damage blocks the segment writer
    /// from writing a copy, `copy` is the location of that copy.
    pub fn handle_damage(&mut self, now: Now, range: DamagedRange, copy: Option<DamagedRange>) {
        self.turn(now);
        self.cluster.repairs.handle_damage(&mut self.engine.base, range, copy);
    }

    /// Handles a catch-up or repair message. Drops it if it is for another node or epoch, or is snapshot data from a non-leader.
    pub fn handle_catch_up(&mut self, now: Now, message: CatchUpMessage) {
        self.turn(now);
        let CatchUpMessage { from, to, epoch, snapshot, word: body } = message;
        let Cluster { transfers, serving, catch_up, repairs, .. } = &mut self.cluster;
        let base = &mut self.engine.base;

        let is_for_me = base.replica.members().may_speak(from) && to == base.replica.id();
        if !is_for_me || catch_up.fetching.is_installing() || base.has_diverged() {
            return;
        }
        if body == CatchUpBody::Lost && epoch > base.replica.epoch() {
            return base.replica.handle_epoch(epoch);
        }
        if epoch != base.replica.epoch() {
            return;
        }

        match body {
            CatchUpBody::Ask { file, at } => repairs.read_for_peer(&mut self.engine, from, &file, at),
            CatchUpBody::Intact { file, at, data } => repairs.handle_data(base, from, &file, at, data),
            CatchUpBody::None { file, at, is_damaged } => {
                if repairs.handle_no_data(from, &file, at, is_damaged) {
                    self.cluster.advance_repairs(&mut self.engine, &mut self.consumers, now);
                }
            }
            CatchUpBody::Fetch { file, offset, bytes } => {
                serving.serve(&mut self.engine, now, from, Piece { snapshot, file, offset }, bytes);
            }
            CatchUpBody::Lost => serving.handle_lost(base, now, from),
            CatchUpBody::Stuck { log_index } => {
                serving.note_stuck(from, log_index);
                // Only a snapshot beyond its log helps that node.
                if base.is_leader() && log_index >= base.replica.last_log_index() {
                    self.engine.writes.proposer_mut().force_batch();
                }
            }
            CatchUpBody::Supports { apply_version } => self.tasks.apply_versions.record(now, from, apply_version),
            CatchUpBody::Drained => transfers.handle_drained(from),
            CatchUpBody::Gone if base.is_leader() => serving.renew_offer(base, &mut self.tasks.checkpoints, snapshot),

            // The rest count only if they come from this node's leader.
            _ if base.is_leader() || base.replica.leader() != Some(from) => {}
            CatchUpBody::Offer if !catch_up.accepts_snapshot(snapshot) => {}
            CatchUpBody::Offer => catch_up.handle_offer(base, now, snapshot),
            CatchUpBody::Reaches { log_index } => catch_up.handle_lost_reply(base, from, log_index),
            CatchUpBody::Piece { file, offset, data } => {
                catch_up.fetching.handle_piece(base, now, &Piece { snapshot, file, offset }, data);
            }
            CatchUpBody::Gone => catch_up.fetching.forget_snapshot(snapshot),
            CatchUpBody::Drain => self.cluster.handle_drain(now, from),
        }
    }

    /// Handles the segment writer's result for a `CatchUpWork` job.
    ///
    /// # Panics
    /// If it is the result of a snapshot job and none is in flight.
    pub fn handle_catch_up_done(&mut self, now: Now, done: CatchUpDone) {
        self.turn(now);
        match done {
            CatchUpDone::Repaired { range, outcome } => {
                if self.cluster.repairs.repair_done(range, &outcome) {
                    if !matches!(outcome, RepairOutcome::Refused { .. }) {
                        // Wake the groups that were blocked on the unreadable entry.
                        self.wake_topic(range.topic());
                    }
                    self.cluster.advance_repairs(&mut self.engine, &mut self.consumers, now);
                }
            }
            CatchUpDone::CopyAppended { source, outcome } => {
                if self.cluster.repairs.copy_appended(source, &outcome) {
                    self.cluster.advance_repairs(&mut self.engine, &mut self.consumers, now);
                }
            }
            CatchUpDone::Found { range, peer, data } => supply(&mut self.engine.base, peer, range, data),
            CatchUpDone::GivenUp => {}
            done => {
                if let Some(installed) = self.cluster.catch_up.fetched(&mut self.engine.base, now, done) {
                    self.switch_to_snapshot(*installed);
                }
            }
        }
    }

    /// The number of snapshots that this node has installed since it started.
    #[must_use]
    pub fn installed_snapshots(&self) -> u64 {
        self.cluster.catch_up.fetching.installed
    }

    /// Whether this node is fetching or installing a snapshot.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        self.cluster.catch_up.fetching.is_in_progress()
    }

    /// Switches to the snapshot's state in memory, now that a restart would recover it from disk.
    fn switch_to_snapshot(&mut self, snapshot: CompleteSnapshot) {
        let CompleteSnapshot { meta, membership, mut shard, bytes, offered } = snapshot;
        if Mutant::DedupLostInSnapshot.is_on() {
            shard.forget_producers();
        }

        self.engine.base.shard = shard;
        self.engine.reads.forget_state(self.engine.base.config.recent_bytes);
        self.engine.base.segments.forget_unwritten();
        self.consumers.forget_groups();
        self.admin.ages = Ages::default();
        self.admin.tasks = TaskRecords::default();
        self.cluster.repairs.forget();
        self.tasks.checkpoints = Checkpoints::at(meta.log_index, meta.term).with_bytes(bytes);
        self.tasks.retention = RetentionScan::default();

        // The command that set the segment size may be among the skipped entries.
        if let Some(bytes) = self.engine.base.state().defaults.as_ref().map(|defaults| defaults.segment_max_bytes) {
            self.engine.base.write_segments(vec![SegmentWork::SegmentBytes(bytes)], 0);
        }

        // The timestamp predates the offer. Contact since then proves nothing, because this node acknowledged nothing.
        let timestamped = self.engine.base.state().position().epoch;
        self.engine.base.clock.resume_from_snapshot((ClusterTime::new(meta.last_stamp_ms), timestamped), offered);
        let began = self.engine.base.replica.install(meta.log_index, meta.term, &membership);
        assert!(began, "P1: the log already holds entry {}, or this node is not a follower", meta.log_index);
        report_membership(&mut self.engine.base);
    }

    /// Sends `Drained` if the leader waits for it and no write is in flight. Returns whether it did.
    pub(super) fn poll_drain(&mut self, now: Now) -> bool {
        if !self.cluster.drain.is_requested(now) || self.has_writing_calls() || self.calls.router.awaits_replies() {
            return false;
        }

        self.cluster.drain.send_drained(&mut self.engine.base);
        true
    }
}
