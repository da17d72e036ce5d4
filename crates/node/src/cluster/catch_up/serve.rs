//! The leader's side of catch-up: offers a checkpoint to followers that cannot catch up from the log, and pins it for them.
//!
//! # Invariants
//! 1. When first offered, a snapshot is a durable checkpoint of this node from which the in-memory log continues.
//! 2. At most [`READS_MAX`] reads for followers are in flight.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_types::{MonotonicTime, Mutant};

use crate::api::config::Now;
use crate::api::output::{ReadJob, ReadResult};
use crate::base::NO_MAJORITY_TICKS;
use crate::node::Node;

/// The leader's state for serving snapshots.
#[derive(Debug, Default)]
pub(crate) struct Serving {
    offered: Option<Snapshot>,
    /// The time of the next offer.
    next_offer: MonotonicTime,
    /// The last time a follower needed a snapshot or fetched a piece.
    used: MonotonicTime,
    /// Nodes that sent `Lost`: the last log index at their first `Lost`, and the time of their latest.
    lost: BTreeMap<u64, (u64, MonotonicTime)>,
    /// Followers that accept no more entries, each with its last log index.
    stuck: BTreeMap<u64, u64>,
    /// Reads in flight, by read ticket, with the requester.
    reads: BTreeMap<u64, PieceRequest>,
    /// The bytes sent to each node that still needs a snapshot.
    sent: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct PieceRequest {
    to: u64,
    snapshot: Snapshot,
    file: String,
    offset: u64,
}

impl Serving {
    /// Records that a follower accepts nothing after `log_index`. It needs a snapshot although the entries are in memory.
    pub(super) fn note_stuck(&mut self, follower: u64, log_index: u64) {
        self.stuck.insert(follower, log_index);
    }
}

impl Node {
    /// Offers a snapshot to the followers that need one, and unpins it when none does.
    pub(crate) fn offer_snapshots(&mut self, now: Now) {
        let leads = self.is_leader();
        let mut heard = self.engine.base.replica.followers();
        heard.retain(|follower| follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS));
        let (serving, applied) = (&mut self.cluster.catch_up.serving, self.engine.base.replica.applied_log_index());
        // A follower can install only a snapshot ahead of its log. One that is removed too early sends `Stuck` again.
        serving.stuck.retain(|id, last| {
            *last < applied && heard.iter().any(|follower| follower.id == *id && follower.acknowledged <= *last)
        });
        let behind =
            heard.iter().filter(|follower| follower.lag_bytes.is_none() || serving.stuck.contains_key(&follower.id));
        let mut behind: Vec<u64> = behind.map(|follower| follower.id).collect();

        let is_member = |id: u64| self.engine.base.replica.members().role(id).is_some();
        serving.lost.retain(|id, (_, heard)| leads && is_member(*id) && now.monotonic.since_ms(*heard) < LOST_MS);
        behind.extend(serving.lost.keys());
        serving.sent.retain(|id, _| behind.contains(id));
        if !behind.is_empty() {
            serving.used = now.monotonic;
        }
        let is_over = !leads || now.monotonic.since_ms(serving.used) > PIN_MS || self.engine.base.disk.is_low;
        if is_over && serving.offered.is_some() {
            self.unpin_snapshot();
        }
        if behind.is_empty() || is_over || now.monotonic < self.cluster.catch_up.serving.next_offer {
            return;
        }
        let Some(snapshot) = self.snapshot_to_offer() else { return };
        self.cluster.catch_up.serving.next_offer = now.monotonic.after_ms(OFFER_MS);
        for to in behind {
            self.send_catch_up(to, snapshot, CatchUpBody::Offer);
        }
    }

    /// Returns a snapshot from which the in-memory log continues. If there is none, starts a checkpoint.
    fn snapshot_to_offer(&mut self) -> Option<Snapshot> {
        // A rebuilding node waits for uncommitted entries. Other followers must not: their acks may be needed to commit them.
        let applied = self.engine.base.replica.applied_log_index();
        let reaches = self.cluster.catch_up.serving.lost.values().map(|(reach, _)| *reach);
        let reaches = reaches.chain(self.cluster.catch_up.serving.stuck.values().map(|last| last + 1));
        let reach = reaches.filter(|reach| *reach <= applied).max().unwrap_or(0);
        // With a snapshot from before the last membership change, the follower would not recognize the node that it added.
        let base = self.engine.base.replica.base_log_index().max(reach).max(self.engine.base.replica.changed_at());
        if let Some(offered) = self.cluster.catch_up.serving.offered.filter(|offered| offered.log_index >= base) {
            return Some(offered);
        }
        let Some(snapshot) = self.tasks.checkpoints().offerable().filter(|snapshot| snapshot.log_index >= base) else {
            self.take_checkpoint_to_offer();
            // Pin the log, so that it still reaches back to the checkpoint once that is durable.
            if let Some(writing) = self.tasks.checkpoints().writing() {
                self.engine.base.replica.hold_log_from(Some(writing));
            }
            return None;
        };
        assert!(snapshot.log_index <= applied, "invariant 1: checkpoint {} is ahead of the log", snapshot.log_index);
        self.cluster.catch_up.serving.offered = Some(snapshot);
        self.engine.base.replica.hold_log_from(Some(snapshot.log_index));
        Some(snapshot)
    }

