//! Reads records and index entries from any thread, bypassing the shard's event loop.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::{Partition, Seq, TopicIncarnation, WallTime};

use super::files::{Key, SegmentExtent, Shared, read_error};
use super::layout::{
    FILE_HEADER_BYTES, FileIdentity, INDEX_ENTRY_BYTES, IndexRow, Kind, POSITION_BYTES, PositionHeader, record_fault,
};
use super::{IndexEntry, ReadError, StoredRecord};
use crate::ledger::{self, LedgerCursor, LedgerPage, LedgerPlace};
use crate::staging::is_shared;

/// Reads what a [`super::SegmentWriter`] has written. Clones share the writer's list of files.
///
/// A partition that is unknown, or whose topic was dropped, reads as empty.
#[derive(Clone)]
pub struct SegmentReader {
    pub(super) shared: Arc<Shared>,
}

impl SegmentReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Reads raw bytes of a topic file or checkpoint for another node. `file` is relative to the data directory.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the file is missing or too short, or is neither a topic file nor a checkpoint.
    pub fn read_file(&self, file: &str, offset: u64, bytes: u32) -> Result<Bytes, ReadError> {
        let data_dir = self.shared.topics.parent().expect("the topics directory is in the data directory");
        let path = data_dir.join(file);
        let failed = |source| ReadError::Io { path: path.clone(), offset, source };
        if !is_shared(file) {
            return Err(failed(io::ErrorKind::NotFound.into()));
        }
        let mut buffer = vec![0; bytes as usize];
        let handle = self.shared.disk.open_to_read(&path).map_err(failed)?;
        handle.read_exact_at(&mut buffer, offset).map_err(failed)?;
        Ok(buffer.into())
    }

    /// Reads the written records in `from..to`, in order. Always returns the first, then as many as fit in `max_bytes`.
    ///
    /// If `from` is before the first retained record, the result starts with that record. A damaged or unreadable record ends the
    /// result early, after at least one record. It causes an error only if it is the first one requested.
    ///
    /// # Errors
    /// [`ReadError::Corrupt`] if the position header or the record fails its checksum; none of it is served (P11). A record with
    /// a damaged index entry is located from the preceding records. [`ReadError::Io`] if the read fails.
    pub fn read_records(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: Seq,
        to: Seq,
        max_bytes: usize,
    ) -> Result<Vec<StoredRecord>, ReadError> {
        let key = (topic, partition);
        let mut records: Vec<StoredRecord> = Vec::new();
        let mut left_bytes = max_bytes as u64;
        let mut next = from;
        while let Some(segment) = self.segment_at(key, next).filter(|segment| next.max(segment.first_seq) < to) {
            next = next.max(segment.first_seq);
            let end = to.min(segment.end_seq).min(next.plus(INDEX_RANGE));
            let limit = Limit { bytes: left_bytes, first_always: records.is_empty() };
            match self.read_range(key, segment, next, end, limit) {
                Ok(range) => {
                    let Some(last) = range.last() else { break };
                    next = last.seq.next();
                    let read: u64 = range.iter().map(|record| (POSITION_BYTES + record.record.len()) as u64).sum();
                    left_bytes = left_bytes.saturating_sub(read);
                    records.extend(range);
                }
                Err(_) if !records.is_empty() || self.is_gone(key, segment) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(records)
    }

    /// Returns the first sequence in `from..to` published at or after `time` by the leader's wall clock, or `to` if none was.
    ///
    /// This is a binary search that reads about log2(`to`) records. If the wall clock went back between two messages, the result
    /// is one of the positions where it crossed `time`.
    ///
    /// # Errors
    /// [`ReadError::Corrupt`] if a record that the search reads fails its checksum.
    pub fn first_since(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: Seq,
        to: Seq,
        time: WallTime,
    ) -> Result<Seq, ReadError> {
        let (mut low, mut high) = (from.get(), to.get());
        while low < high {
            let middle = low + (high - low) / 2;
            let records = self.read_records(topic, partition, Seq::new(middle), Seq::new(high), 0)?;
            match records.first() {
                Some(record) if record.published_at < time => low = record.seq.get() + 1,
                Some(_) | None => high = middle,
            }
        }
        Ok(Seq::new(low))
    }

    /// Reads up to `max` written index entries, starting at `from`.
    ///
    /// If `from` is before the first retained record, the result starts with that record. Damage is handled as in
    /// [`SegmentReader::read_records`].
    ///
    /// # Errors
    /// [`ReadError::Corrupt`] if the first entry fails its checksum.
    pub fn read_index(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: Seq,
        max: usize,
    ) -> Result<Vec<IndexEntry>, ReadError> {
        let key = (topic, partition);
        let mut entries: Vec<IndexEntry> = Vec::new();
        let mut next = from;
        while let Some(segment) = self.segment_at(key, next).filter(|_| entries.len() < max) {
            next = next.max(segment.first_seq);
            let left = ((max - entries.len()) as u64).min(INDEX_RANGE);
            match self.read_lines(key, segment, next, segment.end_seq.min(next.plus(left))) {
                Ok(lines) => {
                    next = next.plus(lines.len() as u64);
                    entries.extend(lines.iter().map(|line| line.entry));
                }
                Err(_) if !entries.is_empty() || self.is_gone(key, segment) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(entries)
    }

    /// Reads every ledger payload whose range of sequences holds `seq`, in the order in which they were appended. The
    /// ledger is scanned in pieces, so memory is bounded by what is found.
    ///
    /// # Errors
    /// [`ReadError::Corrupt`] if an entry's header, or a payload that is asked for, fails its checksum.
    pub fn read_ledger(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        seq: Seq,
    ) -> Result<Vec<Bytes>, ReadError> {
        let mut payloads = Vec::new();
        self.visit_ledger(topic, partition, seq, &mut LedgerCursor::default(), |_, payload| payloads.push(payload))?;
        Ok(payloads)
    }

    /// Visits those of the same payloads that follow `cursor`, and advances it. The cursor must be [retained](Self::retains_ledger).
    ///
    /// # Errors
    /// As [`Self::read_ledger`].
    pub fn visit_ledger(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        seq: Seq,
        cursor: &mut LedgerCursor,
        mut visitor: impl FnMut(LedgerPlace, Bytes),
    ) -> Result<(), ReadError> {
        self.visit((topic, partition), &[seq], cursor, &mut visitor)
    }

    /// Visits each payload that holds any of some ascending sequences, once and oldest first. Returns the size of their entries.
    ///
    /// # Errors
    /// As [`Self::read_ledger`].
    pub fn visit_ledger_of_many(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        seqs: &[Seq],
        mut visitor: impl FnMut(Bytes),
    ) -> Result<u64, ReadError> {
        let mut cursor = LedgerCursor::default();
        self.visit((topic, partition), seqs, &mut cursor, &mut |_, payload| visitor(payload))?;
        Ok(cursor.visited_bytes())
    }

    fn visit(
        &self,
        key: Key,
        seqs: &[Seq],
        cursor: &mut LedgerCursor,
        visitor: &mut dyn FnMut(LedgerPlace, Bytes),
    ) -> Result<(), ReadError> {
        match ledger::visit(&self.shared, key, seqs, cursor, visitor) {
            Err(_) if self.shared.view(key, |_| ()).is_none() => Ok(()),
            read => read,
        }
    }

    /// Whether every ledger entry that a cursor has visited is still at its place. A trim, a move or a deletion ends that.
    #[must_use]
    pub fn retains_ledger(&self, topic: TopicIncarnation, partition: Partition, cursor: &LedgerCursor) -> bool {
        ledger::retains(&self.shared, (topic, partition), cursor)
    }

    /// Reads the payload of an entry that was visited.
    ///
    /// # Errors
    /// As [`Self::read_ledger`], and [`ReadError::Io`] if its file has been removed.
    pub fn read_ledger_entry(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        place: LedgerPlace,
    ) -> Result<Bytes, ReadError> {
        ledger::read_entry(&self.shared, (topic, partition), place)
    }

    /// Reads about `max_bytes` of the ledger, from the [end](LedgerPage::end) of the previous page or from `(0, 0)`.
    ///
    /// # Errors
    /// [`ReadError::Corrupt`] if an entry fails its checksum.
    pub fn read_ledger_page(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: (u64, u64),
        max_bytes: u64,
    ) -> Result<LedgerPage, ReadError> {
        ledger::read_page(&self.shared, (topic, partition), from, max_bytes)
    }

    /// Estimates the size of the written records from a sequence on. It is 0 only if there are none.
    #[must_use]
    pub fn bytes_from(&self, topic: TopicIncarnation, partition: Partition, from: Seq) -> u64 {
        let share = |segment: &SegmentExtent| {
            let records = segment.end_seq.above(segment.first_seq);
            segment.bytes * segment.end_seq.get().saturating_sub(from.get()).min(records) / records.max(1)
        };
        self.shared.view((topic, partition), |view| view.segments.iter().map(share).sum()).unwrap_or(0)
    }

    /// How many bytes of the partition are written: segments, indexes and ledger.
    #[must_use]
    pub fn partition_bytes(&self, topic: TopicIncarnation, partition: Partition) -> u64 {
        self.shared.view((topic, partition), super::View::bytes).unwrap_or(0)
    }

    /// The sequence after the last record that is written: [`Seq::FIRST`] if there is none.
    #[must_use]
    pub fn end_seq(&self, topic: TopicIncarnation, partition: Partition) -> Seq {
        let last = self.shared.view((topic, partition), |view| view.segments.last().map(|segment| segment.end_seq));
        last.flatten().unwrap_or(Seq::FIRST)
    }

    pub(super) fn segment_at(&self, key: Key, seq: Seq) -> Option<SegmentExtent> {
        self.shared.view(key, |view| view.segment_at(seq)).flatten()
    }

    /// Whether a segment is no longer kept, which explains a failed read of it.
    fn is_gone(&self, key: Key, segment: SegmentExtent) -> bool {
        self.segment_at(key, segment.first_seq).is_none_or(|found| found.first_seq != segment.first_seq)
    }

    /// Reads records from one segment in a single read. Stops before a damaged record.
    fn read_range(
        &self,
        (topic, partition): Key,
        segment: SegmentExtent,
        from: Seq,
        to: Seq,
        limit: Limit,
    ) -> Result<Vec<StoredRecord>, ReadError> {
        let identity = self.shared.identity((topic, partition), Kind::Segment, segment.first_seq.get());
        // Build the path only for errors: it costs more than reading a few records.
        let path = || self.shared.path(&identity);
        // Read one extra index entry: its offset is the end of the last requested record.
        let lines = match self.read_lines((topic, partition), segment, from, segment.end_seq.min(to.next())) {
            Ok(lines) => lines,
            Err(damage) => return self.read_past_index((topic, partition), segment, from, limit, damage),
        };
        let start = u64::from(lines.first().map_or(0, |line| line.offset));
        let mut ends: Vec<u64> = lines.iter().skip(1).map(|line| u64::from(line.offset)).collect();
        if from.plus(lines.len() as u64) == segment.end_seq {
            ends.push(segment.bytes);
        }
        ends.truncate(to.above(from) as usize);
        let fitting = ends.iter().take_while(|end| end.saturating_sub(start) <= limit.bytes).count();
        let end = match fitting.checked_sub(1) {
            Some(last) => ends[last],
            None if !limit.first_always => return Ok(Vec::new()),
            None => match ends.first() {
                Some(end) => *end,
                // The next index entry is damaged, which is no reason to hold back this record.
                None => self.end_by_position(identity, start)?,
            },
        };
        if start < FILE_HEADER_BYTES as u64 || end <= start || end > segment.bytes {
            return Err(ReadError::Corrupt {
                path: path(),
                offset: start,
                what: "the index points outside the segment",
            });
        }
        let mut bytes = vec![0; (end - start) as usize];
        let file = self.shared.open(identity)?;
        match file.read_exact_at(&mut bytes, start) {
            // The failure may be in a later record, so retry with only this one.
            Err(_) if to > from.next() => {
                return self.read_range((topic, partition), segment, from, from.next(), limit);
            }
            read => read.map_err(|source| read_error(&path(), start, source))?,
        }
        let mut rest = Bytes::from(bytes);
        let mut records = Vec::new();
        let mut seq = from;
        while !rest.is_empty() && seq < to {
            let offset = end - rest.len() as u64;
            match split_record(&mut rest, seq, topic, partition) {
                Ok(record) => records.push(record),
                Err(_) if !records.is_empty() => break,
                Err(what) => return Err(ReadError::Corrupt { path: path(), offset, what }),
            }
            seq = seq.next();
        }
        Ok(records)
    }

    /// Reads a record with a damaged index entry by walking the preceding records. Returns `damage` if that fails.
    fn read_past_index(
        &self,
        (topic, partition): Key,
        segment: SegmentExtent,
        seq: Seq,
        limit: Limit,
        damage: ReadError,
    ) -> Result<Vec<StoredRecord>, ReadError> {
        let identity = self.shared.identity((topic, partition), Kind::Segment, segment.first_seq.get());
        let Ok(offset) = self.locate((topic, partition), segment, seq) else { return Err(damage) };
        let Ok(end) = self.end_by_position(identity, offset) else { return Err(damage) };
        if end > segment.bytes {
            return Err(damage);
        }
        if !limit.first_always && end - offset > limit.bytes {
            return Ok(Vec::new());
        }
        let path = || self.shared.path(&identity);
        let mut bytes = vec![0; (end - offset) as usize];
        let file = self.shared.open(identity)?;
        file.read_exact_at(&mut bytes, offset).map_err(|source| read_error(&path(), offset, source))?;
        split_record(&mut Bytes::from(bytes), seq, topic, partition)
            .map(|record| vec![record])
            .map_err(|what| ReadError::Corrupt { path: path(), offset, what })
    }

    /// Finds a record's offset without its index entry.
    pub(super) fn locate(&self, key: Key, segment: SegmentExtent, seq: Seq) -> Result<u64, ReadError> {
        let identity = self.shared.identity(key, Kind::Segment, segment.first_seq.get());
        let (known, offset) = self.sound_line_before(key, segment, seq);
        (0..seq.above(known)).try_fold(offset, |offset, _| self.end_by_position(identity, offset))
    }

    /// Returns the nearest record before `seq` with an intact index entry, or else the segment's first record.
    pub(super) fn sound_line_before(&self, key: Key, segment: SegmentExtent, seq: Seq) -> (Seq, u64) {
        let mut before = seq;
        for _ in 0..LINES_BACK {
            if before <= segment.first_seq {
                break;
            }
            before = Seq::new(before.get() - 1);
            if let Ok(lines) = self.read_lines(key, segment, before, before.next())
                && let Some(line) = lines.first()
            {
                return (before, u64::from(line.offset));
            }
        }
        (segment.first_seq, FILE_HEADER_BYTES as u64)
    }

    /// Returns a record's end offset, according to its position header.
    fn end_by_position(&self, identity: FileIdentity, start: u64) -> Result<u64, ReadError> {
        let path = || self.shared.path(&identity);
        let mut header = [0; POSITION_BYTES];
        let file = self.shared.open(identity)?;
        file.read_exact_at(&mut header, start).map_err(|source| read_error(&path(), start, source))?;
        let position = PositionHeader::parse(&header, identity.topic, identity.partition);
        position
            .map(|position| start + POSITION_BYTES as u64 + u64::from(position.record_bytes))
            .ok_or_else(|| ReadError::Corrupt { path: path(), offset: start, what: "the position fails its checksum" })
    }

    /// Reads index entries of one segment. Stops before a damaged entry.
    pub(super) fn read_lines(
        &self,
        (topic, partition): Key,
        segment: SegmentExtent,
        from: Seq,
        to: Seq,
    ) -> Result<Vec<IndexRow>, ReadError> {
        let identity = self.shared.identity((topic, partition), Kind::Index, segment.first_seq.get());
        let path = || self.shared.path(&identity);
        let line_bytes = INDEX_ENTRY_BYTES as u64;
        let start = FILE_HEADER_BYTES as u64 + from.above(segment.first_seq) * line_bytes;
        let mut bytes = vec![0; (to.above(from) * line_bytes) as usize];
        let file = self.shared.open(identity)?;
        match file.read_exact_at(&mut bytes, start) {
            // The failure may be in a later entry, so retry with only this one.
            Err(_) if to > from.next() => return self.read_lines((topic, partition), segment, from, from.next()),
            read => read.map_err(|source| read_error(&path(), start, source))?,
        }
        let mut lines = Vec::with_capacity(bytes.len() / INDEX_ENTRY_BYTES);
        for (line, seq) in bytes.as_chunks::<INDEX_ENTRY_BYTES>().0.iter().zip(from.get()..) {
            match IndexRow::parse(line, Seq::new(seq), topic, partition) {
                Some(line) => lines.push(line),
                None if !lines.is_empty() => break,
                None => {
                    let what = "the index entry fails its checksum";
                    return Err(ReadError::Corrupt { path: path(), offset: start, what });
                }
            }
        }
        Ok(lines)
    }
}

/// The remaining read budget of one call.
#[derive(Clone, Copy)]
struct Limit {
    bytes: u64,
    /// Whether one record is read even if it is larger.
    first_always: bool,
}

/// Splits the next record off a segment's bytes, or returns the reason why it must not be served.
fn split_record(
    rest: &mut Bytes,
    seq: Seq,
    topic: TopicIncarnation,
    partition: Partition,
) -> Result<StoredRecord, &'static str> {
    let position = PositionHeader::parse(rest, topic, partition).ok_or("the position fails its checksum")?;
    if position.seq != seq {
        return Err("the record belongs to another sequence");
    }
    let end = POSITION_BYTES + position.record_bytes as usize;
    if rest.len() < end {
        return Err("the record is longer than its index entry");
    }
    let record = rest.split_to(end).slice(POSITION_BYTES..);
    if let Some(fault) = record_fault(&record, &position) {
        return Err(fault);
    }
    let PositionHeader { commit_index, epoch, published_at, .. } = position;
    Ok(StoredRecord { seq, commit_index, epoch, published_at, record })
}

/// The number of index entries to search backward for an intact one.
const LINES_BACK: u64 = 64;
/// Index entries read at once: 96 KiB.
const INDEX_RANGE: u64 = 4096;
