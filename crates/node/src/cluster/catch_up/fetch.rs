//! The follower's side of catch-up: fetches the missing parts of a snapshot in pieces, with a sliding window.
//!
//! # Invariants
//! 1. At most one [`CatchUpWork`] is in flight.
//! 2. At most [`WINDOW_BYTES`] are requested, or received and not yet written.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortarmq_replica::{CatchUpBody, Membership, NodeRole, Snapshot};
use mortarmq_shard::Shard;
use mortarmq_storage::{CheckpointMeta, StagingStep};
use mortarmq_types::MonotonicTime;

use crate::api::catch_up::{CatchUpDone, CatchUpWork};
use crate::api::config::{Now, TICK_MS};
use crate::api::output::Output;
use crate::base::Base;
use crate::cluster::catch_up::{CatchUp, Piece};
use crate::tasks::apply_version::assert_supported;

/// A follower's progress in fetching a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Fetching {
    target: Option<Snapshot>,
    /// The time at which `target` was first offered.
    offered: MonotonicTime,
    /// Whether a job for the snapshot is in flight at the segment writer.
    is_busy: bool,
    wanted: Option<WantedFile>,
    /// Requested pieces by offset, with the time of the last request.
    requested: BTreeMap<u64, MonotonicTime>,
    /// Pieces received but not yet written.
    arrived: BTreeMap<u64, Bytes>,
    /// Set once the snapshot is complete.
    pub(super) complete: Option<Box<CompleteSnapshot>>,
    pub(super) phase: Phase,
    /// After running out of disk space, no fetch starts before this time.
    not_before: MonotonicTime,
    /// The time, in microseconds, by which the rate limit has allowed all requests so far.
    paced_until_us: u64,
    /// The log index of the snapshot that may have staged files.
    staged: Option<u64>,
    /// This node's spare space as last measured, and the bytes that were written since.
    unmeasured: (Option<u64>, u64),
    pub(crate) installed: u64,
}

/// The state that the snapshot holds.
#[derive(Debug)]
pub(crate) struct CompleteSnapshot {
    pub(crate) meta: CheckpointMeta,
    pub(crate) membership: Membership,
    pub(crate) shard: Shard,
    /// The size of the checkpoint file.
    pub(crate) bytes: u64,
    /// When it was first offered.
    pub(crate) offered: MonotonicTime,
}

/// The phase of the install.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not started.
    #[default]
    Fetching,
    /// The files are being moved into place.
    Files,
    /// The journal is recording the install.
    Journal { log_index: u64 },
}

#[derive(Debug, PartialEq, Eq)]
struct WantedFile {
    file: String,
    /// The next byte to be written.
    from: u64,
    to: u64,
}

