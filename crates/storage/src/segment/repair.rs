//! Segment repair: reads intact records for a peer, and overwrites damaged records with a peer's copy.
//!
//! A repair writes the original bytes back in place, so the checkpoint's file list and the writer's running checksums stay
//! valid and no temporary file is needed. A crash during a repair leaves some damaged bytes, which still fail their
//! checksum, and the repair starts again.
//!
//! # Invariants
//! 1. Intact bytes are never overwritten, even if a peer's copy differs.
//! 2. Repaired bytes pass the reader's checks, start where this node's own files place the record, and end where they place
//!    the next one.

use std::io;
use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{CommitIndex, Epoch, Seq, WallTime};

use super::files::{Key, SegmentExtent, Shared};
use super::layout::{
    FILE_HEADER_BYTES, FileIdentity, HeaderCheck, INDEX_ENTRY_BYTES, IndexRow, Kind, POSITION_BYTES, PositionHeader,
    closing_crc, record_fault,
};
use super::{IndexEntry, ReadError, SegmentReader, SegmentRecord, SegmentWriter};
use crate::damaged_range::DamagedRange;
use crate::ledger;

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// The bytes were rewritten and synced.
    Repaired {
        /// The number of bytes written.
        bytes: u64,
    },
    /// The range is not damaged.
    Intact,
    /// The received data does not belong in this range or cannot be written there. Nothing was written.
    Refused {
        /// The reason.
        what: &'static str,
    },
}

/// The disk failed while writing a repair. The process must report the error and exit (failure rule 2).
#[derive(Debug, thiserror::Error)]
#[error("cannot {doing} {}", .path.display())]
pub struct RepairError {
    pub(crate) doing: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

impl SegmentReader {
    /// Reads the data that another node needs to repair a range: its locally intact prefix, up to about 128 KiB but at least one
    /// entry. Returns `None` if this node has not written the range or no longer has it.
    ///
    /// For records, the data is their count (u32, little-endian), their index entries, and their bytes in the segment. For a
    /// ledger, it is the bytes of its entries.
    ///
    /// # Errors
    /// [`ReadError`] if it is damaged here, too.
    pub fn read_range_for_repair(&self, range: &DamagedRange) -> Result<Option<Bytes>, ReadError> {
        match *range {
            DamagedRange::Records { topic, partition, seq } => self.sound_records((topic, partition), seq),
            DamagedRange::Ledger { topic, partition, number, offset } => {
                ledger::sound_entries(&self.shared, (topic, partition), number, offset, GIVEN_BYTES)
            }
        }
    }

    fn sound_records(&self, key: Key, seq: Seq) -> Result<Option<Bytes>, ReadError> {
        let (topic, partition) = key;
        let Some(segment) = self.segment_at(key, seq).filter(|segment| segment.first_seq <= seq) else {
            return Ok(None);
        };
        let to = segment.end_seq.min(seq.plus(GIVEN_RECORDS));
        let records = self.read_records(topic, partition, seq, to, GIVEN_BYTES)?;
        let lines = self.read_lines(key, segment, seq, to)?;
        let both = || records.iter().zip(&lines).take_while(|(record, line)| record.seq == line.entry.seq);
        let given = both().map(|(stored, line)| {
            (
                position_of(stored.seq, stored.commit_index, stored.epoch, stored.published_at, &stored.record),
                line,
                &stored.record,
            )
        });
        Ok(encode_given(key, &given.collect::<Vec<_>>()))
    }
}

fn position_of(
    seq: Seq,
    commit_index: CommitIndex,
    epoch: Epoch,
    published_at: WallTime,
    record: &Bytes,
) -> PositionHeader {
    let record_bytes = u32::try_from(record.len()).expect("a stored record's length fits in 32 bits");
    PositionHeader { record_bytes, seq, commit_index, epoch, published_at, record_crc: closing_crc(record) }
}

/// Encodes records for a peer: their count, their index rows, and each one as it is stored. `None` if there are none.
fn encode_given((topic, partition): Key, records: &[(PositionHeader, &IndexRow, &Bytes)]) -> Option<Bytes> {
    let mut out = BytesMut::new();
    out.put_u32_le(u32::try_from(records.len()).ok().filter(|count| *count > 0)?);
    records.iter().for_each(|(_, line, _)| out.put_slice(&line.encode(topic, partition)));
    for (position, _, record) in records {
        out.put_slice(&position.encode(topic, partition));
        out.put_slice(record);
    }
    Some(out.freeze())
}

impl SegmentRecord {
    /// Encodes a record that is not written yet for a peer. Its offset is given as 0, where no stored record starts.
    #[must_use]
    pub fn give_unwritten(&self) -> Option<Bytes> {
        let position = position_of(self.seq, self.commit_index, self.epoch, self.published_at, &self.record);
        encode_given((self.topic, self.partition), &[(position, &IndexRow::of(self, 0), &self.record)])
    }

