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
use mortarmq_types::{MonotonicTime, Mutant};

use crate::api::catch_up::{CatchUpDone, CatchUpWork};
use crate::api::config::{Now, TICK_MS};
use crate::api::output::Output;
use crate::node::Node;
use crate::tasks::apply_version::assert_supported;

/// A follower's progress in fetching a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Fetching {
    target: Option<Snapshot>,
    /// The time at which `target` was first offered.
    pub(super) offered: MonotonicTime,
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
    pub(crate) installed: u64,
}

/// The state that the snapshot holds.
#[derive(Debug)]
pub(super) struct CompleteSnapshot {
    pub(super) meta: CheckpointMeta,
    pub(super) membership: Membership,
    pub(super) shard: Shard,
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
    pub(super) fn is_in_progress(&self) -> bool {
        self.target.is_some()
    }

    /// Whether the snapshot is complete and ready to install, with no job at the segment writer.
    pub(super) fn is_complete(&self) -> bool {
        self.complete.is_some() && !self.is_busy && self.phase == Phase::Fetching
    }

    /// The size of the checkpoint file.
    pub(super) fn target_bytes(&self) -> u64 {
        self.target.map_or(0, |target| target.bytes)
    }

    pub(super) fn end(&mut self) {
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
}

impl Node {
    /// Called after entries were dropped because of the segment writer's backlog. Sends `Stuck` if the writer is blocked on a
    /// copy that no node has: the backlog would never clear, while the leader assumes that its log is enough for this node.
    pub(crate) fn report_if_stuck(&mut self) {
        let is_stuck =
            self.cluster.repairs.is_blocked_on_lost_copy() && !self.is_leader() && !Mutant::StuckUntold.is_on();
        if let Some(leader) = self.engine.base.replica.leader().filter(|_| is_stuck) {
            self.send_catch_up(
                leader,
                Snapshot::default(),
                CatchUpBody::Stuck { log_index: self.engine.base.replica.last_log_index() },
            );
        }
    }

    /// Handles the leader's offer of a snapshot.
    pub(super) fn handle_offer(&mut self, now: Now, snapshot: Snapshot) {
        if let Some(conflict) = self.engine.base.replica.conflict_at(snapshot.log_index, snapshot.term) {
            return self.handle_conflict(conflict);
        }
        if !self.engine.base.replica.lacks(snapshot.log_index, snapshot.term) {
            // The leader does not know that this node has it, e.g. from an install before a crash. This acknowledges it.
            let membership = self.engine.base.replica.members().clone();
            self.engine.base.replica.install(snapshot.log_index, snapshot.term, &membership);
            return self.abandon_snapshot();
        }
        let fetching = &mut self.cluster.catch_up.fetching;
        let is_known = fetching.target == Some(snapshot);
        if is_known || fetching.is_busy || now.monotonic < fetching.not_before {
            return;
        }
        fetching.end();
        (fetching.target, fetching.offered) = (Some(snapshot), now.monotonic);
        fetching.staged = Some(snapshot.log_index);
        self.submit_to_writer(CatchUpWork::Begin { log_index: snapshot.log_index, bytes: snapshot.bytes });
    }

    /// Discards the fetched data, because this node has caught up from the log.
    fn abandon_snapshot(&mut self) {
        let fetching = &mut self.cluster.catch_up.fetching;
        if fetching.target.is_some() && !fetching.is_busy {
            fetching.end();
            self.submit_to_writer(CatchUpWork::Abandon);
        }
    }

    /// Stops fetching a snapshot that the leader no longer has. Staged files are reused for the next one.
    pub(super) fn forget_snapshot(&mut self, snapshot: Snapshot) {
        let fetching = &mut self.cluster.catch_up.fetching;
        // A complete snapshot no longer depends on the leader.
        if fetching.target == Some(snapshot) && fetching.complete.is_none() {
            fetching.end();
        }
    }

