//! Snapshot install: a follower replaces its state with a fully fetched snapshot.
//!
//! The install starts once nothing is in flight. Until it ends the node ignores its peers, whose messages would refer to a log
//! that no longer exists. To them the node appears briefly stalled.

use mortarmq_types::{ClusterTime, Mutant};

use super::fetch::{CompleteSnapshot, Phase};
use crate::api::catch_up::CatchUpWork;
use crate::api::output::SegmentWork;
use crate::node::Node;
use crate::tasks::checkpoint::Checkpoints;

impl Node {
    /// Whether a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.cluster.catch_up.fetching.phase != Phase::Fetching
    }

    /// Starts the install if the snapshot is complete and nothing is in flight. Returns whether it started or abandoned it.
    pub(crate) fn begin_install(&mut self) -> bool {
        if !self.cluster.catch_up.fetching.is_complete() || self.is_leader() || !self.is_quiescent() {
            return false;
        }
        let Some(whole) = &self.cluster.catch_up.fetching.complete else { return false };
        if !self.engine.base.replica.lacks(whole.meta.log_index, whole.meta.term) {
            self.cluster.catch_up.fetching.end();
            self.submit_to_writer(CatchUpWork::Abandon);
            return true;
        }
        if !self.can_lead_to(&whole.shard) {
            self.reject_snapshot();
            return true;
        }
        self.cluster.catch_up.fetching.phase = Phase::Files;
        self.submit_to_writer(CatchUpWork::Install);
        true
    }

    /// Whether nothing is in flight in the journal, the segment writer, a checkpoint or the replica. Segment work blocked on a
    /// copy that no node has is ignored: it would never finish, and the snapshot contains all of its results.
    fn is_quiescent(&self) -> bool {
        let is_written = self.engine.base.segments.is_empty() || self.cluster.repairs.is_blocked_on_lost_copy();
        let is_written = is_written && !self.is_writing_checkpoint();
        is_written && self.engine.writes.is_journal_idle() && self.engine.base.replica.is_at_rest()
    }

    /// Switches to the snapshot's state in memory, now that a restart would recover it from disk.
    pub(super) fn switch_to_snapshot(&mut self) {
        let whole = self.cluster.catch_up.fetching.complete.take().expect("the snapshot is complete in this phase");
        let offered = self.cluster.catch_up.fetching.offered;
        let CompleteSnapshot { meta, membership, mut shard } = *whole;
        if Mutant::DedupLostInSnapshot.is_on() {
            shard.forget_producers();
        }
        self.engine.base.shard = shard;
        self.engine.reads.forget_state(self.engine.base.config.recent_bytes);
        self.engine.base.segments.forget_unwritten();
        self.consumers.forget_paths();
        self.admin.forget_ages();
        self.cluster.repairs.forget();
        let bytes = self.cluster.catch_up.fetching.target_bytes();
        self.tasks.restart_from(Checkpoints::at(meta.log_index, meta.term).with_bytes(bytes));
        self.reapply_segment_size();
        // The timestamp predates the offer. Contact since then proves nothing, because this node acknowledged nothing.
        let timestamped = self.engine.base.state().position().epoch;
        self.engine.base.clock.resume_from_snapshot((ClusterTime::new(meta.last_stamp_ms), timestamped), offered);
        let began = self.engine.base.replica.install(meta.log_index, meta.term, &membership);
        assert!(began, "P1: the log already holds entry {}, or this node is not a follower", meta.log_index);
        self.report_membership();
        self.cluster.catch_up.fetching.phase = Phase::Journal { log_index: meta.log_index };
    }

    /// Reapplies the segment size, because the command that set it may be among the skipped entries.
    fn reapply_segment_size(&mut self) {
        let Some(bytes) = self.engine.base.state().defaults.as_ref().map(|defaults| defaults.segment_max_bytes) else {
            return;
        };
        self.engine.base.write_segments(vec![SegmentWork::SegmentBytes(bytes)], 0);
    }

    /// Called after a journal write. Finishes the install if it was waiting for that write.
    pub(crate) fn end_install(&mut self) {
        let Phase::Journal { log_index } = self.cluster.catch_up.fetching.phase else { return };
        if self.engine.base.replica.applied_log_index() < log_index {
            return;
        }
        self.cluster.catch_up.fetching.end();
        self.cluster.catch_up.fetching.installed += 1;
        self.submit_to_writer(CatchUpWork::Finish { log_index });
        self.release_journal();
    }
}
