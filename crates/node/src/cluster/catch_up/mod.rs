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

use bytes::Bytes;
use mortarmq_replica::{CatchUpBody, CatchUpMessage, Snapshot};
use mortarmq_storage::{DamagedRange, RepairOutcome, StagingStep};
use mortarmq_types::NodeId;

use crate::api::config::{Now, node_of};
use crate::api::output::Output;
use crate::cluster::rejoin::Rejoin;
use crate::node::Node;
use fetch::Fetching;
use serve::Serving;

/// A catch-up or repair job for the segment writer, run after all earlier work. Report the result to `handle_catch_up_done`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpWork {
    /// Check which parts of a checkpoint are already present, and which to fetch first.
    Begin {
        /// Its log index.
        log_index: u64,
        /// The size of its file.
        bytes: u64,
    },
    /// Continue checking the local files.
    Check,
    /// Write a piece of the file being fetched.
    Write {
        /// The offset in the file.
        offset: u64,
        /// The bytes.
        data: Bytes,
    },
    /// Install the complete snapshot.
    Install,
    /// The journal has recorded the install: rename the checkpoint to its final name.
    Finish {
        /// Its log index.
        log_index: u64,
    },
    /// Remove the fetched files.
    Abandon,
    /// Overwrite damaged bytes with a peer's.
    Repair {
        /// The start of the damage.
        range: DamagedRange,
        /// The peer's data for that range.
        data: Bytes,
    },
    /// Append a copy as a peer has written it, because no node has its source.
    AppendCopy {
        /// The source.
        source: DamagedRange,
        /// The peer's data at the copy's location.
        data: Bytes,
    },
    /// Look for a record in the work that waits for a repair, because a peer needs it.
    FindUnwritten {
        /// The record.
        range: DamagedRange,
        /// The peer's Raft id.
        peer: u64,
    },
    /// No node has the range intact: the work that waits for it continues without it.
    GiveUp {
        /// The start of the damage.
        range: DamagedRange,
    },
}

impl CatchUpWork {
    /// Whether the job must wait for a running checkpoint, which removes files and directories that a fetch may use.
    #[must_use]
    pub const fn waits_for_checkpoint(&self) -> bool {
        !matches!(
            self,
            Self::Repair { .. } | Self::AppendCopy { .. } | Self::FindUnwritten { .. } | Self::GiveUp { .. }
        )
    }
}

/// The result of a `CatchUpWork` job.
#[derive(Clone, Debug)]
pub enum CatchUpDone {
    /// The progress of the fetch.
    Step(StagingStep),
    /// The checkpoint's files are in place, and a restart would recover the new state.
    Installed,
    /// The checkpoint has its final name.
    Finished,
    /// The staged files are removed.
    Abandoned,
    /// A repair has finished.
    Repaired {
        /// The start of the damage.
        range: DamagedRange,
        /// The result.
        outcome: RepairOutcome,
    },
    /// A copy from a peer has been processed.
    CopyAppended {
        /// Its source.
        source: DamagedRange,
        /// The result.
        outcome: RepairOutcome,
    },
    /// The result of [`CatchUpWork::FindUnwritten`].
    Found {
        /// The record.
        range: DamagedRange,
        /// The peer that needs it.
        peer: u64,
        /// The data for that peer, if the record was found.
        data: Option<Bytes>,
    },
    /// The work that waited for a repair continues without it.
    GivenUp,
}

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
        let is_of_member = self.replica.members().may_speak(message.from);
        let is_for_me = is_of_member && message.to == self.replica.id();
        if !is_for_me || self.is_installing() || self.has_diverged() {
            return;
        }
        if message.word == CatchUpBody::Lost && message.epoch > self.replica.epoch() {
            return self.replica.handle_epoch(message.epoch);
        }
        if message.epoch != self.replica.epoch() {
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
        if self.is_leader() || self.replica.leader() != Some(from) {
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
        let (from, epoch) = (self.replica.id(), self.replica.epoch());
        let message = CatchUpMessage { from, to, epoch, snapshot, word: body };
        let to: NodeId = node_of(to);
        self.outputs.push_back(Output::SendCatchUp { to, message: Box::new(message) });
    }
}
