//! Tracks the work that was handed to the segment writer and is not written yet. Each hand-off has a ticket, and tickets rise.

use std::collections::VecDeque;

use mortarmq_shard::state::links::CHILDREN_MAX;

use crate::api::output::{Output, SegmentWork};
use crate::base::Base;

/// The tickets and sizes of unwritten segment work.
#[derive(Debug, Default)]
pub(crate) struct SegmentQueue {
    last_ticket: u64,
    written_ticket: u64,
    /// Ticket and bytes of each unwritten hand-off, oldest first.
    unwritten: VecDeque<(u64, u64)>,
    unwritten_bytes: u64,
}

impl SegmentQueue {
    /// The ticket after which everything that is applied can be read from the segments.
    pub(crate) const fn last_ticket(&self) -> u64 {
        self.last_ticket
    }

    pub(crate) const fn written_ticket(&self) -> u64 {
        self.written_ticket
    }

    pub(crate) const fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unwritten.is_empty()
    }

    /// Adds a hand-off and returns its ticket.
    pub(crate) fn push(&mut self, bytes: u64) -> u64 {
        self.last_ticket += 1;
        self.unwritten.push_back((self.last_ticket, bytes));
        self.unwritten_bytes += bytes;
        self.last_ticket
    }

    /// Records that all work up to a ticket is written.
    pub(crate) fn note_written(&mut self, ticket: u64) {
        self.written_ticket = self.written_ticket.max(ticket);
        while let Some((_, bytes)) = self.unwritten.pop_front_if(|(ticket, _)| *ticket <= self.written_ticket) {
            self.unwritten_bytes -= bytes;
        }
    }

    pub(crate) fn forget_unwritten(&mut self) {
        self.unwritten.clear();
        self.unwritten_bytes = 0;
    }

    /// Asserts that the byte count matches the queue.
    pub(crate) fn check(&self) {
        let unwritten: u64 = self.unwritten.iter().map(|(_, bytes)| bytes).sum();
        assert_eq!(unwritten, self.unwritten_bytes, "the unwritten byte count equals the sum over unwritten tickets");
    }
}

impl Base {
    /// Hands work to the segment writer under the next ticket.
    pub(crate) fn write_segments(&mut self, work: Vec<SegmentWork>, bytes: u64) {
        let ticket = self.segments.push(bytes);
        self.outputs.push(Output::Segments { ticket, work });
    }

    /// Whether the segment writer's backlog is so large that no more leases may be granted, nor entries accepted from the leader.
    pub(crate) fn is_segment_writer_behind(&self) -> bool {
        // Publishes stop at the limit itself, which leaves a share to consumers. On a full disk there are no publishes.
        let factor = if self.disk.is_low { 1 } else { 2 };
        self.segments.unwritten_bytes > self.config.unwritten_bytes_max.saturating_mul(factor)
    }

    /// Whether no more leases may be granted, for the sake of memory or of the disk reserve.
    ///
    /// Only a checkpoint removes the files of a deleted topic, and it first writes all segment data. Leases lead to more of that,
    /// as ledger events and dead letters, so they stop while the checkpoint still fits (failure rule 8).
    pub(crate) fn must_stop_leasing(&self) -> bool {
        self.is_segment_writer_behind()
            || self.disk.segment_room_bytes.is_some_and(|room_bytes| self.segments.unwritten_bytes >= room_bytes)
    }

    /// Whether links could multiply the entries that wait for the journal far beyond the segment writer's limit. A follower that
    /// catches up applies them all as soon as they are written, so it must stop accepting more before that (failure rule 9).
    pub(crate) fn expects_too_many_copies(&self) -> bool {
        let state = self.state();
        let limit = self.config.unwritten_bytes_max.saturating_mul(EXPECTED_COPIES_FACTOR);
        let exceeds = |children: usize| self.replica.unsynced_bytes().saturating_mul(children as u64) > limit;
        !self.is_leader() && exceeds(CHILDREN_MAX) && state.topics.values().any(|topic| exceeds(topic.children.len()))
    }
}

/// The copies that unapplied entries may cause, as a multiple of the segment writer's limit.
const EXPECTED_COPIES_FACTOR: u64 = 4;
