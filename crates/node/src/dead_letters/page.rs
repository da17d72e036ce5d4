//! The records that a move task or the forwarder reads in one step.

use std::collections::BTreeMap;
use std::ops::Range;

use mortarmq_storage::StoredRecord;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::api::output::{ReadJob, ReadResult};
use crate::engine::Engine;

/// The result of reading a range. A record that is missing from it is corrupt, or was trimmed.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) range: Range<Seq>,
    pub(super) records: BTreeMap<Seq, StoredRecord>,
}

impl Page {
    /// Starts to read a range, and returns the ticket.
    pub(super) fn read(engine: &mut Engine, topic: TopicIncarnation, partition: Partition, range: Range<Seq>) -> u64 {
        let job = ReadJob::records(topic, partition, range.clone(), PAGE_BYTES);
        // The newest records are readable only after the segment writer has written them.
        engine.read(engine.base.segments.last_ticket(), job)
    }

    /// A read stops at its byte limit, and at a corrupt record. If it fails, that is the first one.
    pub(super) fn new(wanted: Range<Seq>, result: &ReadResult) -> Self {
        let ReadResult::Records(found) = result else {
            return Self { range: wanted.start..wanted.start.next(), records: BTreeMap::new() };
        };

        let end = found.last().map_or(wanted.end, |last| last.seq.next());
        Self { range: wanted.start..end, records: found.iter().map(|stored| (stored.seq, stored.clone())).collect() }
    }

    /// Whether the open batch and the log can take the records, each with this many more bytes.
    pub(super) fn fits(&self, engine: &Engine, overhead_bytes: usize) -> bool {
        let bytes = self.records.values().map(|stored| stored.record.len() + overhead_bytes).sum();
        !engine.writes.batch().is_full() && engine.writes.log_has_capacity(&engine.base, bytes)
    }
}

/// The approximate size of one read.
const PAGE_BYTES: u64 = 1 << 20;