    /// Parses the first record of a range that another node sent, as that node appended it.
    ///
    /// # Errors
    /// The reason why the data is not an intact record for that position.
    /// # Source
    /// P11; docs/internals/repair.md.
    pub fn of_given(range: &DamagedRange, data: &Bytes) -> Result<Self, &'static str> {
        let DamagedRange::Records { topic, partition, seq } = *range else {
            return Err("the range does not hold records");
        };
        let given = Given::parse(data, (topic, partition), seq)?;
        let line = IndexRow::parse_received(&given.lines[..INDEX_ENTRY_BYTES], seq, topic, partition);
        let position = PositionHeader::parse(&given.records, topic, partition);
        let (Some(line), Some(position)) = (line, position) else {
            return Err("the received record fails its checksum");
        };
        let PositionHeader { record_bytes, commit_index, epoch, published_at, .. } = position;
        let IndexEntry { key_hash, payload_bytes, expires_at_ms, .. } = line.entry;
        let record = given.records.slice(POSITION_BYTES..POSITION_BYTES + record_bytes as usize);
        Ok(Self {
            topic,
            partition,
            seq,
            commit_index,
            epoch,
            published_at,
            key_hash,
            payload_bytes,
            expires_at_ms,
            record,
        })
    }
}

impl SegmentWriter {
    /// Overwrites the damaged part of a range with another node's copy.
    ///
    /// # Durability
    /// Bytes reported as repaired are synced. An earlier crash leaves some or all of the old bytes, so the range stays damaged.
    /// # Errors
    /// If a write or sync fails. The writer is then poisoned, and the process must exit (failure rule 2).
    /// # Source
    /// Failure rule 3; P11; docs/internals/repair.md.
    pub fn repair(&mut self, range: &DamagedRange, data: &Bytes) -> Result<RepairOutcome, RepairError> {
        if self.poisoned {
            return Ok(RepairOutcome::Refused { what: "an earlier write failed" });
        }
        let repaired = match *range {
            DamagedRange::Records { topic, partition, seq } => self.repair_records((topic, partition), seq, data),
            DamagedRange::Ledger { topic, partition, number, offset } => {
                ledger::repair(&self.shared, (topic, partition), number, offset, data)
            }
        };
        self.poisoned = repaired.is_err();
        repaired
    }

    fn repair_records(&self, key: Key, seq: Seq, data: &Bytes) -> Result<RepairOutcome, RepairError> {
        let reader = self.reader();
        let Some(segment) = reader.segment_at(key, seq).filter(|segment| segment.first_seq <= seq) else {
            return refused("this node has not written the record");
        };
        let (topic, partition) = key;
        let identity = self.shared.identity((topic, partition), Kind::Segment, segment.first_seq.get());
        let mut repaired = 0;
        for file in [identity, identity.of_kind(Kind::Index)] {
            match mend_header(&self.shared, file)? {
                Ok(bytes) => repaired += bytes,
                Err(what) => return refused(what),
            }
        }
        let own = Own { reader: &reader, key, segment, identity };
        if own.is_sound(seq) {
            return Ok(if repaired > 0 { RepairOutcome::Repaired { bytes: repaired } } else { RepairOutcome::Intact });
        }
        let given = match Given::parse(data, key, seq).and_then(|given| own.fit(seq, given)) {
            Ok(given) => given,
            Err(what) => return refused(what),
        };
        let line_at = FILE_HEADER_BYTES as u64 + seq.above(segment.first_seq) * INDEX_ENTRY_BYTES as u64;
        write(&self.shared, identity, given.begin, &given.records)?;
        write(&self.shared, identity.of_kind(Kind::Index), line_at, &given.lines)?;
        Ok(RepairOutcome::Repaired { bytes: repaired + (given.records.len() + given.lines.len()) as u64 })
    }
}

