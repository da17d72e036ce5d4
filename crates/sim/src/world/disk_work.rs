//! Simulated disk threads: journal writer, segment writer, readers and disk monitor, each advancing one step per event.
//! The steps themselves are implemented in `mortarmq_node::drive` and shared with the server.

use std::time::Duration;

use mortarmq_node::Spares;
use mortarmq_node::drive::{CheckpointJob, Flushed, read};
use mortarmq_node::{CatchUpDone, CatchUpWork, ReadJob, ReadResult};
use mortarmq_shard::StateSnapshot;
use mortarmq_storage::{CheckpointMeta, RepairOutcome};
use mortarmq_util::error_chain;

use super::World;
use super::event::{Event, Input};
use super::node::{JournalJob, JournalState, Process, SegmentJob, SegmentsState};
use crate::plan::{FaultKind, Site};

impl World {
    /// Starts the journal writer if it has work.
    pub(crate) fn poke_journal(&mut self, node: usize) {
        let life = self.nodes[node].life;
        let sync_us = self.nodes[node].slow_sync_us.unwrap_or(self.settings.sync_us);
        let took_us = self.disk_rng.delay(sync_us / 4 + 10, sync_us) + self.nodes[node].overrides.extra_sync_us;
        let is_early = self.disk_rng.one_in(2);
        let Some(process) = &mut self.nodes[node].process else { return };
        match &process.journal_state {
            JournalState::Busy => return,
            JournalState::NoRoom { .. } => {
                // Files that a checkpoint releases free up space.
                if matches!(process.journal_jobs.back(), Some(JournalJob::Release { .. }))
                    && let Some(JournalJob::Release { log_index, keep_bytes, spares }) = process.journal_jobs.pop_back()
                {
                    self.release(node, log_index, keep_bytes, spares);
                }
                return;
            }
            JournalState::Idle if process.journal_jobs.is_empty() => return,
            JournalState::Idle => process.journal_state = JournalState::Busy,
        }
        let at_us = self.now_us + took_us;
        if self.nodes[node].slow_sync_us.is_some() {
            self.nodes[node].slow_until_us = at_us;
        }
        if is_early {
            // The write reaches the disk before its completion is reported.
            self.journal(node, took_us);
        } else {
            self.at(at_us, Event::Journal { node, life });
        }
    }

    /// Runs the journal's next job and schedules its completion event.
    pub(crate) fn journal(&mut self, node: usize, told_after_us: u64) {
        let life = self.nodes[node].life;
        let Some(process) = &mut self.nodes[node].process else { return };
        process.journal_state = JournalState::Busy;
        let Some(job) = process.journal_jobs.pop_front() else { return };
        match job {
            JournalJob::Append { ready_number, batch } => {
                let number = self.nodes[node].enter(Site::Journal);
                let process = self.nodes[node].process.as_mut().expect("checked above");
                match process.journal.append(&batch) {
                    Ok(None) => {
                        self.trace.note(self.now_us, "journal written", &[node as u64, number, ready_number]);
                        let written = Some((ready_number, Duration::from_micros(told_after_us.max(1))));
                        let done = Event::JournalDone { node, life, written };
                        self.at(self.now_us + told_after_us, done);
                    }
                    Ok(Some(_)) => {
                        process.journal_jobs.push_front(JournalJob::Append { ready_number, batch });
                        process.journal_state = JournalState::NoRoom { _waiting: process.room.wait() };
                        self.tally.reach("journal waited for disk space");
                        self.at(self.now_us + FULL_PAUSE_US, Event::Journal { node, life });
                    }
                    Err(error) => return self.disk_failed(node, &error_chain(&error)),
                }
            }
            JournalJob::Release { log_index, keep_bytes, spares } => {
                self.release(node, log_index, keep_bytes, spares);
                let done = Event::JournalDone { node, life, written: None };
                self.at(self.now_us + told_after_us, done);
            }
        }
        self.after_disk(node);
    }

    fn release(&mut self, node: usize, log_index: u64, keep_bytes: u64, spares: Spares) {
        self.nodes[node].enter(Site::Release);
        let Some(process) = &mut self.nodes[node].process else { return };
        match process.journal.release(log_index, keep_bytes, spares) {
            Ok(released) => self.trace.note(self.now_us, "released", &[node as u64, log_index, released.files]),
            Err(error) => self.disk_failed(node, &error_chain(&error)),
        }
    }

