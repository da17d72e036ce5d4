//! The events that a job's status needs.

use std::collections::VecDeque;

use bytes::Bytes;
use mortarmq_shard::ledger::{LedgerEvent, LedgerKind};
use mortarmq_storage::{LedgerCursor, SegmentReader};
use mortarmq_types::CommitIndex;

use super::cache::Summary;
use super::{Histories, HistoryError, JobKey};

/// A read of the history for a status.
#[derive(Clone, Debug)]
pub struct StatusRead {
    pub(crate) job: JobKey,
    /// The log position that the status describes.
    pub(crate) through: CommitIndex,
    pub(crate) histories: Histories,
}

/// A job's newest events, and the last of each kind before those. In a status, an event overrides the earlier ones of its kind.
#[derive(Default)]
pub(super) struct LatestEvents {
    cursor: LedgerCursor,
    older: Vec<LedgerEvent>,
    newest: VecDeque<LedgerEvent>,
}

impl StatusRead {
    /// The payloads, oldest first.
    pub(crate) fn run(&self, reader: &SegmentReader) -> Result<Vec<Bytes>, HistoryError> {
        self.histories.statuses.read(self.job, |latest| {
            if !self.job.is_retained(reader, &latest.cursor) {
                *latest = LatestEvents::default();
            }

            let mut cursor = std::mem::take(&mut latest.cursor);
            self.job.visit_events(reader, &mut cursor, |_, event| {
                latest.add(event, self.through);
                Ok(())
            })?;
            latest.cursor = cursor;
            Ok(latest.events().map(LedgerEvent::encode).collect())
        })
    }
}

impl LatestEvents {
    fn add(&mut self, mut event: LedgerEvent, through: CommitIndex) {
        if matches!(event.kind, LedgerKind::Saved | LedgerKind::Signaled) {
            event.detail = String::new();
        }
        self.newest.push_back(event);

        // The status ignores the events after `through`, so those must not override any.
        while self.newest.len() > NEWEST_EVENTS
            && let Some(event) = self.newest.pop_front_if(|oldest| oldest.commit_index <= through)
        {
            self.older.retain(|older| older.kind != event.kind);
            self.older.push(event);
        }
    }

    fn events(&self) -> impl Iterator<Item = &LedgerEvent> {
        self.older.iter().chain(&self.newest)
    }
}

impl Summary for LatestEvents {
    /// Enough for about 3,000 jobs.
    const CACHE_BYTES_MAX: usize = 32 << 20;

    fn cursor(&self) -> &LedgerCursor {
        &self.cursor
    }

    fn memory_bytes(&self) -> usize {
        let slots = self.older.capacity() + self.newest.capacity();
        slots * size_of::<LedgerEvent>() + self.events().map(|event| event.detail.len()).sum::<usize>()
    }
}

/// Keeps the events for a read that a later one has overtaken in the pool. With the next event, the queue has 64 slots.
const NEWEST_EVENTS: usize = 63;
