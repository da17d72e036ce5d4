//! The write path: admission, batching, the journal, and applying committed batches.

pub(crate) mod admission;
pub(crate) mod clock;
pub(crate) mod commit;
pub(crate) mod connections;
pub(crate) mod copies;
pub(crate) mod fold;
pub(crate) mod journal_queue;
pub(crate) mod linger;
pub(crate) mod open_batch;
pub(crate) mod proposer;
pub(crate) mod returning_producers;
pub(crate) mod segment_queue;
pub(crate) mod segment_work;
#[cfg(feature = "mutants")]
pub(crate) mod staged;

use crate::write::journal_queue::JournalQueue;
use crate::write::segment_queue::SegmentQueue;

/// Write-path state that outlives a leadership. The leader's own is in [`proposer::Proposer`].
#[derive(Debug)]
pub(crate) struct Writes {
    journal: JournalQueue,
    segments: SegmentQueue,
    /// Whether the driver lets batches linger for more publishes.
    lingers: bool,
    /// Publishes that were refused with back-pressure since the start.
    back_pressure: u64,
}

impl Writes {
    /// The write path behind a journal that is durable up to the log index `committed`.
    pub(crate) fn new(committed: u64) -> Self {
        Self {
            journal: JournalQueue::after(committed),
            segments: SegmentQueue::default(),
            lingers: false,
            back_pressure: 0,
        }
    }

    /// The work that the segment writer was given.
    pub(crate) const fn segments(&self) -> &SegmentQueue {
        &self.segments
    }

    /// Records segment work that the segment writer already has, and returns its ticket.
    pub(crate) fn note_unwritten(&mut self, bytes: u64) -> u64 {
        self.segments.push(bytes)
    }

    /// Forgets unwritten segment work, because a snapshot has replaced the files.
    pub(crate) fn forget_unwritten(&mut self) {
        self.segments.forget_unwritten();
    }

    /// The number of publishes that were refused with back-pressure since the start.
    pub(crate) const fn back_pressure(&self) -> u64 {
        self.back_pressure
    }
}