impl Fetching {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.target.is_some()
    }

    /// Whether the snapshot is complete and ready to install, with no job at the segment writer.
    pub(super) fn is_complete(&self) -> bool {
        self.complete.is_some() && !self.is_busy && self.phase == Phase::Fetching
    }

    pub(crate) fn end(&mut self) {
        let Self { is_busy, not_before, staged, installed, .. } = *self;
        *self = Self { is_busy, not_before, staged, installed, ..Self::default() };
    }

    /// Counts a request against the rate limit, if that allows it before the next tick. A rate of 0 allows everything.
    fn try_acquire_rate(&mut self, now: MonotonicTime, bytes: u64, bytes_per_s: u64) -> bool {
        let now_us = now.get() * 1000;
        let may = self.paced_until_us <= now_us + TICK_MS * 1000;
        if may && bytes_per_s > 0 {
            self.paced_until_us = self.paced_until_us.max(now_us) + bytes * 1_000_000 / bytes_per_s;
        }
        may
    }

    fn forget_pieces(&mut self) {
        self.wanted = None;
        self.requested.clear();
        self.arrived.clear();
    }

    /// Discards the fetched data, because this node has caught up from the log.
    fn abandon_snapshot(&mut self, base: &mut Base) {
        if self.target.is_some() && !self.is_busy {
            self.end();
            self.submit_to_writer(base, CatchUpWork::Abandon);
        }
    }

    /// Stops fetching a snapshot that the leader no longer has. Staged files are reused for the next one.
    pub(crate) fn forget_snapshot(&mut self, snapshot: Snapshot) {
        // A complete snapshot no longer depends on the leader.
        if self.target == Some(snapshot) && self.complete.is_none() {
            self.end();
        }
    }

    /// Handles a received piece of a file.
    pub(crate) fn handle_piece(&mut self, base: &mut Base, now: Now, piece: &Piece, data: Bytes) {
        let Piece { snapshot, offset, .. } = *piece;
        let Some(wanted) = self.wanted.as_ref().filter(|wanted| wanted.file == piece.file) else { return };
        if self.target != Some(snapshot) || data.len() as u64 != piece_bytes(offset, wanted.to) {
            return;
        }
        if self.requested.remove(&offset).is_some() {
            self.arrived.insert(offset, data);
        }
        self.advance_fetch(base, now);
    }

    /// Validates a complete snapshot. One that does not belong to this node or cannot be decoded is never installed (P11).
    fn validate_snapshot(&mut self, base: &Base, meta: CheckpointMeta, snapshot: Bytes) {
        self.forget_pieces();
        let target = self.target.unwrap_or_default();
        let membership = Membership::decode(&meta.membership).filter(|_| meta.shard == base.config.shard);
        let is_it = (meta.log_index, meta.term) == (target.log_index, target.term);
        match (Shard::from_snapshot(snapshot), membership) {
            (Ok(shard), Some(membership)) if is_it && base.config.is_listed_in(&membership, &shard.state().nodes) => {
                assert_supported(&base.config, &shard);
                let complete = CompleteSnapshot { meta, membership, shard, bytes: target.bytes, offered: self.offered };
                self.complete = Some(Box::new(complete));
            }
            _ => self.end(),
        }
    }

    /// Writes the next piece, and requests as many more as fit in the window.
    fn advance_fetch(&mut self, base: &mut Base, now: Now) {
        let (Some(target), Some(wanted)) = (self.target, self.wanted.as_ref()) else { return };
        let (from, to, file) = (wanted.from, wanted.to, wanted.file.clone());
        if !self.is_busy
            && let Some(data) = self.arrived.remove(&from)
        {
            let spare_bytes = base.spare_space(base.config.node_id);
            let written = data.len() as u64 + if self.unmeasured.0 == spare_bytes { self.unmeasured.1 } else { 0 };
            self.unmeasured = (spare_bytes, written);
            if base.must_stop_joining(written) {
                self.not_before = now.monotonic.after_ms(NO_SPARE_SPACE_BACKOFF_MS);
                return self.abandon_snapshot(base);
            }

            self.submit_to_writer(base, CatchUpWork::Write { offset: from, data });
        }
        let Some(leader) = base.replica.leader() else { return };
        // A voter is not limited, because the quorum may be waiting for it.
        let is_learner = base.replica.members().role(base.replica.id()) == Some(NodeRole::Learner);
        let bytes_per_s = if is_learner { base.config.catch_up_bytes_per_s } else { 0 };
        let end = to.min(from.saturating_add(WINDOW_BYTES));

        // Do not request the piece that is being written again.
        let mut offset = if self.is_busy { from + piece_bytes(from, to) } else { from };
        while offset < end {
            if !self.requested.contains_key(&offset) && !self.arrived.contains_key(&offset) {
                if !self.try_acquire_rate(now.monotonic, piece_bytes(offset, to), bytes_per_s) {
                    break;
                }
                self.requested.insert(offset, now.monotonic);
                request_piece(base, leader, target, (&file, offset, to));
            }
            offset += piece_bytes(offset, to);
        }
        let pieces = self.requested.range(from..).map(|(at, _)| at).chain(self.arrived.range(from..).map(|(at, _)| at));
        debug_assert!(
            pieces.max().is_none_or(|last| *last < from + WINDOW_BYTES),
            "invariant 2: a piece lies outside the window"
        );
    }

    /// Requests again the pieces that did not arrive in time.
    pub(crate) fn retry_fetch(&mut self, base: &mut Base, now: Now) {
        let applied = base.replica.applied_log_index();
        if self.target.is_none() && !self.is_busy && self.staged.is_some_and(|staged| staged <= applied) {
            // This node has caught up from the log after all.
            return self.submit_to_writer(base, CatchUpWork::Abandon);
        }
        let (Some(target), Some(wanted), Some(leader)) = (self.target, &self.wanted, base.replica.leader()) else {
            return;
        };
        if base.is_leader() {
            return self.end();
        }

        for (offset, asked_at) in &mut self.requested {
            if now.monotonic.since_ms(*asked_at) >= RETRY_MS {
                *asked_at = now.monotonic;
                request_piece(base, leader, target, (&wanted.file, *offset, wanted.to));
            }
        }
        self.advance_fetch(base, now);
    }

    /// Sends a job to the segment writer, which must have no snapshot job in flight.
    pub(super) fn submit_to_writer(&mut self, base: &mut Base, work: CatchUpWork) {
        let is_busy = std::mem::replace(&mut self.is_busy, true);
        assert!(!is_busy, "invariant 1: the segment writer already has a snapshot job");
        base.outputs.push(Output::CatchUp { work });
    }
}

