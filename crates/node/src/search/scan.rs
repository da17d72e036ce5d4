//! One step of a search: reads the partitions of a topic backwards, and merges them by time.
//!
//! # Invariants
//! 1. Every record from a partition's end on has been examined, and no hit lies below that end.

use std::collections::BinaryHeap;
use std::ops::Range;

use mortarmq_admin_api::JobCriteria;
use mortarmq_storage::{SegmentReader, StoredRecord};
use mortarmq_types::{CommitIndex, GroupId, Partition, Seq, TopicIncarnation, WallTime};

use super::errors::ErrorLine;
use super::matcher::Matcher;
use super::{Hit, add_histories};

/// The read of one step.
#[derive(Clone, Debug)]
pub struct SearchRead {
    /// The topic of the jobs.
    pub(crate) topic: TopicIncarnation,
    pub(crate) group: GroupId,
    /// The topic's dead letters, if the step reads those.
    pub(crate) dead_letters: Option<TopicIncarnation>,
    /// The sequences that are left in each partition.
    pub(crate) ranges: Vec<Range<Seq>>,
    pub(crate) criteria: JobCriteria,
    /// Whether the search must know how each job has ended.
    pub(crate) needs_ends: bool,
    /// Whether the job of a dead letter may have been redriven, and so have another last error.
    pub(crate) has_redriven: bool,
    pub(crate) groups_errors: bool,
    /// The hits that fill the page, unless their errors do not match.
    pub(crate) wanted: usize,
}

/// The result of one step.
#[derive(Debug)]
pub struct Scanned {
    /// Newest first.
    pub(crate) hits: Vec<Hit>,
    /// For each partition, the sequence below which the search continues.
    pub(crate) ends: Vec<Seq>,
    /// Whether any record is left.
    pub(crate) has_more: bool,
}

/// The part of one partition that is left.
struct Lane {
    partition: Partition,
    unread: Range<Seq>,
    /// The records that were read and not yet taken, oldest first. Their contents are not kept, because they can be large.
    buffer: Vec<(Age, Seq, Option<Box<Hit>>)>,
    /// The number of records in the next read. It starts low, because a step may need nothing of this partition.
    chunk: u64,
}

/// The order of the records of different partitions. Only a wall clock compares those that were stored in different shards.
type Age = (WallTime, CommitIndex);

impl SearchRead {
    pub(crate) fn run(&self, reader: &SegmentReader) -> Scanned {
        let matcher = Matcher::new(&self.criteria);
        let mut scanned = self.scan(reader, &matcher);

        let needs_error = matcher.needs_error() || self.groups_errors;
        let is_needed = |hit: &&mut Hit| match self.dead_letters {
            Some(_) => needs_error && (self.has_redriven || hit.has_cut_error()),
            None => needs_error || self.needs_ends,
        };

        // A history can have any size, so the step ends early if they are long.
        let (mut done, mut bytes) = (0, 0);
        while done < scanned.hits.len() && bytes < STEP_BYTES {
            let end = scanned.hits.len().min(FIRST_HISTORIES + 4 * done);
            bytes += add_histories(reader, self.topic, scanned.hits[done..end].iter_mut().filter(is_needed));
            done = end;
        }
        scanned.keep_first(done);

        scanned.hits.retain(|hit| hit.doubt.is_some() || matcher.accepts_error(hit));
        for hit in &mut scanned.hits {
            let error = hit.error.take();
            if self.groups_errors {
                hit.error_line = error.as_deref().map(ErrorLine::of);
            }
        }
        scanned
    }

    fn scan(&self, reader: &SegmentReader, matcher: &Matcher<'_>) -> Scanned {
        let lane = |(index, range): (usize, &Range<Seq>)| Lane {
            partition: Partition::from_index(index),
            unread: range.clone(),
            buffer: Vec::new(),
            chunk: FIRST_CHUNK,
        };
        let mut lanes: Vec<_> = self.ranges.iter().enumerate().map(lane).collect();
        let mut newest = BinaryHeap::new();
        for lane in &mut lanes {
            self.fill(reader, matcher, lane);
            newest.extend(lane.buffer.last().map(|(age, ..)| (*age, lane.partition)));
        }

        let mut ends: Vec<_> = self.ranges.iter().map(|range| range.end).collect();
        let (mut hits, mut records, mut bytes) = (Vec::new(), 0, 0);
        let hits_max = if matcher.needs_error() { STEP_HITS } else { self.wanted.clamp(1, STEP_HITS) };
        while hits.len() < hits_max
            && records < STEP_RECORDS
            && bytes < STEP_BYTES
            && let Some((_, partition)) = newest.pop()
        {
            let lane = &mut lanes[partition.index()];
            let (_, seq, hit) = lane.buffer.pop().expect("only a lane with a record is in the heap");
            assert!(seq < ends[partition.index()], "invariant 1: record {seq} was examined twice");
            ends[partition.index()] = seq;
            hits.extend(hit.map(|hit| *hit));
            records += 1;

            bytes += self.fill(reader, matcher, lane);
            newest.extend(lane.buffer.last().map(|(age, ..)| (*age, partition)));
        }
        Scanned { hits, ends, has_more: !newest.is_empty() }
    }

