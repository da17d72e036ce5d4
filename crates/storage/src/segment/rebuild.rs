//! Rebuilds damaged index entries from their records.
//!
//! A record gives every field of its entry but the expiry time. With the other fields known, the entry's checksum confirms the stored
//! time, or corrects one byte of it.

use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::files::Key;
use super::layout::{FILE_HEADER_BYTES, INDEX_ENTRY_BYTES, IndexRow, Kind, POSITION_BYTES};
use super::salvage::KeyAndSize;
use super::{IndexEntry, ReadError, SegmentReader};

impl SegmentReader {
    /// Returns a few index entries from `from` on, damaged or not. An expiry time that is lost is 0.
    ///
    /// # Errors
    /// As [`Self::read_records`], if the first record is damaged too.
    pub fn rebuild_index(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: Seq,
        key_and_size: KeyAndSize,
    ) -> Result<Vec<IndexEntry>, ReadError> {
        let key = (topic, partition);
        let Some(segment) = self.segment_at(key, from) else { return Ok(Vec::new()) };
        let from = from.max(segment.first_seq);
        let to = segment.end_seq.min(from.plus(RECORDS_MAX));
        let records = self.read_records(topic, partition, from, to, RECORDS_BYTES)?;

        let index = self.shared.open(self.shared.identity(key, Kind::Index, segment.first_seq.get())).ok();
        let read_line = |seq: Seq| {
            let mut line = [0; INDEX_ENTRY_BYTES];
            let start = FILE_HEADER_BYTES as u64 + seq.above(segment.first_seq) * INDEX_ENTRY_BYTES as u64;
            index.as_ref()?.read_exact_at(&mut line, start).ok().map(|()| line)
        };

        // Locating fails only if the first entry is intact, and then gives the offset itself.
        let mut offset = self.locate(key, segment, from).unwrap_or(0) as u32;
        let mut entries = Vec::new();
        for stored in records {
            let Some((key_hash, payload_bytes)) = key_and_size(&stored.record) else { break };
            let entry = IndexEntry { seq: stored.seq, key_hash, payload_bytes, expires_at_ms: 0 };
            let line = read_line(stored.seq).unwrap_or_default();
            let intact = IndexRow::parse(&line, stored.seq, topic, partition);
            let row = intact.unwrap_or_else(|| IndexRow { entry, offset }.with_expiry_of(&line, key));

            offset = row.offset.saturating_add((POSITION_BYTES + stored.record.len()) as u32);
            entries.push(row.entry);
        }
        Ok(entries)
    }
}

impl IndexRow {
    /// Adds the expiry time of a damaged line to the row that its record gives, if exactly one time fits the line's checksum.
    pub(super) fn with_expiry_of(self, damaged: &[u8], (topic, partition): Key) -> Self {
        let parse = |line: &[u8]| Self::parse(line, self.entry.seq, topic, partition);
        let mut line = self.encode(topic, partition);
        let is_zeroed = damaged[EXPIRY_AT..CHECK_AT].iter().all(|byte| *byte == 0);
        let fits_no_expiry = damaged[CHECK_AT..] == line[CHECK_AT..];

        line[EXPIRY_AT..].copy_from_slice(&damaged[EXPIRY_AT..]);
        if let Some(confirmed) = parse(&line) {
            return confirmed;
        }
        // Wider damage could be mistaken for one wrong byte, and a message without a TTL must not get one (P4).
        if line != damaged || is_zeroed || fits_no_expiry {
            return self;
        }

        let mut corrected = Vec::new();
        for at in EXPIRY_AT..INDEX_ENTRY_BYTES {
            for byte in 0..=u8::MAX {
                line[at] = byte;
                corrected.extend(parse(&line));
            }
            line[at] = damaged[at];
        }
        if let [only] = corrected[..] { only } else { self }
    }
}

const EXPIRY_AT: usize = 16;
const CHECK_AT: usize = 22;
/// The limits of one rebuild, which is likely to extend a few entries past the damaged part of the index.
const RECORDS_MAX: u64 = 256;
const RECORDS_BYTES: usize = 1 << 20;
