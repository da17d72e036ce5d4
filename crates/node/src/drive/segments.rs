//! The segment writer and its backlog. A copy waits until its source is readable, and blocks all later work, because the files
//! must be written in log order.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_shard::MessageLocation;
use mortarmq_storage::{
    AppendError, CheckpointError, DamagedRange, Disk, FlushError, RepairError, RepairOutcome, Repairing,
    RepairingError, SegmentReader, SegmentRecord, SegmentWriter, StagingError, StoredRecord,
};
use mortarmq_util::error_chain;

use super::disk_space::{DiskSpace, WriteKind};
use crate::api::copies::{Copied, CopyWork};
use crate::api::output::SegmentWork;

/// Why segment work could not be done.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    /// A record or a ledger event was rejected.
    #[error("cannot append to a segment or ledger")]
    Append(#[source] AppendError),
    /// The bytes could not be written.
    #[error("cannot write the segments")]
    Flush(#[source] FlushError),
    /// The checkpoint could not be written.
    #[error("cannot write the checkpoint")]
    Checkpoint(#[source] CheckpointError),
    /// Another node's snapshot could not be installed.
    #[error("cannot install a snapshot from another node")]
    CatchUp(#[source] StagingError),
    /// Corrupt data could not be overwritten with another node's copy.
    #[error("cannot repair corrupt data")]
    Repair(#[source] RepairError),
    /// The rebuild from peers could not be marked as finished.
    #[error("cannot finish rebuilding the data directory")]
    Rejoin(#[source] RepairingError),
    /// The work queued after a message that needs repair exceeds the memory limit.
    #[error("too many writes are waiting for the repair of a message: {reason}")]
    Blocked {
        /// The corruption, with file and offset.
        reason: String,
    },
}

/// A copy whose source could not be read. It contains only a description of the corruption.
#[derive(Clone, Debug)]
pub struct UnreadableCopy {
    /// The source.
    pub from: MessageLocation,
    /// The error, with file and offset.
    pub reason: String,
}

/// The segment writer and its backlog, which is empty unless the disk is full or a copy is waiting for a repair.
pub struct Segments {
    pub(super) writer: SegmentWriter,
    backlog: VecDeque<SegmentWork>,
    backlog_bytes: u64,
    unreadable: Vec<UnreadableCopy>,
    /// Whether peers exist. If so, a copy with a corrupt source waits for a repair, because a peer may have the data.
    has_peers: bool,
    /// The data directory, if it is marked as rebuilding from peers.
    rejoins: Option<(Arc<dyn Disk>, PathBuf)>,
    /// A source that no node has intact.
    given_up: Option<DamagedRange>,
    /// The last run of source records that was read, and the location of the first.
    run: Option<(MessageLocation, Vec<StoredRecord>)>,
    /// The bytes that the writer has accepted since it last wrote.
    accepted_bytes: u64,
}

/// Why the backlog is blocked.
#[derive(Debug)]
pub enum Stuck {
    /// The disk is full.
    NoSpace(FlushError),
    /// A copy waits for the repair of its source.
    Damaged {
        /// The source.
        range: DamagedRange,
        /// The destination of the copy.
        copy: DamagedRange,
        /// The corruption in the source, with file and offset.
        reason: String,
    },
}

impl Segments {
    /// Wraps a writer that has nothing buffered yet.
    #[must_use]
    pub fn new(writer: SegmentWriter) -> Self {
        Self {
            writer,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            unreadable: Vec::new(),
            has_peers: false,
            rejoins: None,
            given_up: None,
            run: None,
            accepted_bytes: 0,
        }
    }

    /// With peers, a copy whose source is corrupt waits until it is repaired from one of them.
    pub(super) fn wait_for_repairs(&mut self, has_peers: bool) {
        self.has_peers = has_peers;
    }

    /// Records that the node is rebuilding from peers.
    pub(super) fn begin_rejoin(&mut self, disk: Arc<dyn Disk>, data_dir: &Path) {
        self.rejoins = Some((disk, data_dir.to_path_buf()));
    }

    /// Marks the rebuild as finished in the data directory.
    pub(super) fn end_rejoin(&mut self) -> Result<(), SegmentError> {
        let Some((disk, data_dir)) = self.rejoins.take() else { return Ok(()) };
        Repairing::end(&*disk, &data_dir).map_err(SegmentError::Rejoin)
    }

    /// Drops the backlog, which an installed checkpoint already covers.
    pub(super) fn forget_backlog(&mut self) {
        self.backlog.clear();
        (self.backlog_bytes, self.given_up) = (0, None);
    }

    /// Records that no node has this range intact, so its copy proceeds without the source.
    pub(super) fn give_up(&mut self, range: DamagedRange) {
        self.given_up = Some(range);
    }

    /// Accepts a peer's version of the copy of `source`, if that copy is blocking the backlog.
    pub(super) fn accept_copy(&mut self, source: DamagedRange, data: &Bytes) -> Result<RepairOutcome, SegmentError> {
        let Some(SegmentWork::Copy(copy)) = self.backlog.front().filter(|item| source_of(item) == Some(source)) else {
            return Ok(RepairOutcome::Intact);
        };
        let (from, given) = (copy.from, copy.validate_peer_copy(data));
        let copied = match given {
            Ok(copied) => copied,
            Err(what) => return Ok(RepairOutcome::Refused { what }),
        };
        let bytes = copied.record.record.len() as u64;
        self.backlog.pop_front();
        self.append_copied(from, copied)?;
        Ok(RepairOutcome::Repaired { bytes })
    }

    /// A record that the backlog will write, even if it is a copy of another one.
    pub(super) fn unwritten(&self, range: DamagedRange) -> Option<SegmentRecord> {
        self.backlog.iter().find_map(|item| match item {
            SegmentWork::Append(record) => {
                let SegmentRecord { topic, partition, seq, .. } = *record;
                (DamagedRange::Records { topic, partition, seq } == range).then(|| record.clone())
            }
            SegmentWork::Copy(copy) if copy.location() == range => {
                let MessageLocation { topic, partition, seq } = copy.from;
                let stored = self.writer.reader().read_records(topic, partition, seq, seq.next(), 0).ok()?;
                let stored = stored.into_iter().find(|found| found.seq == seq).map(|found| found.record);
                let source = stored.or_else(|| Some(self.unwritten(copy.source())?.record))?;
                Some(copy.clone().build(Ok(Some(source))).record)
            }
            _ => None,
        })
    }

    /// Returns a reader of the written data. Clone it to read from any number of threads.
    #[must_use]
    pub fn reader(&self) -> SegmentReader {
        self.writer.reader()
    }

    /// Takes the copies whose source was unreadable since the last call.
    pub fn take_unreadable(&mut self) -> Vec<UnreadableCopy> {
        std::mem::take(&mut self.unreadable)
    }

    /// Unwritten bytes in the writer's buffer and the backlog.
    #[must_use]
    pub fn unwritten_bytes(&self) -> u64 {
        self.writer.buffered_bytes() + self.backlog_bytes
    }

    /// Approximates [`Self::unwritten_bytes`] without visiting every partition.
    pub(super) const fn buffered_bytes(&self) -> u64 {
        self.accepted_bytes + self.backlog_bytes
    }

    /// Whether there is work that the writer could not accept yet.
    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Accepts work, in order.
    pub(super) fn accept(&mut self, work: Vec<SegmentWork>, disk_space: &DiskSpace) -> Result<(), SegmentError> {
        let mut work = work.into_iter();
        if self.backlog.is_empty() {
            for item in work.by_ref() {
                if let Acceptance::Blocked(item, _) = self.accept_one(item, disk_space, WriteKind::Segments)? {
                    self.defer(item);
                    break;
                }
            }
        }
        work.for_each(|item| self.defer(item));
        Ok(())
    }

    /// Writes the buffered work, using the reserve if needed, and drains the backlog. Returns the reason if blocked. Nothing
    /// is lost: a full disk is not a failed write (failure rule 8), and a corrupt source waits for its repair.
    pub(super) fn flush(
        &mut self,
        disk_space: &DiskSpace,
        wanted_for: WriteKind,
    ) -> Result<Option<Stuck>, SegmentError> {
        self.run = None;
        loop {
            if let Some(full) = self.write(disk_space, wanted_for)? {
                return Ok(Some(Stuck::NoSpace(full)));
            }
            let Some(item) = self.backlog.pop_front() else { return Ok(None) };
            self.backlog_bytes -= bytes(&item);
            // The copy's source is written now, so it can be read.
            if let Acceptance::Blocked(item, why) = self.accept_one(item, disk_space, wanted_for)? {
                self.backlog_bytes += bytes(&item);
                self.backlog.push_front(item);
                if let Stuck::Damaged { .. } = why {
                    return Ok(Some(why));
                }
            }
        }
    }

    fn defer(&mut self, item: SegmentWork) {
        self.backlog_bytes += bytes(&item);
        self.backlog.push_back(item);
    }

    /// Accepts one item. Returns it if it is a copy whose source is unreadable, or cannot be written for lack of space.
    fn accept_one(
        &mut self,
        item: SegmentWork,
        disk_space: &DiskSpace,
        wanted_for: WriteKind,
    ) -> Result<Acceptance, SegmentError> {
        // Copies can be far larger than the log entries that they come from, so one batch of work must not be buffered whole.
        if self.accepted_bytes > BUFFERED_BYTES_MAX
            && let Some(full) = self.write(disk_space, wanted_for)?
        {
            return Ok(Acceptance::Blocked(item, Stuck::NoSpace(full)));
        }
        match item {
            SegmentWork::Append(record) => {
                self.accepted_bytes += record.record.len() as u64;
                self.writer.append(std::slice::from_ref(&record)).map_err(SegmentError::Append)?;
            }
            SegmentWork::Copy(copy) => return self.append_copy(copy, disk_space, wanted_for),
            SegmentWork::Ledger(event) => {
                self.accepted_bytes += event.payload.len() as u64;
                self.writer.append_ledger(std::slice::from_ref(&event)).map_err(SegmentError::Append)?;
            }
            SegmentWork::SegmentBytes(bytes) => self.writer.set_segment_bytes(bytes),
            SegmentWork::HasPeers(has_peers) => self.has_peers = has_peers,
            SegmentWork::FileBytesMax(bytes) => self.writer.set_file_bytes_max(bytes),
            SegmentWork::Roll { topic, partition, below } => self.writer.roll_below(topic, partition, below),
            SegmentWork::TrimLedger { topic, partition, keep_bytes } => {
                self.writer.trim_ledger(topic, partition, keep_bytes)
            }
            SegmentWork::BeginArrival(topic, arrival) => self.writer.begin_arrival(topic, arrival),
            SegmentWork::ContinueAt(topic, partition, seq) => self.writer.continue_at(topic, partition, seq),
            SegmentWork::DropTopic(topic) => self.writer.drop_topic(topic),
            SegmentWork::Trim { topic, partition, below } => self.writer.trim(topic, partition, below),
        }
        Ok(Acceptance::Accepted)
    }

    /// Appends a copy of a record. The source must be written before it can be read.
    fn append_copy(
        &mut self,
        copy: Box<CopyWork>,
        disk_space: &DiskSpace,
        wanted_for: WriteKind,
    ) -> Result<Acceptance, SegmentError> {
        let MessageLocation { topic, partition, seq } = copy.from;
        if self.cached_source(copy.from).is_none()
            && self.writer.reader().end_seq(topic, partition) <= seq
            && let Some(full) = self.write(disk_space, wanted_for)?
        {
            return Ok(Acceptance::Blocked(SegmentWork::Copy(copy), Stuck::NoSpace(full)));
        }
        let source = self.read_source(&copy);
        let range = copy.source();
        if let Err(reason) = &source
            && self.has_peers
            && self.given_up != Some(range)
        {
            let stuck = Stuck::Damaged { range, copy: copy.location(), reason: reason.clone() };
            return Ok(Acceptance::Blocked(SegmentWork::Copy(copy), stuck));
        }
        self.accepted_bytes += u64::from(copy.payload_bytes());
        self.append_copied(copy.from, copy.build(source))?;
        Ok(Acceptance::Accepted)
    }

    /// Reads the source of a copy, together with the sources of the copies that follow it.
    fn read_source(&mut self, copy: &CopyWork) -> Result<Option<Bytes>, String> {
        if self.cached_source(copy.from).is_none() {
            let MessageLocation { topic, partition, seq } = copy.from;
            let read = self.writer.reader().read_records(topic, partition, seq, copy.run_end, RUN_BYTES);
            self.run = Some((copy.from, read.map_err(|error| error_chain(&error))?));
        }
        Ok(self.cached_source(copy.from).map(|found| found.record.clone()))
    }

    /// A source record, if the last read included it.
    fn cached_source(&self, from: MessageLocation) -> Option<&StoredRecord> {
        let (first, records) = self.run.as_ref()?;
        let offset = usize::try_from(from.seq.get().checked_sub(first.seq.get())?).ok()?;
        records.get(offset).filter(|found| MessageLocation { seq: found.seq, ..*first } == from)
    }

    fn append_copied(&mut self, from: MessageLocation, copied: Copied) -> Result<(), SegmentError> {
        self.unreadable.extend(copied.unreadable.map(|reason| UnreadableCopy { from, reason }));
        self.writer.append(std::slice::from_ref(&copied.record)).map_err(SegmentError::Append)
    }

    fn write(&mut self, disk_space: &DiskSpace, wanted_for: WriteKind) -> Result<Option<FlushError>, SegmentError> {
        loop {
            match self.writer.flush() {
                Ok(()) => {
                    self.accepted_bytes = 0;
                    return Ok(None);
                }
                Err(full @ FlushError::DiskFull { .. }) => {
                    if !disk_space.release_reserve(wanted_for, self.writer.buffered_bytes()) {
                        return Ok(Some(full));
                    }
                }
                Err(error) => return Err(SegmentError::Flush(error)),
            }
        }
    }
}

/// The most bytes of source records to read at once.
const RUN_BYTES: usize = 1 << 20;
/// The writer's buffer is written at this size, even in the middle of a batch of work.
const BUFFERED_BYTES_MAX: u64 = 16 << 20;

/// Whether an item was accepted.
enum Acceptance {
    Accepted,
    /// The item is blocked and returned to the caller.
    Blocked(SegmentWork, Stuck),
}

/// The source of an item, if it is a copy.
fn source_of(item: &SegmentWork) -> Option<DamagedRange> {
    if let SegmentWork::Copy(copy) = item { Some(copy.source()) } else { None }
}

/// An item's memory footprint, excluding its fixed size.
fn bytes(item: &SegmentWork) -> u64 {
    match item {
        SegmentWork::Append(record) => record.record.len() as u64,
        SegmentWork::Ledger(event) => event.payload.len() as u64,
        SegmentWork::Copy(_)
        | SegmentWork::SegmentBytes(_)
        | SegmentWork::HasPeers(_)
        | SegmentWork::FileBytesMax(_)
        | SegmentWork::Roll { .. }
        | SegmentWork::TrimLedger { .. }
        | SegmentWork::BeginArrival(..)
        | SegmentWork::ContinueAt(..)
        | SegmentWork::DropTopic(_)
        | SegmentWork::Trim { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::Segments;
    use crate::api::copies::CopyWork;
    use crate::api::output::SegmentWork;
    use crate::drive::{DiskSpace, WriteKind};
    use bytes::BytesMut;
    use mortarmq_delivery::Death;
    use mortarmq_shard::record::{NewRecord, write_record};
    use mortarmq_shard::{CopyEffect, Envelope, MessageLocation};
    use mortarmq_storage::{Disk, MemoryDisk, SegmentOptions, SegmentRecord, SegmentWriter};
    use mortarmq_types::{
        Attempt, CommitIndex, DeliveryId, Epoch, GroupId, KeyHash, Partition, ProducerId, ProducerSeq, Seq,
        TopicIncarnation, WallTime,
    };
    use std::path::Path;
    use std::sync::Arc;

    fn location(topic: u64, seq: u64) -> MessageLocation {
        MessageLocation { topic: TopicIncarnation::new(topic), partition: Partition::ZERO, seq: Seq::new(seq) }
    }

    fn append(to: MessageLocation, value: &[u8]) -> SegmentWork {
        let (mut body, mut record) = (BytesMut::new(), BytesMut::new());
        mortarmq_wire::write_body(&mut body, b"", None, value).expect("short");
        let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
        let new = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: &body };
        write_record(&mut record, &new);
        SegmentWork::Append(SegmentRecord {
            topic: to.topic,
            partition: to.partition,
            seq: to.seq,
            commit_index: CommitIndex::new(1),
            epoch: Epoch::new(1),
            published_at: WallTime::ZERO,
            key_hash: KeyHash::NONE,
            payload_bytes: 0,
            expires_at_ms: 0,
            record: record.freeze(),
        })
    }

    fn dead_letter(from: MessageLocation, to: MessageLocation) -> SegmentWork {
        let envelope = Envelope {
            group: "orders/billing".to_owned(),
            partition: from.partition,
            seq: from.seq,
            attempts: Attempt::new(1),
            reason: Death::Rejected,
            error: String::new(),
            delivery: DeliveryId::new(1),
            group_id: GroupId::new(1),
            forwarded_from: None,
        };
        let (commit_index, key_hash, payload_bytes) = (CommitIndex::new(2), KeyHash::NONE, 0);
        let copy = CopyEffect { from, to, commit_index, key_hash, payload_bytes, envelope, unwraps: false };
        SegmentWork::Copy(Box::new(CopyWork::for_dead_letter(copy, Epoch::new(1), WallTime::ZERO)))
    }

    #[test]
    fn rule_8_full_disk_blocks_dead_letter_and_later_work() {
        let (disk, data) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir_all(data).expect("a folder");
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let disk_space = DiskSpace::open(Arc::clone(&shared), data, 16 << 20, 0, |_| {}).expect("opened");
        let writer = SegmentWriter::open(shared, data, SegmentOptions::default()).expect("an empty folder");
        let reader = writer.reader();
        let mut segments = Segments::new(writer);
        // The segments' share of the reserve is released, and another process takes the space.
        while disk_space.release_reserve(WriteKind::Segments, 0) {}
        disk.set_full(true);
        segments.accept(vec![append(location(1, 1), b"first")], &disk_space).expect("taken");
        segments
            .accept(vec![dead_letter(location(1, 1), location(2, 1)), append(location(1, 2), &[7; 5000])], &disk_space)
            .expect("taken");
        segments.accept(vec![dead_letter(location(1, 2), location(2, 2))], &disk_space).expect("taken");
        segments.accept(vec![append(location(1, 3), b"third")], &disk_space).expect("nothing overtakes what waits");
        for _ in 0..3 {
            assert!(segments.flush(&disk_space, WriteKind::Segments).expect("no failed write").is_some());
            assert!(segments.has_backlog() && segments.unwritten_bytes() > 5000, "what waits is counted");
        }
        assert!(disk_space.reserve_bytes() > 0);
        segments.flush(&disk_space, WriteKind::Checkpoint).expect("no failed write");
        assert_eq!(disk_space.reserve_bytes(), 0, "for a checkpoint the rest of the reserve is given too");
        disk.set_full(false);
        assert!(segments.flush(&disk_space, WriteKind::Segments).expect("there is room").is_none());
        assert_eq!((segments.has_backlog(), segments.unwritten_bytes()), (false, 0));
        for (seq, value) in [(1, b"first".to_vec()), (2, vec![7; 5000])] {
            let to = location(2, seq);
            let read = reader.read_records(to.topic, to.partition, to.seq, to.seq.next(), usize::MAX).expect("read");
            let record = mortarmq_shard::record::open_record(&read[0].record).expect("a record");
            let (body, _) = mortarmq_wire::RecordBody::parse_stored(record.body(), true).expect("a body");
            assert_eq!(body.value(), value, "dead letter {seq} has its source's bytes");
        }
    }
}