    /// Handles a received piece of a file.
    pub(super) fn handle_piece(&mut self, now: Now, snapshot: Snapshot, file: &str, offset: u64, data: Bytes) {
        let fetching = &mut self.cluster.catch_up.fetching;
        let Some(wanted) = fetching.wanted.as_ref().filter(|wanted| wanted.file == file) else { return };
        if fetching.target != Some(snapshot) || data.len() as u64 != piece_bytes(offset, wanted.to) {
            return;
        }
        if fetching.requested.remove(&offset).is_some() {
            fetching.arrived.insert(offset, data);
        }
        self.advance_fetch(now);
    }

    /// Handles the segment writer's result for a snapshot job.
    pub(super) fn fetched(&mut self, now: Now, done: CatchUpDone) {
        let fetching = &mut self.cluster.catch_up.fetching;
        assert!(
            std::mem::replace(&mut fetching.is_busy, false),
            "invariant 1: the segment writer has no snapshot job in flight"
        );
        match done {
            CatchUpDone::Finished => {
                fetching.staged = None;
                return self.end_rejoin();
            }
            CatchUpDone::Abandoned => {
                fetching.staged = None;
                return;
            }
            CatchUpDone::Installed => return self.switch_to_snapshot(),
            CatchUpDone::Step(_) if fetching.target.is_none() => return,
            CatchUpDone::Step(step) => self.handle_staging_step(now, step),
            CatchUpDone::Repaired { .. }
            | CatchUpDone::CopyAppended { .. }
            | CatchUpDone::Found { .. }
            | CatchUpDone::GivenUp => {
                unreachable!("not the result of a snapshot job")
            }
        }
        self.advance_fetch(now);
    }

    fn handle_staging_step(&mut self, now: Now, step: StagingStep) {
        let fetching = &mut self.cluster.catch_up.fetching;
        match step {
            StagingStep::Wants { file, from, to } => {
                if fetching.wanted.as_ref().is_none_or(|wanted| wanted.file != file || wanted.from > from) {
                    fetching.forget_pieces();
                }
                fetching.wanted = Some(WantedFile { file, from, to });
            }
            StagingStep::Checking => self.submit_to_writer(CatchUpWork::Check),
            StagingStep::Whole { meta, snapshot } => self.validate_snapshot(meta, snapshot),
            StagingStep::Diverged => self.reject_snapshot(),
            StagingStep::NoRoom => {
                fetching.end();
                fetching.not_before = now.monotonic.after_ms(NO_SPACE_BACKOFF_MS);
            }
            StagingStep::Lost => {
                // Tell the leader, or it would forever resend bytes that are corrupt there and that no other node has.
                let target = fetching.target;
                fetching.end();
                if let (Some(target), Some(leader)) =
                    (target, self.engine.base.replica.leader().filter(|_| !self.is_leader()))
                {
                    self.send_catch_up(leader, target, CatchUpBody::Gone);
                }
            }
        }
    }

    /// Validates a complete snapshot. One that does not belong to this node or cannot be decoded is never installed (P11).
    fn validate_snapshot(&mut self, meta: CheckpointMeta, snapshot: Bytes) {
        let fetching = &mut self.cluster.catch_up.fetching;
        fetching.forget_pieces();
        let target = fetching.target.unwrap_or_default();
        let membership = Membership::decode(&meta.membership).filter(|_| meta.shard == self.engine.base.config.shard);
        let is_it = (meta.log_index, meta.term) == (target.log_index, target.term);
        match (Shard::from_snapshot(snapshot), membership) {
            (Ok(shard), Some(membership))
                if is_it && self.engine.base.config.is_listed_in(&membership, &shard.state().nodes) =>
            {
                assert_supported(&self.engine.base.config, &shard);
                fetching.complete = Some(Box::new(CompleteSnapshot { meta, membership, shard }));
            }
            _ => fetching.end(),
        }
    }