/// Records received from another node. Every part has passed a reader's checks.
struct Given {
    begin: u64,
    /// Where each record ends in the segment.
    ends: Vec<u64>,
    lines: Bytes,
    records: Bytes,
}

impl Given {
    fn parse(data: &Bytes, (topic, partition): Key, first: Seq) -> Result<Self, &'static str> {
        let mut records = data.clone();
        let count = records.try_get_u32_le().map_err(|_| "the received data is too short")? as usize;
        let Some(line_bytes) = count.checked_mul(INDEX_ENTRY_BYTES).filter(|bytes| *bytes <= records.len()) else {
            return Err("the received data is too short");
        };
        let lines = records.split_to(line_bytes);
        let (mut begin, mut ends, mut rest) = (0, Vec::new(), &records[..]);
        for (line, seq) in lines.as_chunks::<INDEX_ENTRY_BYTES>().0.iter().zip(first.get()..) {
            let seq = Seq::new(seq);
            let line = IndexRow::parse_received(line, seq, topic, partition)
                .ok_or("a received index entry fails its checksum")?;
            let position =
                PositionHeader::parse(rest, topic, partition).ok_or("a received position header fails its checksum")?;
            let record = rest.get(POSITION_BYTES..).and_then(|rest| rest.get(..position.record_bytes as usize));
            let record = record.ok_or("a received record is truncated")?;
            let offset = u64::from(line.offset);
            let is_next = ends.last().is_none_or(|end| *end == offset);
            if position.seq != seq || !is_next {
                return Err("a received record has the wrong sequence or offset");
            }
            if let Some(fault) = record_fault(record, &position) {
                return Err(fault);
            }
            if ends.is_empty() {
                begin = offset;
            }
            let bytes = POSITION_BYTES + record.len();
            ends.push(offset + bytes as u64);
            rest = &rest[bytes..];
        }
        if ends.is_empty() || !rest.is_empty() {
            return Err("the received data does not match its record count");
        }
        Ok(Self { begin, ends, lines, records })
    }
}

/// Locates records using the local files.
struct Own<'a> {
    reader: &'a SegmentReader,
    key: Key,
    segment: SegmentExtent,
    identity: FileIdentity,
}

