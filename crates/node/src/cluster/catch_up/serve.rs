//! The leader's half: which checkpoint it offers to those whom no append brings up, and what stays for them.
//!
//! # Invariants
//! 1. What is offered is a durable checkpoint of this node that its log in memory goes on from, when it is offered first.
//! 2. At most [`READS_MAX`] reads for followers are under way.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_types::{MonotonicTime, Mutant};

use crate::api::config::Now;
use crate::api::output::{ReadJob, ReadResult};
use crate::cluster::peers::NO_MAJORITY_TICKS;
use crate::node::Node;

/// What a leader remembers of snapshots.
#[derive(Debug, Default)]
pub(crate) struct Serving {
    offered: Option<Snapshot>,
    /// When it is offered next.
    next_offer: MonotonicTime,
    /// When somebody was last behind, or fetched something.
    used: MonotonicTime,
    /// Who has lost everything: how far the log reached when that was heard first, and when it was heard last.
    lost: BTreeMap<u64, (u64, MonotonicTime)>,
    /// Who takes no more of the log, and the last entry that it has.
    stuck: BTreeMap<u64, u64>,
    /// Reads that are under way, by their ticket, with who asked.
    reads: BTreeMap<u64, PieceRequest>,
}

#[derive(Debug)]
struct PieceRequest {
    to: u64,
    snapshot: Snapshot,
    file: String,
    offset: u64,
}

impl Serving {
    /// A follower takes nothing behind this entry: it needs a snapshot, though the log is in memory for it.
    pub(super) fn note_stuck(&mut self, follower: u64, log_index: u64) {
        self.stuck.insert(follower, log_index);
    }
}

impl Node {
    /// Offers a snapshot to those who need one, and ends the hold when nobody does.
    pub(crate) fn offer_snapshots(&mut self, now: Now) {
        let leads = self.is_leader();
        let mut heard = self.replica.followers();
        heard.retain(|follower| follower.silent_ticks.is_some_and(|ticks| ticks < NO_MAJORITY_TICKS));
        let (serving, applied) = (&mut self.cluster.catch_up.serving, self.replica.applied_log_index());
        // Only a snapshot of more than it has can be installed. Whoever is forgotten too early says it again.
        serving.stuck.retain(|id, last| {
            *last < applied && heard.iter().any(|follower| follower.id == *id && follower.acknowledged <= *last)
        });
        let behind =
            heard.iter().filter(|follower| follower.lag_bytes.is_none() || serving.stuck.contains_key(&follower.id));
        let mut behind: Vec<u64> = behind.map(|follower| follower.id).collect();

        serving.lost.retain(|_, (_, heard)| leads && now.monotonic.since_ms(*heard) < LOST_MS);
        behind.extend(serving.lost.keys());
        if !behind.is_empty() {
            serving.used = now.monotonic;
        }
        let is_over = !leads || now.monotonic.since_ms(serving.used) > HOLD_MS || self.tasks.is_disk_low();
        if is_over && serving.offered.is_some() {
            self.end_hold();
        }
        if behind.is_empty() || is_over || now.monotonic < self.cluster.catch_up.serving.next_offer {
            return;
        }
        let Some(snapshot) = self.snapshot_to_offer() else { return };
        self.cluster.catch_up.serving.next_offer = now.monotonic.after_ms(OFFER_MS);
        for to in behind {
            self.say(to, snapshot, CatchUpBody::Offer);
        }
    }

    /// The snapshot that the log in memory goes on from; if there is none, one is made.
    fn snapshot_to_offer(&mut self) -> Option<Snapshot> {
        // One that has lost everything waits for what is not committed yet; nobody else does, whose word may be needed for that.
        let applied = self.replica.applied_log_index();
        let reaches = self.cluster.catch_up.serving.lost.values().map(|(reach, _)| *reach);
        let reaches = reaches.chain(self.cluster.catch_up.serving.stuck.values().map(|last| last + 1));
        let reach = reaches.filter(|reach| *reach <= applied).max().unwrap_or(0);
        // One that does not know of the last change of members could not take whoever came by it for a member.
        let base = self.replica.base_log_index().max(reach).max(self.replica.changed_at());
        if let Some(offered) = self.cluster.catch_up.serving.offered.filter(|offered| offered.log_index >= base) {
            return Some(offered);
        }
        let Some(snapshot) = self.tasks.checkpoints().offerable().filter(|snapshot| snapshot.log_index >= base) else {
            self.take_checkpoint_to_offer();
            // By the time it is durable the log must still reach back to it.
            if let Some(writing) = self.tasks.checkpoints().writing() {
                self.replica.hold_log_from(Some(writing));
            }
            return None;
        };
        assert!(snapshot.log_index <= applied, "invariant 1: checkpoint {} is ahead of the log", snapshot.log_index);
        self.cluster.catch_up.serving.offered = Some(snapshot);
        self.replica.hold_log_from(Some(snapshot.log_index));
        Some(snapshot)
    }

