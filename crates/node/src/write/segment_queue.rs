//! Tracks the work that was handed to the segment writer and is not written yet. Each hand-off has a ticket, and tickets rise.

use std::collections::VecDeque;

use mortarmq_shard::state::links::CHILDREN_MAX;
use mortarmq_types::MonotonicTime;

use crate::api::config::Now;
use crate::api::output::{Output, SegmentWork};
use crate::node::Node;
use crate::write::open_batch::BATCH_MAX_BYTES;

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
    pub(super) fn push(&mut self, bytes: u64) -> u64 {
        self.last_ticket += 1;
        self.unwritten.push_back((self.last_ticket, bytes));
        self.unwritten_bytes += bytes;
        self.last_ticket
    }

    pub(super) fn forget_unwritten(&mut self) {
        self.unwritten.clear();
        self.unwritten_bytes = 0;
    }

    /// Asserts that the byte count matches the queue.
    pub(crate) fn check(&self) {
        let unwritten: u64 = self.unwritten.iter().map(|(_, bytes)| bytes).sum();
        assert_eq!(unwritten, self.unwritten_bytes, "the unwritten byte count equals the sum over unwritten tickets");
    }
}

impl Node {
    /// The segment writer has written all work up to a ticket, so it can be read.
    pub fn handle_segments_written(&mut self, now: Now, ticket: u64) {
        self.turn(now);
        let queue = &mut self.writes.segments;
        let written = queue.written_ticket.max(ticket);
        queue.written_ticket = written;
        while let Some((_, bytes)) = queue.unwritten.pop_front_if(|(ticket, _)| *ticket <= written) {
            queue.unwritten_bytes -= bytes;
        }
        self.resume_reads(written);
    }

    /// Whether the segment writer should stop collecting and write: a read waits, or `enough_bytes` are unwritten.
    pub fn waits_for_segments(&self, enough_bytes: u64) -> bool {
        self.reads.has_deferred() || self.writes.segments.unwritten_bytes >= enough_bytes
    }

    /// Hands work to the segment writer under the next ticket.
    pub(crate) fn write_segments(&mut self, work: Vec<SegmentWork>, bytes: u64) {
        let ticket = self.writes.segments.push(bytes);
        self.outputs.push_back(Output::Segments { ticket, work });
    }

    /// Write throttling: the time before which the open batch is not proposed, unless the segment writer catches up.
    ///
    /// A producer has a bounded number of requests in flight, so this slows it before the backlog reaches the limit at which
    /// publishes are refused. The delay is bounded, because acks share the batch and must commit even if the writer has stalled.
    pub(crate) fn throttled_until(&self) -> Option<MonotonicTime> {
        let proposer = &self.leading.as_ref()?.proposer;
        let is_lagging = self.writes.segments.unwritten_bytes > self.config.unwritten_bytes_max / 2;
        let delay_ms = (proposer.open.len().min(BATCH_MAX_BYTES) / THROTTLED_BYTES_PER_MS) as u64;
        let applies = is_lagging && delay_ms > 0 && proposer.open.publishes() > 0 && !self.is_transferring();
        applies.then(|| proposer.last_proposed_at.after_ms(delay_ms))
    }

    /// Whether the segment writer's backlog is so large that no more leases may be granted, nor entries accepted from the leader.
    pub(crate) fn is_segment_writer_behind(&self) -> bool {
        // Publishes stop at the limit itself, which leaves a share to consumers. On a full disk there are no publishes.
        let factor = if self.tasks.is_disk_low() { 1 } else { 2 };
        self.writes.segments.unwritten_bytes > self.config.unwritten_bytes_max.saturating_mul(factor)
    }

    /// Whether links could multiply the entries that wait for the journal far beyond the segment writer's limit. A follower that
    /// catches up applies them all as soon as they are written, so it must stop accepting more before that (failure rule 9).
    pub(crate) fn expects_too_many_copies(&self) -> bool {
        let state = self.shard.state();
        let limit = self.config.unwritten_bytes_max.saturating_mul(EXPECTED_COPIES_FACTOR);
        let exceeds = |children: usize| self.replica.unsynced_bytes().saturating_mul(children as u64) > limit;
        !self.is_leader() && exceeds(CHILDREN_MAX) && state.topics.values().any(|topic| exceeds(topic.children.len()))
    }
}

/// The copies that unapplied entries may cause, as a multiple of the segment writer's limit.
const EXPECTED_COPIES_FACTOR: u64 = 4;
/// About 16 MB/s, which is less than a working disk writes. A full batch waits for 256 ms at most.
const THROTTLED_BYTES_PER_MS: usize = 16 << 10;