impl Own<'_> {
    /// Trims the received records to those that must be written: up to the first boundary where the local files are
    /// intact.
    fn fit(&self, seq: Seq, given: Given) -> Result<Given, &'static str> {
        let Given { begin, ends, lines, records } = if given.begin == 0 { self.place(seq, given)? } else { given };
        if self.line(seq) != Some(begin) && self.walk(seq) != Some(begin) {
            return Err("the local record starts at a different offset");
        }
        let last = ends.iter().zip(seq.next().get()..).position(|(end, next)| self.goes_on(Seq::new(next), *end));
        let Some(last) = last else { return Err("the received records do not end at an intact local record") };
        let bytes = usize::try_from(ends[last] - begin).map_err(|_| "the received data is too long")?;
        if ends[last] > self.segment.bytes {
            return Err("the received records extend past the end of the segment");
        }
        let lines = lines.slice(..(last + 1) * INDEX_ENTRY_BYTES);
        Ok(Given { begin, ends, lines, records: records.slice(..bytes) })
    }

    /// Gives a record that the peer has not written yet the offset that it has here.
    fn place(&self, seq: Seq, given: Given) -> Result<Given, &'static str> {
        let (topic, partition) = self.key;
        let begin = self.walk(seq).or_else(|| self.line(seq)).ok_or("the local record cannot be located")?;
        let row = IndexRow::parse_received(&given.lines[..INDEX_ENTRY_BYTES], seq, topic, partition);
        let row = row.zip(u32::try_from(begin).ok()).map(|(row, offset)| IndexRow { offset, ..row });
        let lines = Bytes::copy_from_slice(&row.ok_or("the local record cannot be located")?.encode(topic, partition));
        Ok(Given { begin, ends: vec![begin + given.ends[0]], lines, records: given.records })
    }

    /// Whether record `next` starts at `end`, according to its index entry or position header, or the segment ends there.
    fn goes_on(&self, next: Seq, end: u64) -> bool {
        if next >= self.segment.end_seq {
            return next == self.segment.end_seq && end == self.segment.bytes;
        }
        self.line(next) == Some(end) || self.position(end).is_some_and(|position| position.seq == next)
    }

    fn line(&self, seq: Seq) -> Option<u64> {
        let lines = self.reader.read_lines(self.key, self.segment, seq, seq.next()).ok()?;
        lines.first().map(|line| u64::from(line.offset))
    }

    fn position(&self, offset: u64) -> Option<PositionHeader> {
        let mut header = [0; POSITION_BYTES];
        let file = self.reader.shared.open(self.identity).ok()?;
        file.read_exact_at(&mut header, offset).ok()?;
        PositionHeader::parse(&header, self.key.0, self.key.1)
    }

    /// Finds a record's offset by walking the preceding records.
    fn walk(&self, seq: Seq) -> Option<u64> {
        let (mut at, mut offset) = self.reader.sound_line_before(self.key, self.segment, seq);
        while at < seq {
            let position = self.position(offset).filter(|position| position.seq == at)?;
            offset += POSITION_BYTES as u64 + u64::from(position.record_bytes);
            at = at.next();
        }
        Some(offset)
    }

    /// Whether a record and its index entry are intact.
    fn is_sound(&self, seq: Seq) -> bool {
        let Some(begin) = self.line(seq) else { return false };
        let Some(position) = self.position(begin).filter(|position| position.seq == seq) else { return false };
        if begin + POSITION_BYTES as u64 + u64::from(position.record_bytes) > self.segment.bytes {
            return false;
        }
        let mut record = vec![0; position.record_bytes as usize];
        let Ok(file) = self.reader.shared.open(self.identity) else { return false };
        let read = file.read_exact_at(&mut record, begin + POSITION_BYTES as u64);
        read.is_ok() && record_fault(&record, &position).is_none()
    }
}

/// Rewrites a file's header if it is wrong. This is safe because the header follows from the file name, and every
/// entry's checksum covers its own position. Returns the number of bytes written, or the reason why nothing may be
/// written.
pub(crate) fn mend_header(shared: &Shared, identity: FileIdentity) -> Result<Result<u64, &'static str>, RepairError> {
    let Ok(file) = shared.disk.open(&shared.path(&identity)) else { return Ok(Err("cannot open the file")) };
    let mut header = [0; FILE_HEADER_BYTES];
    if file.read_exact_at(&mut header, 0).is_ok() {
        match identity.check(&header) {
            HeaderCheck::Good => return Ok(Ok(0)),
            HeaderCheck::UnknownVersion(_) => return Ok(Err("the file has a version that this build does not read")),
            HeaderCheck::Damaged(_) => {}
        }
    }
    let failed = |doing| move |source| RepairError { doing, path: shared.path(&identity), source };
    file.write_all_at(&identity.header(), 0).map_err(failed("repair"))?;
    shared.sync(&*file).map_err(failed("sync"))?;
    Ok(Ok(FILE_HEADER_BYTES as u64))
}

/// Writes and syncs bytes of a file whose header is intact.
pub(crate) fn write(shared: &Shared, identity: FileIdentity, offset: u64, bytes: &[u8]) -> Result<(), RepairError> {
    let path = || shared.path(&identity);
    let failed = |doing| move |source| RepairError { doing, path: path(), source };
    let file = shared.disk.open(&path()).map_err(failed("open"))?;
    file.write_all_at(bytes, offset).map_err(failed("repair"))?;
    shared.sync(&*file).map_err(failed("sync"))
}

pub(crate) fn refused(what: &'static str) -> Result<RepairOutcome, RepairError> {
    Ok(RepairOutcome::Refused { what })
}

/// The most bytes sent to a peer at once, unless a single record is larger.
const GIVEN_BYTES: usize = 128 << 10;
const GIVEN_RECORDS: u64 = 1024;

#[cfg(test)]
mod tests;
