//! The read path: caches of records and index entries, and reads from segments.

pub(crate) mod index_ranges;
pub(crate) mod read_ahead;
pub(crate) mod recent;
mod scan;
pub(crate) mod unreadable;

use std::collections::VecDeque;

use mortarmq_types::{MonotonicTime, PathId, Seq, TopicIncarnation};

use crate::api::config::Now;
use crate::api::output::{Output, ReadJob, ReadResult};
use crate::node::Node;
use crate::read::index_ranges::{FailedRead, IndexRanges, PathPartitionId};
use crate::read::read_ahead::{AHEAD_RECORDS, ReadAhead};
use crate::read::recent::{Recent, Stored};
use crate::read::unreadable::index_of;

/// The caches in front of the segments, and the reads that wait for the segment writer.
#[derive(Debug)]
pub(crate) struct Reads {
    recent: Recent,
    ranges: IndexRanges,
    ahead: ReadAhead,
    last_ticket: u64,
    /// Reads that cannot start yet: the segment ticket that each needs, its own ticket, and the job.
    deferred: VecDeque<(u64, u64, ReadJob)>,
    /// Records that could not be read since the start.
    unreadable: u64,
}

impl Reads {
    pub(crate) fn new(recent_bytes: u64) -> Self {
        let (ranges, ahead, deferred) = Default::default();
        Self { recent: Recent::new(recent_bytes), ranges, ahead, last_ticket: 0, deferred, unreadable: 0 }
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

    /// Takes a record that was read ahead; see [`ReadAhead::take`].
    pub(crate) fn take_ahead(&mut self, key: PathPartitionId, seq: Seq, is_shared: bool) -> Option<Stored> {
        self.ahead.take(key, seq, is_shared)
    }

    /// Keeps records that were read beyond the requested ones.
    pub(crate) fn keep_ahead(&mut self, key: PathPartitionId, records: VecDeque<Stored>) {
        self.ahead.keep(key, records);
    }

    /// Whether records that are read ahead for a path can be kept.
    pub(crate) fn can_read_ahead(&self, key: PathPartitionId) -> bool {
        self.ahead.has_capacity(key)
    }

    /// Drops records that were read ahead and not used lately.
    pub(crate) fn sweep(&mut self, now: MonotonicTime) {
        self.ahead.sweep(now);
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicIncarnation) {
        self.recent.drop_topic(topic);
    }

    pub(crate) fn forget_path(&mut self, path: PathId) {
        self.ranges.forget_path(path);
        self.ahead.forget_path(path);
    }

    /// Forgets what was cached for a state that a snapshot has replaced.
    pub(crate) fn forget_state(&mut self, recent_bytes: u64) {
        (self.recent, self.ranges) = (Recent::new(recent_bytes), IndexRanges::default());
    }

    /// Whether index entries are being read for a path.
    pub(crate) fn is_reading_index(&self, path: PathId) -> bool {
        self.ranges.is_reading(path)
    }

    /// Whether a read waits for the segment writer.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// The number of records that could not be read since the start.
    pub(crate) const fn unreadable(&self) -> u64 {
        self.unreadable
    }
}

impl Node {
    /// Takes the result of a read, and passes it to the subsystem that started it.
    pub fn handle_read(&mut self, now: Now, ticket: u64, result: ReadResult) {
        self.turn(now);
        let Some(result) = self.served(ticket, result) else { return };
        let Some(result) = self.range_read(ticket, result) else { return };
        let Some(result) = self.backup_read(ticket, result) else { return };
        let Some(result) = self.reads.ahead.refilled(ticket, result) else { return };
        match result {
            ReadResult::Index(entries) => {
                if let Some((path, _)) = self.reads.ranges.read_done(ticket, &entries) {
                    self.wake_path(path);
                }
            }
            ReadResult::Records(records) if self.reads.ranges.is_record_read(ticket) => {
                if let Some((path, _)) = self.reads.ranges.read_done(ticket, &index_of(&records)) {
                    self.wake_path(path);
                }
            }
            ReadResult::Failed(reason) => match self.reads.ranges.read_failed(ticket) {
                Some(FailedRead::Index(key)) => self.read_index_from_records(key),
                // Neither the index nor the record gives the message's key, so no later message may overtake it (P8, P11).
                Some(FailedRead::Records(key, from)) => {
                    self.reads.unreadable += 1;
                    self.request_message_repair(key, from);
                }
                Some(FailedRead::Moved(path)) => {
                    self.wake_path(path);
                }
                None => self.handle_read_records(now, ticket, ReadResult::Failed(reason)),
            },
            other => self.handle_read_records(now, ticket, other),
        }
    }

    /// Starts a read once the segment work `needed_ticket` is written. Returns the ticket of the read.
    pub(crate) fn read(&mut self, needed_ticket: u64, job: ReadJob) -> u64 {
        self.reads.last_ticket += 1;
        let ticket = self.reads.last_ticket;
        if needed_ticket <= self.writes.segments().written_ticket() {
            self.outputs.push_back(Output::Read { ticket, job });
        } else {
            self.reads.deferred.push_back((needed_ticket, ticket, job));
        }
        ticket
    }

    /// Segment work is written up to a ticket: starts the reads that waited for it, and trims the cache.
    pub(crate) fn resume_reads(&mut self, written_ticket: u64) {
        self.reads.recent.trim(written_ticket);
        while let Some((_, ticket, job)) = self.reads.deferred.pop_front_if(|(needed, ..)| *needed <= written_ticket) {
            self.outputs.push_back(Output::Read { ticket, job });
        }
    }

    /// Starts the next read-ahead of a path if its records run low.
    pub(crate) fn refill_read_ahead(&mut self, topic: TopicIncarnation, key: PathPartitionId) {
        let Some(from) = self.reads.ahead.take_refill(key) else { return };
        let (partition, to, max_bytes) = (key.1, from.plus(AHEAD_RECORDS), self.config.read_ahead_bytes);
        let ticket = self.read(0, ReadJob::Records { topic, partition, from, to, max_bytes });
        self.reads.ahead.refilling(ticket, key);
    }
}