    /// Withdraws a snapshot that either side found unreadable. A new one has an intact file and may list no damaged files.
    pub(super) fn renew_offer(&mut self, snapshot: Snapshot) {
        if self.cluster.catch_up.serving.offered == Some(snapshot) && !Mutant::UnsoundOffered.is_on() {
            self.suspect_checkpoint(snapshot.log_index);
            self.unpin_snapshot();
        }
    }

    fn unpin_snapshot(&mut self) {
        self.cluster.catch_up.serving.offered = None;
        self.engine.base.replica.hold_log_from(None);
    }

    /// Handles `Lost`: replies with the last log index, and later offers a checkpoint that covers it.
    pub(super) fn handle_lost(&mut self, now: Now, from: u64) {
        if !self.is_leader() || self.engine.base.replica.members().role(from).is_none() {
            return;
        }
        let reached = (self.engine.base.replica.last_log_index(), now.monotonic);
        let known = self.cluster.catch_up.serving.lost.entry(from).or_insert(reached);
        known.1 = now.monotonic;
        let log_index = known.0;
        self.send_catch_up(from, Snapshot::default(), CatchUpBody::Reaches { log_index });
    }

    /// Clears a node's `Lost` record on a Raft message, which a rebuilding node never sends. A second loss needs a newer index.
    pub(crate) fn clear_lost(&mut self, from: u64) {
        self.cluster.catch_up.serving.lost.remove(&from);
    }

    /// Handles a follower's request for a piece of a file.
    pub(super) fn serve(&mut self, now: Now, to: u64, snapshot: Snapshot, (file, offset, bytes): (String, u64, u32)) {
        if !self.is_leader() {
            return;
        }
        if self.cluster.catch_up.serving.offered != Some(snapshot) {
            return self.send_catch_up(to, snapshot, CatchUpBody::Gone);
        }
        self.cluster.catch_up.serving.used = now.monotonic;
        if self.cluster.catch_up.serving.reads.len() < READS_MAX {
            let ticket = self.engine.read(0, ReadJob::File { file: file.clone(), offset, bytes });
            self.cluster.catch_up.serving.reads.insert(ticket, PieceRequest { to, snapshot, file, offset });
            assert!(
                self.cluster.catch_up.serving.reads.len() <= READS_MAX,
                "invariant 2: too many reads are in flight"
            );
        }
    }

    /// Consumes the result of a read for a follower. Returns any other result to the caller.
    pub(crate) fn served(&mut self, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some(PieceRequest { to, snapshot, file, offset }) = self.cluster.catch_up.serving.reads.remove(&ticket)
        else {
            return Some(result);
        };
        let data: Option<Bytes> = if let ReadResult::File(data) = result { Some(data) } else { None };
        if self.is_leader() && self.cluster.catch_up.serving.offered == Some(snapshot) {
            match data {
                Some(data) => {
                    *self.cluster.catch_up.serving.sent.entry(to).or_default() += data.len() as u64;
                    self.send_catch_up(to, snapshot, CatchUpBody::Piece { file, offset, data });
                }
                None => {
                    self.renew_offer(snapshot);
                    self.send_catch_up(to, snapshot, CatchUpBody::Gone);
                }
            }
        }
        None
    }

    /// Whether a node has recently told this leader that it has no data.
    pub(crate) fn is_rebuilding(&self, id: u64) -> bool {
        self.cluster.catch_up.serving.lost.contains_key(&id)
    }

    /// The bytes that a node has been sent of the snapshot that it needs.
    pub(crate) fn snapshot_bytes_sent(&self, id: u64) -> u64 {
        self.cluster.catch_up.serving.sent.get(&id).copied().unwrap_or_default()
    }

    /// The log index of the checkpoint whose files are pinned because followers are fetching them.
    pub(crate) fn pinned_checkpoint(&self) -> Option<u64> {
        self.cluster.catch_up.serving.offered.map(|snapshot| snapshot.log_index)
    }
}

/// Maximum concurrent reads for followers: two full fetch windows.
const READS_MAX: usize = 16;
/// Lifetime of a `Lost` record. A rebuilding node repeats `Lost` more often than this.
const LOST_MS: u64 = 3000;
/// Interval between offers.
const OFFER_MS: u64 = 500;
/// How long a snapshot stays pinned after a follower last needed it.
const PIN_MS: u64 = 10_000;