    /// A snapshot cannot be had, wherever that was noticed: a new one has a sound file, and may list nothing that is damaged.
    pub(super) fn renew_offer(&mut self, snapshot: Snapshot) {
        if self.cluster.catch_up.serving.offered == Some(snapshot) && !Mutant::UnsoundOffered.is_on() {
            self.suspect_checkpoint(snapshot.log_index);
            self.end_hold();
        }
    }

    fn end_hold(&mut self) {
        self.cluster.catch_up.serving.offered = None;
        self.replica.hold_log_from(None);
    }

    /// A node says that it has lost everything: it is told how far the log reaches, and gets a checkpoint that holds all of that.
    pub(super) fn serve_all(&mut self, now: Now, from: u64) {
        if !self.is_leader() || self.replica.members().role(from).is_none() {
            return;
        }
        let reached = (self.replica.last_log_index(), now.monotonic);
        let known = self.cluster.catch_up.serving.lost.entry(from).or_insert(reached);
        known.1 = now.monotonic;
        let log_index = known.0;
        self.say(from, Snapshot::default(), CatchUpBody::Reaches { log_index });
    }

    /// A node says something of its log, as one that has lost everything does not: should that happen to it again, the log reaches further.
    pub(crate) fn hear_of_its_log(&mut self, from: u64) {
        self.cluster.catch_up.serving.lost.remove(&from);
    }

    /// A follower asks for bytes of a file.
    pub(super) fn serve(&mut self, now: Now, to: u64, snapshot: Snapshot, (file, offset, bytes): (String, u64, u32)) {
        if !self.is_leader() {
            return;
        }
        if self.cluster.catch_up.serving.offered != Some(snapshot) {
            return self.say(to, snapshot, CatchUpBody::Gone);
        }
        self.cluster.catch_up.serving.used = now.monotonic;
        if self.cluster.catch_up.serving.reads.len() < READS_MAX {
            let ticket = self.read(0, ReadJob::File { file: file.clone(), offset, bytes });
            self.cluster.catch_up.serving.reads.insert(ticket, PieceRequest { to, snapshot, file, offset });
            assert!(
                self.cluster.catch_up.serving.reads.len() <= READS_MAX,
                "invariant 2: too many reads are in flight"
            );
        }
    }

    /// Takes the result of a read if it was one for a follower; else gives it back.
    pub(crate) fn served(&mut self, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some(PieceRequest { to, snapshot, file, offset }) = self.cluster.catch_up.serving.reads.remove(&ticket)
        else {
            return Some(result);
        };
        let data: Option<Bytes> = if let ReadResult::File(data) = result { Some(data) } else { None };
        if self.is_leader() && self.cluster.catch_up.serving.offered == Some(snapshot) {
            match data {
                Some(data) => self.say(to, snapshot, CatchUpBody::Piece { file, offset, data }),
                None => {
                    self.renew_offer(snapshot);
                    self.say(to, snapshot, CatchUpBody::Gone);
                }
            }
        }
        None
    }

    /// The log index of the checkpoint whose files must stay, because followers fetch them.
    pub(crate) fn held_checkpoint(&self) -> Option<u64> {
        self.cluster.catch_up.serving.offered.map(|snapshot| snapshot.log_index)
    }
}

/// Reads for followers at a time: a window of two of them.
const READS_MAX: usize = 16;
/// Whoever lost everything says so more often than that.
const LOST_MS: u64 = 3000;
/// How often it is offered.
const OFFER_MS: u64 = 500;
/// How long it is held after somebody last needed it.
const HOLD_MS: u64 = 10_000;
