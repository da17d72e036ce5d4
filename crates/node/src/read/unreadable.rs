//! Unreadable records: their messages are held, neither delivered nor dropped, and the next leader retries them
//! (failure rule 3). A damaged index entry does not hold its message, because the entry is rebuilt from the record.

use mortarmq_calls::Unsent;
use mortarmq_storage::{DamagedRange, IndexEntry, StoredRecord};
use mortarmq_types::Seq;

use crate::api::envelope::key_and_size;
use crate::api::output::ReadJob;
use crate::base::Base;
use crate::read::index_ranges::{FailedRead, GroupPartitionId};
use crate::read::{ReadEffect, Reads};

/// A delivery that was not sent because its record cannot be read.
#[derive(Clone, Debug)]
pub(crate) struct HeldBack {
    pub(crate) lease: Unsent,
    /// The error, with file and offset.
    pub(crate) reason: String,
}

impl Reads {
    /// Handles a failed read of a lagging group's index entries.
    pub(super) fn handle_failed(&mut self, base: &mut Base, failed: FailedRead) -> Option<ReadEffect> {
        let ((group, partition), seq) = match failed {
            FailedRead::Repositioned(group) => return Some(ReadEffect::Wake(group)),
            // The records serve this read; the index is repaired for later ones.
            FailedRead::Index(key) => (key, self.read_index_from_records(base, key)?),
            // Neither the index nor the record gives the message's key, so no later message may overtake it (P8, P11).
            FailedRead::Records(key, from) => {
                self.unreadable += 1;
                (key, from)
            }
        };
        let topic = base.state().topic_read_by(group)?;
        Some(ReadEffect::Repair(DamagedRange::Records { topic, partition, seq }))
    }

    /// Starts reading records in place of the index, and returns the first sequence.
    fn read_index_from_records(&mut self, base: &mut Base, key: GroupPartitionId) -> Option<Seq> {
        let (id, partition) = key;
        let topic = base.state().topic_read_by(id)?;
        let from = self.ranges.next_unread(key)?;

        // A record does not hold its expiry time, and a copy would lose it for good, so a link skips no intact index entry.
        let count = if base.state().links.get(id).is_some() { 1 } else { RECORDS_MAX };
        let job = ReadJob::records(topic, partition, from..from.plus(count), RECORDS_BYTES);
        let ticket = self.start(base, base.segments.last_ticket(), job);
        self.ranges.reading_records(ticket, key, from);
        Some(from)
    }
}

/// Rebuilds index entries from records, stopping at the first record that cannot be decoded.
pub(crate) fn index_of(records: &[StoredRecord]) -> Vec<IndexEntry> {
    let entry = |stored: &StoredRecord| {
        let (key_hash, payload_bytes) = key_and_size(&stored.record)?;
        Some(IndexEntry { seq: stored.seq, key_hash, payload_bytes, expires_at_ms: 0 })
    };
    records.iter().map_while(entry).collect()
}

/// The limits of one fallback read, which is likely to extend a few entries past the damaged part of the index.
const RECORDS_MAX: u64 = 256;
const RECORDS_BYTES: u64 = 1 << 20;
