//! Snapshot install: a follower replaces its state with a fully fetched snapshot.
//!
//! The install starts once nothing is in flight. Until it ends the node ignores its peers, whose messages would refer to a log
//! that no longer exists. To them the node appears briefly stalled.

use super::fetch::{Fetching, Phase};
use crate::api::catch_up::CatchUpWork;
use crate::base::Base;
use crate::cluster::Cluster;
use crate::cluster::conflict::can_lead_to;
use crate::engine::Engine;
use crate::tasks::checkpoint::Checkpoints;

impl Cluster {
    /// Starts the install if the snapshot is complete and nothing is in flight. Returns whether it started or abandoned it.
    pub(crate) fn begin_install(&mut self, engine: &mut Engine, checkpoints: &Checkpoints) -> bool {
        if !self.catch_up.fetching.is_complete() || engine.base.is_leader() || !self.is_quiescent(engine, checkpoints) {
            return false;
        }
        let Some(whole) = &self.catch_up.fetching.complete else { return false };
        if !engine.base.replica.lacks(whole.meta.log_index, whole.meta.term) {
            self.catch_up.fetching.end();
            self.catch_up.fetching.submit_to_writer(&mut engine.base, CatchUpWork::Abandon);
            return true;
        }
        if !can_lead_to(engine.base.state(), &whole.shard) {
            self.catch_up.reject_snapshot(&mut engine.base);
            return true;
        }
        self.catch_up.fetching.phase = Phase::Files;
        self.catch_up.fetching.submit_to_writer(&mut engine.base, CatchUpWork::Install);
        true
    }

    /// Whether nothing is in flight in the journal, the segment writer, a checkpoint or the replica. Segment work blocked on a
    /// copy that no node has is ignored: it would never finish, and the snapshot contains all of its results.
    fn is_quiescent(&self, engine: &Engine, checkpoints: &Checkpoints) -> bool {
        let is_written = engine.base.segments.is_empty() || self.repairs.is_blocked_on_lost_copy();
        let is_written = is_written && checkpoints.writing().is_none();
        is_written && engine.writes.is_journal_idle() && engine.base.replica.is_at_rest()
    }
}

impl Fetching {
    /// Whether a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.phase != Phase::Fetching
    }

    /// Called after a journal write. Finishes the install if it was waiting for that write.
    pub(crate) fn end_install(&mut self, base: &mut Base, checkpoints: &Checkpoints) {
        let Phase::Journal { log_index } = self.phase else { return };
        if base.replica.applied_log_index() < log_index {
            return;
        }
        self.end();
        self.installed += 1;
        self.submit_to_writer(base, CatchUpWork::Finish { log_index });
        checkpoints.release_journal(base);
    }
}
