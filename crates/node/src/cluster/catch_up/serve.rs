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
use crate::base::{Base, NO_MAJORITY_TICKS};
use crate::cluster::catch_up::Piece;
use crate::engine::Engine;
use crate::tasks::checkpoint::Checkpoints;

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
    reads: BTreeMap<u64, (u64, Piece)>,
    /// The bytes sent to each node that still needs a snapshot.
    sent: BTreeMap<u64, u64>,
}

/// A follower needs a snapshot, and no checkpoint that can be pinned is recent enough.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NeedsCheckpoint;

impl Serving {
    /// Records that a follower accepts nothing after `log_index`. It needs a snapshot although the entries are in memory.
    pub(crate) fn note_stuck(&mut self, follower: u64, log_index: u64) {
        self.stuck.insert(follower, log_index);
    }

    /// Offers a snapshot to the followers that need one, and unpins it when none does.
    pub(crate) fn offer_snapshots(
        &mut self,
        base: &mut Base,
        checkpoints: &Checkpoints,
        now: Now,
    ) -> Result<(), NeedsCheckpoint> {
        let leads = base.is_leader();
        let mut heard = base.replica.followers();
        heard.retain(|follower| follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS));
        let applied = base.replica.applied_log_index();
        // A follower can install only a snapshot ahead of its log. One that is removed too early sends `Stuck` again.
        self.stuck.retain(|id, last| {
            *last < applied && heard.iter().any(|follower| follower.id == *id && follower.acknowledged <= *last)
        });
        let behind =
            heard.iter().filter(|follower| follower.lag_bytes.is_none() || self.stuck.contains_key(&follower.id));
        let mut behind: Vec<u64> = behind.map(|follower| follower.id).collect();

        let is_member = |id: u64| base.replica.members().role(id).is_some();
        self.lost.retain(|id, (_, heard)| leads && is_member(*id) && now.monotonic.since_ms(*heard) < LOST_MS);
        behind.extend(self.lost.keys());
        self.sent.retain(|id, _| behind.contains(id));
        if !behind.is_empty() {
            self.used = now.monotonic;
        }
        let is_over = !leads || now.monotonic.since_ms(self.used) > PIN_MS || base.disk.is_low;
        if is_over {
            self.unpin_snapshot(base);
        }
        if behind.is_empty() || is_over || now.monotonic < self.next_offer {
            return Ok(());
        }

        let snapshot = self.snapshot_to_offer(base, checkpoints).ok_or(NeedsCheckpoint)?;
        self.next_offer = now.monotonic.after_ms(OFFER_MS);
        for to in behind {
            base.send_catch_up(to, snapshot, CatchUpBody::Offer);
        }
        Ok(())
    }

    /// Returns a snapshot from which the in-memory log continues, if there is one.
    fn snapshot_to_offer(&mut self, base: &mut Base, checkpoints: &Checkpoints) -> Option<Snapshot> {
        // A rebuilding node waits for uncommitted entries. Other followers must not: their acks may be needed to commit them.
        let applied = base.replica.applied_log_index();
        let reaches = self.lost.values().map(|(reach, _)| *reach);
        let reaches = reaches.chain(self.stuck.values().map(|last| last + 1));
        let reach = reaches.filter(|reach| *reach <= applied).max().unwrap_or(0);
        // With a snapshot from before the last membership change, the follower would not recognize the node that it added.
        let oldest = base.replica.base_log_index().max(reach).max(base.replica.changed_at());
        if let Some(offered) = self.offered.filter(|offered| offered.log_index >= oldest) {
            return Some(offered);
        }
        let snapshot = checkpoints.offerable().filter(|snapshot| snapshot.log_index >= oldest)?;
        assert!(snapshot.log_index <= applied, "invariant 1: checkpoint {} is ahead of the log", snapshot.log_index);
        self.offered = Some(snapshot);
        base.replica.hold_log_from(Some(snapshot.log_index));
        Some(snapshot)
    }

    /// Withdraws a snapshot that either side found unreadable. A new one has an intact file and may list no damaged files.
    pub(crate) fn renew_offer(&mut self, base: &mut Base, checkpoints: &mut Checkpoints, snapshot: Snapshot) {
        if self.offered == Some(snapshot) && !Mutant::UnsoundOffered.is_on() {
            checkpoints.suspect(snapshot.log_index);
            self.unpin_snapshot(base);
        }
    }

    fn unpin_snapshot(&mut self, base: &mut Base) {
        self.offered = None;
        base.replica.hold_log_from(None);
    }

    /// Handles `Lost`: replies with the last log index, and later offers a checkpoint that covers it.
    pub(crate) fn handle_lost(&mut self, base: &mut Base, now: Now, from: u64) {
        if !base.is_leader() || base.replica.members().role(from).is_none() {
            return;
        }
        let reached = (base.replica.last_log_index(), now.monotonic);
        let known = self.lost.entry(from).or_insert(reached);
        known.1 = now.monotonic;
        let log_index = known.0;
        base.send_catch_up(from, Snapshot::default(), CatchUpBody::Reaches { log_index });
    }

    /// Clears a node's `Lost` record on a Raft message, which a rebuilding node never sends. A second loss needs a newer index.
    pub(crate) fn clear_lost(&mut self, from: u64) {
        self.lost.remove(&from);
    }

    /// Handles a follower's request for a piece of a file.
    pub(crate) fn serve(&mut self, engine: &mut Engine, now: Now, to: u64, piece: Piece, bytes: u32) {
        let Piece { snapshot, ref file, offset } = piece;
        if !engine.base.is_leader() {
            return;
        }
        if self.offered != Some(snapshot) {
            return engine.base.send_catch_up(to, snapshot, CatchUpBody::Gone);
        }
        self.used = now.monotonic;
        if self.reads.len() < READS_MAX {
            let ticket = engine.read(0, ReadJob::File { file: file.clone(), offset, bytes });
            self.reads.insert(ticket, (to, piece));
            assert!(self.reads.len() <= READS_MAX, "invariant 2: too many reads are in flight");
        }
    }

    /// Consumes the result of a read for a follower. Returns any other result to the caller.
    pub(crate) fn handle_read(
        &mut self,
        base: &mut Base,
        checkpoints: &mut Checkpoints,
        ticket: u64,
        result: ReadResult,
    ) -> Option<ReadResult> {
        let Some((to, Piece { snapshot, file, offset })) = self.reads.remove(&ticket) else {
            return Some(result);
        };
        let data: Option<Bytes> = if let ReadResult::File(data) = result { Some(data) } else { None };
        if base.is_leader() && self.offered == Some(snapshot) {
            match data {
                Some(data) => {
                    *self.sent.entry(to).or_default() += data.len() as u64;
                    base.send_catch_up(to, snapshot, CatchUpBody::Piece { file, offset, data });
                }
                None => {
                    self.renew_offer(base, checkpoints, snapshot);
                    base.send_catch_up(to, snapshot, CatchUpBody::Gone);
                }
            }
        }
        None
    }

    /// Whether a node has recently told this leader that it has no data.
    pub(crate) fn is_rebuilding(&self, id: u64) -> bool {
        self.lost.contains_key(&id)
    }

    /// The bytes that a node has been sent of the snapshot that it needs.
    pub(crate) fn snapshot_bytes_sent(&self, id: u64) -> u64 {
        self.sent.get(&id).copied().unwrap_or_default()
    }

    /// The log index of the checkpoint whose files are pinned because followers are fetching them.
    pub(crate) fn pinned_checkpoint(&self) -> Option<u64> {
        self.offered.map(|snapshot| snapshot.log_index)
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
