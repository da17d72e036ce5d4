//! The read path: caches of records and index entries, and reads from segments.

pub(crate) mod index_ranges;
pub(crate) mod read_ahead;
pub(crate) mod read_index;
pub(crate) mod recent;
mod scan;
pub(crate) mod unreadable;

use std::collections::VecDeque;

use mortarmq_storage::DamagedRange;
use mortarmq_types::{GroupId, MonotonicTime, Partition, Seq, TopicIncarnation};

use crate::api::output::{Output, ReadJob, ReadResult};
use crate::base::Base;
use crate::read::index_ranges::{GroupPartitionId, IndexRanges};
use crate::read::read_ahead::{AHEAD_RECORDS, ReadAhead};
use crate::read::read_index::ReadIndexQueue;
use crate::read::recent::Recent;
use crate::read::unreadable::bound_lost_expiries;

/// The caches in front of the segments, and the reads that wait for the segment writer.
#[derive(Debug)]
pub(crate) struct Reads {
    recent: Recent,
    ranges: IndexRanges,
    pub(crate) ahead: ReadAhead,
    queries: ReadIndexQueue,
    last_ticket: u64,
    /// Reads that cannot start yet: the segment ticket that each needs, its own ticket, and the job.
    deferred: VecDeque<(u64, u64, ReadJob)>,
    /// Records that could not be read since the start.
    unreadable: u64,
}

/// The consequence of a finished read for the layers above.
pub(crate) enum ReadEffect {
    /// A group that waited for index entries can continue.
    Wake(GroupId),
    /// A range is corrupt.
    Repair(DamagedRange),
    /// Another subsystem started the read.
    Unclaimed(ReadResult),
}

/// A message that is held because its record is unreadable.
pub(crate) type Held = (GroupId, Partition, Seq);

impl Reads {
    pub(crate) fn new(recent_bytes: u64) -> Self {
        let (ranges, ahead, queries, deferred) = Default::default();
        Self { recent: Recent::new(recent_bytes), ranges, ahead, queries, last_ticket: 0, deferred, unreadable: 0 }
    }

    /// The newest records.
    pub(crate) const fn recent(&self) -> &Recent {
        &self.recent
    }

    /// Takes over the records that recovery could not write to the segments.
    pub(crate) fn restore_recent(&mut self, recent: Recent) {
        self.recent = recent;
    }

    /// Mutable access to the newest records, for the effects of a batch.
    pub(crate) const fn recent_mut(&mut self) -> &mut Recent {
        &mut self.recent
    }

    /// Drops cached records that were not used lately.
    pub(crate) fn sweep(&mut self, base: &Base, now: MonotonicTime) {
        self.recent.sweep(now, base.segments.written_ticket());
        self.ahead.sweep(now);
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicIncarnation) {
        self.recent.drop_topic(topic);
    }

    pub(crate) fn forget_group(&mut self, group: GroupId) {
        self.ranges.forget_group(group);
        self.ahead.forget_group(group);
    }

    /// Forgets what was cached for a state that a snapshot has replaced.
    pub(crate) fn forget_state(&mut self, recent_bytes: u64) {
        (self.recent, self.ranges) = (Recent::new(recent_bytes), IndexRanges::default());
    }

    /// Whether index entries are being read for a group.
    pub(crate) fn is_reading_index(&self, group: GroupId) -> bool {
        self.ranges.is_reading(group)
    }

    /// Whether a read waits for the segment writer.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// The number of records that could not be read since the start.
    pub(crate) const fn unreadable(&self) -> u64 {
        self.unreadable
    }

    pub(crate) const fn note_unreadable(&mut self, count: u64) {
        self.unreadable += count;
    }

    /// Starts a read once the segment work `needed_ticket` is written. Returns the ticket of the read.
    pub(crate) fn start(&mut self, base: &mut Base, needed_ticket: u64, job: ReadJob) -> u64 {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        if needed_ticket <= base.segments.written_ticket() {
            base.outputs.push(Output::Read { ticket, job });
        } else {
            self.deferred.push_back((needed_ticket, ticket, job));
        }
        ticket
    }

    /// More segment work is written: starts the reads that waited for it, and trims the cache.
    pub(crate) fn resume_reads(&mut self, base: &mut Base) {
        let written_ticket = base.segments.written_ticket();
        self.recent.trim(written_ticket);
        while let Some((_, ticket, job)) = self.deferred.pop_front_if(|(needed, ..)| *needed <= written_ticket) {
            base.outputs.push(Output::Read { ticket, job });
        }
    }

    /// Starts the next read-ahead of a group if its records run low.
    pub(crate) fn refill_read_ahead(&mut self, base: &mut Base, topic: TopicIncarnation, key: GroupPartitionId) {
        let Some(from) = self.ahead.take_refill(key) else { return };
        let (partition, to, max_bytes) = (key.1, from.plus(AHEAD_RECORDS), base.config.read_ahead_bytes);
        let ticket = self.start(base, 0, ReadJob::records(topic, partition, from..to, max_bytes));
        self.ahead.refilling(ticket, key);
    }

    /// Takes the result of a read, and caches it if it is a read-ahead.
    pub(crate) fn finish(&mut self, base: &mut Base, ticket: u64, result: ReadResult) -> Option<ReadEffect> {
        let mut entries = match self.ahead.refilled(ticket, result)? {
            ReadResult::Index(entries) => entries,
            ReadResult::Failed(_) if let Some(failed) = self.ranges.read_failed(ticket) => {
                return self.handle_failed(base, failed);
            }
            other => return Some(ReadEffect::Unclaimed(other)),
        };

        if let Some(key) = self.ranges.reader_of(ticket) {
            bound_lost_expiries(base.state(), key, &mut entries);
        }
        self.ranges.read_done(ticket, &entries).map(|(group, _)| ReadEffect::Wake(group))
    }
}
