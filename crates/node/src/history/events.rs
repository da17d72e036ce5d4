//! The events that a follower of a job sees: its output, its progress and its changes of state.
//!
//! They are a function of the ledger, so every node numbers them alike. The newest stay in memory, and a reader that keeps up costs
//! only the new entries. Any other read makes a pass over the whole history.

use std::collections::VecDeque;

use mortarmq_admin_api::JobState;
use mortarmq_calls::{EventId, Failure, JobEvent, JobEvents};
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::{DUE_NOW, LedgerError, LedgerEvent, LedgerKind, PROGRESS, SaveEvent};
use mortarmq_storage::{LedgerCursor, SegmentReader};
use mortarmq_wire::ErrorCode;

use super::cache::Summary;
use super::page::{Content, Page, Run};
use super::streams::Streams;
use super::{HistoryError, HistoryRead, JobKey};

/// The summary of a job's events.
#[derive(Default)]
pub(super) struct Feed {
    cursor: LedgerCursor,
    streams: Streams,
    next_number: u64,
    /// Whether the job was canceled while it ran. The end of that lease is then no news.
    is_canceled: bool,
    /// The newest runs. It has the last one however large that is, so that the id of a reader that has seen all can be verified.
    tail: VecDeque<Run>,
    tail_bytes: usize,
}

impl HistoryRead {
    pub(super) fn events(
        &self,
        reader: &SegmentReader,
        after: Option<EventId>,
    ) -> Result<Result<JobEvents, Failure>, HistoryError> {
        let mut page = Page::new(after);
        let has_end = self.histories.feeds.read(self.job, |feed| {
            let needed = after.map_or(0, |after| after.number);
            let is_behind = feed.tail.front().is_some_and(|oldest| needed < oldest.first.number);
            if is_behind || !self.job.is_retained(reader, &feed.cursor) {
                *feed = Feed::default();
            }

            feed.tail.iter().try_for_each(|run| page.offer(run))?;
            feed.update(reader, self.job, &mut page)?;
            Ok(matches!(feed.tail.back(), Some(Run { content: Content::One(JobEvent::End(_)), .. })))
        })?;

        Ok(match page.finish() {
            // The job's end is missing from its history, so the reader would wait for ever.
            Some((events, _)) if events.is_empty() && self.is_settled && !has_end => Err(events_gone()),
            Some((events, is_last)) => Ok(JobEvents { events, has_ended: is_last && has_end }),
            None => Err(events_gone()),
        })
    }
}

impl Feed {
    fn update(&mut self, reader: &SegmentReader, job: JobKey, page: &mut Page) -> Result<(), HistoryError> {
        let mut cursor = std::mem::take(&mut self.cursor);
        let mut shown = Vec::new();
        job.visit_events(reader, &mut cursor, |_, event| {
            self.translate(&event, &mut |content| shown.push(content))?;
            for content in shown.drain(..) {
                let first = EventId { number: self.next_number, at_ms: event.wall.get() };
                let run = Run { first, commit_index: event.commit_index, content };
                page.offer(&run)?;
                self.keep(run);
            }
            Ok(())
        })?;
        self.cursor = cursor;
        Ok(())
    }

    fn translate(&mut self, event: &LedgerEvent, show: &mut impl FnMut(Content)) -> Result<(), LedgerError> {
        self.is_canceled &= event.kind != LedgerKind::Replayed;
        let change = match event.kind {
            _ if self.is_canceled => return Ok(()),
            LedgerKind::Saved => {
                self.streams.add_save(SaveEvent::decode(&event.detail).ok_or(LedgerError::TooShort)?, show);
                return Ok(());
            }
            LedgerKind::Extended | LedgerKind::Signaled => return Ok(()),
            LedgerKind::Leased(_) => {
                self.streams.begin_delivery(show);
                JobEvent::State(JobState::Running)
            }
            LedgerKind::Replayed => {
                self.streams.restart(show);
                JobEvent::State(JobState::Pending)
            }
            LedgerKind::Acked => {
                self.streams.succeed(show);
                JobEvent::End(JobState::Done)
            }
            LedgerKind::Canceled => {
                self.is_canceled = true;
                JobEvent::End(JobState::Canceled)
            }
            LedgerKind::LeaseEnded(cause) if cause.counts() => JobEvent::State(JobState::Retrying),
            LedgerKind::Rescheduled if event.detail == DUE_NOW => JobEvent::State(JobState::Pending),
            LedgerKind::LeaseEnded(_) | LedgerKind::Redriven => JobEvent::State(JobState::Pending),
            LedgerKind::Rescheduled | LedgerKind::Postponed => JobEvent::State(JobState::Delayed),
            LedgerKind::Dead(_) => JobEvent::End(JobState::Dead),
            LedgerKind::Dropped(DropReason::Canceled) => JobEvent::End(JobState::Canceled),
            LedgerKind::Dropped(_) => JobEvent::End(JobState::Dropped),
        };
        show(Content::One(change));
        Ok(())
    }

    fn keep(&mut self, run: Run) {
        self.next_number += run.content.count();
        self.tail_bytes += run.content.memory_bytes();
        while self.tail_bytes > TAIL_BYTES_MAX
            && let Some(oldest) = self.tail.pop_front()
        {
            self.tail_bytes -= oldest.content.memory_bytes();
        }
        self.tail.push_back(run);
    }
}

impl Summary for Feed {
    /// Enough for 2,000 jobs that have long output.
    const CACHE_BYTES_MAX: usize = 64 << 20;

    fn cursor(&self) -> &LedgerCursor {
        &self.cursor
    }

    fn memory_bytes(&self) -> usize {
        self.tail_bytes + self.streams.memory_bytes()
    }
}

/// Whether an event of the ledger can give its job's followers something new.
pub(crate) fn is_shown(event: &LedgerEvent) -> bool {
    match event.kind {
        LedgerKind::Extended | LedgerKind::Signaled => false,
        LedgerKind::Saved => match SaveEvent::decode(&event.detail) {
            Some(SaveEvent::Value(value)) => value.name == PROGRESS,
            save => matches!(save, Some(SaveEvent::Output(_) | SaveEvent::Rewind { .. })),
        },
        _ => true,
    }
}

pub(crate) fn events_gone() -> Failure {
    Failure::new(ErrorCode::OffsetGone, "the job's history is no longer retained, or has no event with this id")
}

/// Some seconds of a fast stream, so that the readers of one job need not keep step.
const TAIL_BYTES_MAX: usize = 32 << 10;