impl CatchUp {
    /// Handles the leader's offer of a snapshot.
    pub(crate) fn handle_offer(&mut self, base: &mut Base, now: Now, snapshot: Snapshot) {
        if let Some(conflict) = base.replica.conflict_at(snapshot.log_index, snapshot.term) {
            return self.handle_conflict(base, conflict);
        }
        if !base.replica.lacks(snapshot.log_index, snapshot.term) {
            // The leader does not know that this node has it, e.g. from an install before a crash. This acknowledges it.
            let membership = base.replica.members().clone();
            base.replica.install(snapshot.log_index, snapshot.term, &membership);
            return self.fetching.abandon_snapshot(base);
        }
        let fetching = &mut self.fetching;
        let is_known = fetching.target == Some(snapshot);
        if is_known || fetching.is_busy || now.monotonic < fetching.not_before {
            return;
        }
        fetching.end();
        (fetching.target, fetching.offered) = (Some(snapshot), now.monotonic);
        fetching.staged = Some(snapshot.log_index);
        fetching.submit_to_writer(base, CatchUpWork::Begin { log_index: snapshot.log_index, bytes: snapshot.bytes });
    }

    /// Handles the segment writer's result for a snapshot job. Returns the snapshot once its files are installed.
    pub(crate) fn fetched(&mut self, base: &mut Base, now: Now, done: CatchUpDone) -> Option<Box<CompleteSnapshot>> {
        let fetching = &mut self.fetching;
        assert!(
            std::mem::replace(&mut fetching.is_busy, false),
            "invariant 1: the segment writer has no snapshot job in flight"
        );
        match done {
            CatchUpDone::Finished => {
                fetching.staged = None;
                self.end_rejoin(base);
            }
            CatchUpDone::Abandoned => fetching.staged = None,
            CatchUpDone::Installed => {
                let complete = fetching.complete.take().expect("the snapshot is complete in this phase");
                fetching.phase = Phase::Journal { log_index: complete.meta.log_index };
                return Some(complete);
            }
            CatchUpDone::Step(_) if fetching.target.is_none() => {}
            CatchUpDone::Step(step) => {
                self.handle_staging_step(base, now, step);
                self.fetching.advance_fetch(base, now);
            }
            CatchUpDone::Repaired { .. }
            | CatchUpDone::CopyAppended { .. }
            | CatchUpDone::Found { .. }
            | CatchUpDone::GivenUp => {
                unreachable!("not the result of a snapshot job")
            }
        }
        None
    }

    fn handle_staging_step(&mut self, base: &mut Base, now: Now, step: StagingStep) {
        let fetching = &mut self.fetching;
        match step {
            StagingStep::Wants { file, from, to } => {
                if fetching.wanted.as_ref().is_none_or(|wanted| wanted.file != file || wanted.from > from) {
                    fetching.forget_pieces();
                }
                fetching.wanted = Some(WantedFile { file, from, to });
            }
            StagingStep::Checking => fetching.submit_to_writer(base, CatchUpWork::Check),
            StagingStep::Whole { meta, snapshot } => fetching.validate_snapshot(base, meta, snapshot),
            StagingStep::Diverged => self.reject_snapshot(base),
            StagingStep::NoRoom => {
                fetching.end();
                fetching.not_before = now.monotonic.after_ms(NO_SPACE_BACKOFF_MS);
            }
            StagingStep::Lost => {
                // Tell the leader, or it would forever resend bytes that are corrupt there and that no other node has.
                let target = fetching.target;
                fetching.end();
                if let (Some(target), Some(leader)) = (target, base.replica.leader().filter(|_| !base.is_leader())) {
                    base.send_catch_up(leader, target, CatchUpBody::Gone);
                }
            }
        }
    }
}

fn request_piece(base: &mut Base, leader: u64, target: Snapshot, (file, offset, to): (&str, u64, u64)) {
    let bytes = u32::try_from(piece_bytes(offset, to)).expect("bounded by the piece size");
    base.send_catch_up(leader, target, CatchUpBody::Fetch { file: file.to_owned(), offset, bytes });
}

/// The size of the piece at `offset` in a file that ends at `to`. Pieces start at the requested offset and are not aligned.
fn piece_bytes(offset: u64, to: u64) -> u64 {
    to.saturating_sub(offset).min(PIECE_BYTES)
}

/// Maximum bytes per request.
const PIECE_BYTES: u64 = 128 << 10;
/// Maximum bytes requested, or received and not yet written.
const WINDOW_BYTES: u64 = 1 << 20;
const RETRY_MS: u64 = 400;
/// Backoff after running out of disk space, to allow time for some to be freed.
const NO_SPACE_BACKOFF_MS: u64 = 5000;
/// A new replica that has given up its copy starts it again from nothing, so it waits longer.
const NO_SPARE_SPACE_BACKOFF_MS: u64 = 30_000;