    /// Reads the next records into an empty buffer, unless none is left. Returns their size.
    fn fill(&self, reader: &SegmentReader, matcher: &Matcher<'_>, lane: &mut Lane) -> u64 {
        if !lane.buffer.is_empty() || lane.unread.is_empty() {
            return 0;
        }

        let Some(records) = lane.read_back(reader, self.dead_letters.unwrap_or(self.topic)) else {
            lane.unread.end = Seq::new(lane.unread.end.get() - 1);
            let hit = Hit::unreadable(lane.partition, lane.unread.end);
            lane.buffer.push(((WallTime::MAX, CommitIndex::ZERO), hit.seq, Some(hit.into())));
            return UNREADABLE_BYTES;
        };

        // As in a seek by time, the first record that is too old ends the search.
        let since = WallTime::new(self.criteria.since_ms.unwrap_or(0));
        let too_old = records.iter().rposition(|stored| stored.published_at < since);
        lane.unread.end = match (too_old, records.first()) {
            (None, Some(first)) => first.seq,
            (Some(_), _) | (None, None) => lane.unread.start,
        };

        for stored in &records[too_old.map_or(0, |index| index + 1)..] {
            let hit = match self.dead_letters {
                Some(_) => matcher.dead_letter(lane.partition, stored),
                None => matcher.message(lane.partition, stored, self.group),
            };
            lane.buffer.push(((stored.published_at, stored.commit_index), stored.seq, hit.map(Box::new)));
        }
        size_of_all(&records)
    }
}

impl Scanned {
    /// Leaves the hits after the first `count` to the next step.
    pub(crate) fn keep_first(&mut self, count: usize) {
        for hit in self.hits.drain(count..) {
            let end = &mut self.ends[hit.partition.index()];
            *end = hit.seq.next().max(*end);
            self.has_more = true;
        }
    }
}

impl Lane {
    /// The last of the unread records, oldest first. It is empty if retention has removed them, and `None` if the last is unreadable.
    fn read_back(&mut self, reader: &SegmentReader, topic: TopicIncarnation) -> Option<Vec<StoredRecord>> {
        let end = self.unread.end;
        loop {
            let from = self.unread.start.max(Seq::new(end.get().saturating_sub(self.chunk)));
            let Ok(records) = reader.read_records(topic, self.partition, from, end, CHUNK_BYTES as usize) else {
                if from.next() == end {
                    return None;
                }
                self.chunk = 1;
                continue;
            };
            let Some(last) = records.last() else { return Some(records) };

            // A read runs forward, so large records or a corrupt one can end it before those that are wanted.
            let fitting = CHUNK_BYTES / 2 * records.len() as u64 / size_of_all(&records).max(1);
            if last.seq.next() == end {
                self.chunk = (self.chunk * 4).min(fitting).clamp(1, CHUNK_RECORDS);
                return Some(records);
            }
            self.chunk = end.above(last.seq.next()).min(fitting).max(1);
        }
    }
}

fn size_of_all(records: &[StoredRecord]) -> u64 {
    records.iter().map(|stored| stored.record.len() as u64).sum()
}

/// A step takes a few milliseconds.
const STEP_RECORDS: usize = 16_384;
const STEP_BYTES: u64 = 16 << 20;
/// The event loop looks up the state of each hit.
const STEP_HITS: usize = 4096;
/// What an unreadable record counts for, since a failing disk is slow.
const UNREADABLE_BYTES: u64 = STEP_BYTES / 64;
const FIRST_CHUNK: u64 = 16;
const CHUNK_RECORDS: u64 = 1024;
const CHUNK_BYTES: u64 = 1 << 20;
const FIRST_HISTORIES: usize = 16;