    /// Handles the completion of a journal job.
    pub(crate) fn journal_done(&mut self, node: usize, written: Option<(u64, Duration)>) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.journal_state = JournalState::Idle;
        if let Some((ready_number, took)) = written {
            self.give(node, Input::JournalWritten { ready_number, took });
        }
        self.poke_journal(node);
        self.end_if_stopped(node);
    }

    /// Starts the segment writer if it has work.
    pub(crate) fn poke_segments(&mut self, node: usize) {
        let life = self.nodes[node].life;
        let flush_us = self.nodes[node].slow_sync_us.unwrap_or(self.settings.flush_us);
        let at_us = self.now_us + self.disk_rng.delay(flush_us / 8 + 10, flush_us);
        let Some(process) = &mut self.nodes[node].process else { return };
        if matches!(process.segments_state, SegmentsState::Idle) && !process.segment_jobs.is_empty() {
            process.segments_state = SegmentsState::Busy;
            self.at(at_us, Event::Segments { node, life });
        }
    }

    /// Whether any node has records that its segment writer has yet to take.
    pub(crate) fn has_queued_segments(&self) -> bool {
        let mut jobs = self.nodes.iter().flat_map(|node| &node.process).flat_map(|process| &process.segment_jobs);
        jobs.any(|job| matches!(job, SegmentJob::Work { .. }))
    }

    /// Runs one round of the segment writer, as the server's thread does.
    pub(crate) fn segments(&mut self, node: usize) {
        let mut told = Vec::new();
        let first = self.nodes[node].process.as_mut().and_then(|process| process.segment_jobs.pop_front());
        let mut next = first;
        while let Some(job) = next.take() {
            let done = match job {
                SegmentJob::Work { ticket, work } => {
                    self.gather(node, ticket, work).map(|checkpoint| next = checkpoint)
                }
                SegmentJob::CatchUp { work } => {
                    let waited =
                        if work.waits_for_checkpoint() { self.await_checkpoint(node, &mut told) } else { Ok(()) };
                    waited.and_then(|()| self.catch_up(node, work, &mut told))
                }
                SegmentJob::Checkpoint { meta, snapshot, holds } => {
                    self.begin_checkpoint(node, &meta, snapshot, holds, &mut told)
                }
                SegmentJob::WriteCheckpoint { log_index, job, rounds: 0 } => {
                    self.write_checkpoint(node, log_index, *job, &mut told)
                }
                SegmentJob::WriteCheckpoint { log_index, job, rounds } => {
                    let later = SegmentJob::WriteCheckpoint { log_index, job, rounds: rounds - 1 };
                    self.nodes[node].process.as_mut().expect("the job is its own").segment_jobs.push_back(later);
                    Ok(())
                }
            };
            if let Err(error) = done.and_then(|()| self.flush(node, &mut told)) {
                return self.disk_failed(node, &error);
            }
        }
        if let Err(error) = self.flush(node, &mut told) {
            return self.disk_failed(node, &error);
        }
        let life = self.nodes[node].life;
        let later_us = self.disk_rng.delay(1, 200);
        for input in told {
            self.at(self.now_us + later_us, Event::Input { node, life, input });
        }
        self.at(self.now_us + later_us, Event::SegmentsDone { node, life });
        self.after_disk(node);
    }

    /// Performs one step of a snapshot transfer or repair.
    fn catch_up(&mut self, node: usize, work: CatchUpWork, told: &mut Vec<Input>) -> Result<(), String> {
        let site = match work {
            CatchUpWork::Install | CatchUpWork::Finish { .. } => Site::Install,
            CatchUpWork::Repair { .. }
            | CatchUpWork::AppendCopy { .. }
            | CatchUpWork::FindUnwritten { .. }
            | CatchUpWork::GiveUp { .. } => Site::Segments,
            CatchUpWork::Begin { .. } | CatchUpWork::Check | CatchUpWork::Write { .. } | CatchUpWork::Abandon => {
                Site::Fetch
            }
        };
        self.nodes[node].enter(site);
        if matches!(work, CatchUpWork::Repair { .. }) {
            self.nodes[node].enter(Site::Repair);
        }
        if matches!(work, CatchUpWork::Begin { .. }) {
            let life = self.nodes[node].life;
            let begun_in = self.nodes[node].fetches_in.replace(life);
            self.note_fetch();
            if begun_in.is_some_and(|begun_in| begun_in != life) {
                self.tally.reach("catch-up resumed after a crash");
            }
        }
        let Some(process) = &mut self.nodes[node].process else { return Ok(()) };
        let done = process.segments.catch_up(work).map_err(|error| error_chain(&error))?;
        match done {
            CatchUpDone::Finished if self.is_healing => self.tally.reach("snapshot installed"),
            CatchUpDone::Finished => {
                self.tally.reach("snapshot installed under load");
                self.reach_with_move("snapshot installed during a move task");
            }
            CatchUpDone::Repaired { outcome: RepairOutcome::Repaired { .. }, .. } => {
                self.tally.reach("corrupt record repaired");
            }
            CatchUpDone::CopyAppended { outcome: RepairOutcome::Repaired { .. }, .. } => {
                self.tally.reach("copy fetched from a peer");
            }
            _ => {}
        }
        if matches!(done, CatchUpDone::Finished | CatchUpDone::Abandoned) {
            self.nodes[node].fetches_in = None;
        }
        told.push(Input::CatchUpDone { done: Box::new(done) });
        Ok(())
    }

    fn gather(
        &mut self,
        node: usize,
        ticket: u64,
        work: Vec<mortarmq_node::SegmentWork>,
    ) -> Result<Option<SegmentJob>, String> {
        self.nodes[node].enter(Site::Segments);
        let Some(process) = &mut self.nodes[node].process else { return Ok(None) };
        process.segments.accept(ticket, work).map_err(|error| error_chain(&error))?;
        while process.segments.accepts_more() {
            match process.segment_jobs.pop_front() {
                Some(SegmentJob::Work { ticket, work }) => {
                    process.segments.accept(ticket, work).map_err(|error| error_chain(&error))?;
                }
                other => return Ok(other),
            }
        }
        Ok(None)
    }

    fn flush(&mut self, node: usize, told: &mut Vec<Input>) -> Result<(), String> {
        let Some(process) = &mut self.nodes[node].process else { return Ok(()) };
        match process.segments.flush().map_err(|error| error_chain(&error))? {
            Flushed::Nothing => {}
            Flushed::Written { ticket } => told.push(Input::SegmentsWritten { ticket }),
            Flushed::NoSpace(_) => self.tally.reach("segments waited for disk space"),
            Flushed::Damaged { range, copy, .. } => {
                told.push(Input::Damaged { range, copy: Some(copy) });
                self.tally.reach("copy waited for a repair");
            }
        }
        self.expect_readable(node);
        Ok(())
    }

    /// Lists the files of a checkpoint, and queues the rest behind the work that arrives meanwhile.
    fn begin_checkpoint(
        &mut self,
        node: usize,
        meta: &CheckpointMeta,
        snapshot: Box<StateSnapshot>,
        holds: Vec<u64>,
        told: &mut Vec<Input>,
    ) -> Result<(), String> {
        let (Some(process), log_index) = (&mut self.nodes[node].process, meta.log_index) else { return Ok(()) };
        process.segments.pin(holds);
        if let Ok(job) = process.segments.begin_checkpoint(meta, snapshot).map_err(|error| error_chain(&error))? {
            let (job, rounds) = (Box::new(job), log_index % 4);
            process.segment_jobs.push_back(SegmentJob::WriteCheckpoint { log_index, job, rounds });
        } else {
            told.push(Input::CheckpointPutOff { log_index });
            self.tally.reach("checkpoint postponed");
        }
        Ok(())
    }

    /// Completes the checkpoint that has begun, if there is one.
    fn await_checkpoint(&mut self, node: usize, told: &mut Vec<Input>) -> Result<(), String> {
        let Some(Process { segment_jobs, .. }) = &mut self.nodes[node].process else { return Ok(()) };
        let place = segment_jobs.iter().position(|job| matches!(job, SegmentJob::WriteCheckpoint { .. }));
        match place.and_then(|place| segment_jobs.remove(place)) {
            Some(SegmentJob::WriteCheckpoint { log_index, job, .. }) => {
                self.write_checkpoint(node, log_index, *job, told)
            }
            _ => Ok(()),
        }
    }

    fn write_checkpoint(
        &mut self,
        node: usize,
        log_index: u64,
        job: CheckpointJob,
        told: &mut Vec<Input>,
    ) -> Result<(), String> {
        self.nodes[node].enter(Site::Checkpoint);
        if let Ok(written) = job.write().map_err(|error| error_chain(&error))? {
            told.push(Input::CheckpointWritten { log_index, written });
            self.tally.reach("checkpoint");
        } else {
            told.push(Input::CheckpointPutOff { log_index });
            self.tally.reach("checkpoint postponed");
        }
        Ok(())
    }

    /// Checks that the source of every copy was readable, unless it was corrupted.
    fn expect_readable(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        for copy in process.segments.take_unreadable() {
            if self.nodes[node].overrides.lost_sources > 0 {
                self.nodes[node].overrides.lost_sources -= 1;
            } else if self.nodes[node].struck().is_none() {
                self.letter_lost_its_value(node, copy.from, &copy.reason);
            }
        }
    }

    /// Handles the completion of a segment writer round.
    pub(crate) fn segments_done(&mut self, node: usize) {
        let life = self.nodes[node].life;
        let Some(process) = &mut self.nodes[node].process else { return };
        process.segments_state = SegmentsState::Idle;
        if process.segment_jobs.is_empty() && process.segments.has_unwritten() {
            // The disk was full, so retry.
            process.segments_state = SegmentsState::Busy;
            let pause_us = if self.is_scripted { SCRIPTED_PAUSE_US } else { FULL_PAUSE_US };
            self.at(self.now_us + pause_us, Event::Segments { node, life });
        }
        self.poke_segments(node);
        self.end_if_stopped(node);
    }

    /// Performs a read.
    pub(crate) fn read(&mut self, node: usize, ticket: u64) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let Some(job) = process.reads.remove(&ticket) else { return };
        let result = read(&process.reader, &job);
        if let ReadResult::Failed(reason) = &result {
            if self.nodes[node].struck().is_some() {
                return self.after_disk(node);
            }
            // A released snapshot may be deleted before its last read.
            let is_for_peer = matches!(job, ReadJob::File { .. } | ReadJob::Range { .. });
            if !is_for_peer && !self.is_rotten(node, reason) {
                return self.fail(format!("P11: a read failed on an intact disk: {reason}: {job:?}"));
            }
            if is_for_peer {
                self.tally.reach(if matches!(job, ReadJob::File { .. }) {
                    "snapshot deleted before a read"
                } else {
                    "read for a peer found corruption"
                });
                return self.give(node, Input::ReadDone { ticket, result });
            }
            self.tally.reach("read found corruption");
            self.record_taken_back(&job);
        }
        self.tally.reach("read from disk");
        self.tally.reach_times("lease expired during a read", u64::from(self.has_outlasted_lease(&job)));
        self.give(node, Input::ReadDone { ticket, result });
    }

    /// Runs one check of the disk monitor.
    pub(crate) fn look(&mut self, node: usize) {
        let life = self.nodes[node].life;
        let Some(process) = &mut self.nodes[node].process else { return };
        process.room.check();
        if let Some(armed) = self.nodes[node].struck()
            && matches!(armed.kind, FaultKind::IoError { .. } | FaultKind::ShortWrite { .. })
        {
            // The reserve could not grow. The next check retries.
            self.nodes[node].armed = None;
        }
        self.keep_former(node);
        self.at(self.now_us + LOOK_EVERY_US, Event::Look { node, life });
        self.after_disk(node);
    }

    /// Handles a fault after which the step still succeeded. A power loss crashes the node. A failed operation may be
    /// harmless; a later power loss shows whether it was.
    fn went_on(&mut self, node: usize, kind: FaultKind) {
        match kind {
            FaultKind::IoError { down_ms, loses_power } | FaultKind::ShortWrite { down_ms, loses_power, .. } => {
                self.nodes[node].armed = None;
                self.tally.reach("harmless I/O error");
                if loses_power {
                    let kind = FaultKind::Power { down_ms, is_new_boot: false };
                    self.at(self.now_us + POWER_GOES_US, Event::Fault { node: Some(node), kind });
                }
            }
            FaultKind::Kill { .. }
            | FaultKind::Power { .. }
            | FaultKind::DiskFull { .. }
            | FaultKind::SlowSync { .. }
            | FaultKind::Pause { .. }
            | FaultKind::ClockJump { .. }
            | FaultKind::Rot { .. }
            | FaultKind::Wipe { .. }
            | FaultKind::OldCopy { .. }
            | FaultKind::Cut { .. }
            | FaultKind::HandOver
            | FaultKind::CutClients { .. }
            | FaultKind::Swap
            | FaultKind::Ruin { .. }
            | FaultKind::Stop { .. } => self.disk_failed(node, "injected fault"),
        }
    }

    /// Delivers disk space events, and handles any fault that did not surface as an error.
    pub(crate) fn after_disk(&mut self, node: usize) {
        if let Some(process) = &self.nodes[node].process {
            let news: Vec<_> = std::mem::take(&mut *process.room_news.lock().expect("lock poisoned"));
            for state in news {
                if state.is_low {
                    self.tally.reach("low disk space");
                    self.reach_with_lag(node, "link lagged on a full disk");
                }
                self.give(node, Input::Disk { state });
            }
        }
        if let Some(armed) = self.nodes[node].struck().filter(|_| self.nodes[node].process.is_some()) {
            self.went_on(node, armed.kind);
        }
    }
}

/// Delay between a failed operation that the node survived and the power loss that follows.
const POWER_GOES_US: u64 = 50_000;
/// Retry interval while the disk is full, as in the server.
const FULL_PAUSE_US: u64 = 200_000;
/// A new job ends the pause of the server's segment writer, but not of this one. Scripts time the recovery, so theirs is short.
const SCRIPTED_PAUSE_US: u64 = 10_000;
const LOOK_EVERY_US: u64 = 1_000_000;
