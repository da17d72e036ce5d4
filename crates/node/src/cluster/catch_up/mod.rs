//! Snapshot catch-up for a follower that needs log entries which the leader no longer has in memory.
//!
//! `serve.rs` is the leader's side: it offers a checkpoint and pins its files. `fetch.rs` and `install.rs` are the follower's
//! side. Neither side does I/O: disk jobs go out as [`CatchUpWork`] and return as [`CatchUpDone`], and the leader reads with
//! [`crate::ReadJob::File`].
//!
//! # Source
//! docs/internals/catch-up.md.

mod fetch;
mod install;
mod serve;

use fetch::Fetching;
use mortarmq_replica::{CatchUpBody, CatchUpMessage, Snapshot};
use mortarmq_types::NodeId;
use serve::Serving;

use crate::api::catch_up::CatchUpDone;
use crate::api::config::{Now, node_of};
use crate::api::output::Output;
use crate::cluster::rejoin::Rejoin;
use crate::node::Node;

/// A node's catch-up state, as leader and as follower.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    serving: Serving,
    fetching: Fetching,
    /// The progress of a rebuild from peers, if one is running.
    pub(super) rejoin: Option<Rejoin>,
}

impl CatchUp {
    /// Gives up the snapshot that is being fetched, if any.
    pub(super) fn stop_fetching(&mut self) {
        self.fetching.end();
    }
}

impl Node {
    /// Handles a catch-up or repair message. Drops it if it is for another node or epoch, or is snapshot data from a non-leader.
    pub fn handle_catch_up(&mut self, now: Now, message: CatchUpMessage) {
        self.turn(now);
        let is_of_member = self.engine.base.replica.members().may_speak(message.from);
        let is_for_me = is_of_member && message.to == self.engine.base.replica.id();
        if !is_for_me || self.is_installing() || self.engine.base.has_diverged() {
            return;
        }
        if message.word == CatchUpBody::Lost && message.epoch > self.engine.base.replica.epoch() {
            return self.engine.base.replica.handle_epoch(message.epoch);
        }
        if message.epoch != self.engine.base.replica.epoch() {
            return;
        }
        let (from, snapshot) = (message.from, message.snapshot);
        let Some(body) = self.handle_repair_message(now, from, message.word) else { return };
        match body {
            CatchUpBody::Fetch { file, offset, bytes } => {
                return self.serve(now, from, snapshot, (file, offset, bytes));
            }
            CatchUpBody::Lost => return self.handle_lost(now, from),
            CatchUpBody::Stuck { log_index } => return self.cluster.catch_up.serving.note_stuck(from, log_index),
            CatchUpBody::Supports { apply_version } => {
                return self.tasks.handle_apply_version(now, from, apply_version);
            }
            CatchUpBody::Drained => return self.handle_drained(from),
            CatchUpBody::Gone if self.is_leader() => return self.renew_offer(snapshot),
            _ => {}
        }
        if self.is_leader() || self.engine.base.replica.leader() != Some(from) {
            return;
        }
        match body {
            CatchUpBody::Offer if self.accepts_snapshot(snapshot) => self.handle_offer(now, snapshot),
            CatchUpBody::Reaches { log_index } => self.handle_lost_reply(from, log_index),
            CatchUpBody::Piece { file, offset, data } => self.handle_piece(now, snapshot, &file, offset, data),
            CatchUpBody::Gone => self.forget_snapshot(snapshot),
            CatchUpBody::Drain => self.handle_drain(now, from),
            CatchUpBody::Offer
            | CatchUpBody::Drained
            | CatchUpBody::Fetch { .. }
            | CatchUpBody::Lost
            | CatchUpBody::Stuck { .. }
            | CatchUpBody::Supports { .. }
            | CatchUpBody::Ask { .. }
            | CatchUpBody::Intact { .. }
            | CatchUpBody::None { .. } => {}
        }
    }

    /// Handles the segment writer's result for a `CatchUpWork` job.
    ///
    /// # Panics
    /// If it is the result of a snapshot job and none is in flight.
    pub fn handle_catch_up_done(&mut self, now: Now, done: CatchUpDone) {
        self.turn(now);
        match done {
            CatchUpDone::Repaired { range, outcome } => self.repair_done(now, range, &outcome),
            CatchUpDone::CopyAppended { source, outcome } => self.copy_appended(now, source, &outcome),
            CatchUpDone::Found { range, peer, data } => self.supply(peer, range, data),
            CatchUpDone::GivenUp => {}
            done => self.fetched(now, done),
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

    pub(crate) fn send_catch_up(&mut self, to: u64, snapshot: Snapshot, body: CatchUpBody) {
        let (from, epoch) = (self.engine.base.replica.id(), self.engine.base.replica.epoch());
        let message = CatchUpMessage { from, to, epoch, snapshot, word: body };
        let to: NodeId = node_of(to);
        self.engine.base.outputs.push(Output::SendCatchUp { to, message: Box::new(message) });
    }
}