    /// Writes the next piece, and requests as many more as fit in the window.
    fn advance_fetch(&mut self, now: Now) {
        let fetching = &mut self.cluster.catch_up.fetching;
        let (Some(target), Some(wanted)) = (fetching.target, fetching.wanted.as_ref()) else { return };
        let (from, to, file) = (wanted.from, wanted.to, wanted.file.clone());
        if !fetching.is_busy
            && let Some(data) = fetching.arrived.remove(&from)
        {
            self.submit_to_writer(CatchUpWork::Write { offset: from, data });
        }
        let Some(leader) = self.engine.base.replica.leader() else { return };
        // A voter is not limited, because the quorum may be waiting for it.
        let is_learner =
            self.engine.base.replica.members().role(self.engine.base.replica.id()) == Some(NodeRole::Learner);
        let bytes_per_s = if is_learner { self.engine.base.config.catch_up_bytes_per_s } else { 0 };
        let fetching = &mut self.cluster.catch_up.fetching;
        let end = to.min(from.saturating_add(WINDOW_BYTES));
        let mut wanted = Vec::new();
        // Do not request the piece that is being written again.
        let mut offset = if fetching.is_busy { from + piece_bytes(from, to) } else { from };
        while offset < end {
            if !fetching.requested.contains_key(&offset) && !fetching.arrived.contains_key(&offset) {
                if !fetching.try_acquire_rate(now.monotonic, piece_bytes(offset, to), bytes_per_s) {
                    break;
                }
                fetching.requested.insert(offset, now.monotonic);
                wanted.push(offset);
            }
            offset += piece_bytes(offset, to);
        }
        let pieces =
            fetching.requested.range(from..).map(|(at, _)| at).chain(fetching.arrived.range(from..).map(|(at, _)| at));
        debug_assert!(
            pieces.max().is_none_or(|last| *last < from + WINDOW_BYTES),
            "invariant 2: a piece lies outside the window"
        );
        for offset in wanted {
            self.fetch(leader, target, (&file, offset, to));
        }
    }

    fn fetch(&mut self, leader: u64, target: Snapshot, (file, offset, to): (&str, u64, u64)) {
        let bytes = u32::try_from(piece_bytes(offset, to)).expect("bounded by the piece size");
        self.send_catch_up(leader, target, CatchUpBody::Fetch { file: file.to_owned(), offset, bytes });
    }

    /// Requests again the pieces that did not arrive in time.
    pub(crate) fn retry_fetch(&mut self, now: Now) {
        let applied = self.engine.base.replica.applied_log_index();
        let fetching = &mut self.cluster.catch_up.fetching;
        if fetching.target.is_none() && !fetching.is_busy && fetching.staged.is_some_and(|staged| staged <= applied) {
            // This node has caught up from the log after all.
            return self.submit_to_writer(CatchUpWork::Abandon);
        }
        let (Some(target), Some(wanted), Some(leader)) =
            (fetching.target, &fetching.wanted, self.engine.base.replica.leader())
        else {
            return;
        };
        if self.leading.is_some() {
            return fetching.end();
        }
        let (file, to) = (wanted.file.clone(), wanted.to);
        let mut late = Vec::new();
        for (offset, asked_at) in &mut fetching.requested {
            if now.monotonic.since_ms(*asked_at) >= RETRY_MS {
                *asked_at = now.monotonic;
                late.push(*offset);
            }
        }
        for offset in late {
            self.fetch(leader, target, (&file, offset, to));
        }
        self.advance_fetch(now);
    }

    /// Sends a job to the segment writer, which must have no snapshot job in flight.
    pub(super) fn submit_to_writer(&mut self, work: CatchUpWork) {
        let is_busy = std::mem::replace(&mut self.cluster.catch_up.fetching.is_busy, true);
        assert!(!is_busy, "invariant 1: the segment writer already has a snapshot job");
        self.engine.base.outputs.push(Output::CatchUp { work });
    }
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
