//! Writing segments, their indexes and ledger files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use mortarmq_types::{MoveId, Partition, Seq, TopicIncarnation, mutant};

use super::TrimBounds;
use super::files::{Key, SegmentExtent, Shared, View};
use super::layout::{FileIdentity, IndexRow, Kind, POSITION_BYTES, PositionHeader, TOPICS_DIR, closing_crc};
use super::remove::folder_error;
use super::tail::Tail;
use super::written::{Sink, WrittenFiles};
use super::{AppendError, DirectoryError, FlushError, SegmentOptions, SegmentReader, SegmentRecord};
use crate::disk::{Disk, create_dir_durable};
use crate::ledger::{LedgerRecord, LedgerTail};
use crate::staging::Staging;

/// Owns the segment and ledger files. One thread drives it: `append` and `append_ledger` for each effect, `flush`
/// after each batch of work. Nothing is visible to readers, or on disk, before the flush.
pub struct SegmentWriter {
    pub(super) shared: Arc<Shared>,
    pub(super) options: SegmentOptions,
    /// A lower limit on the file size than that of the options, for the records that are appended next.
    pub(super) file_bytes_max: u64,
    pub(super) partitions: BTreeMap<Key, PartitionTail>,
    /// Partitions with buffered bytes.
    pub(super) waiting: BTreeSet<Key>,
    /// The write state of every retained file.
    pub(super) written: WrittenFiles,
    /// Dropped topics. Readers no longer see them, and the next checkpoint removes their files.
    pub(super) dropped: BTreeSet<TopicIncarnation>,
    pub(super) dropped_directories: BTreeSet<String>,
    /// See [`FileIdentity::arrival`].
    pub(super) arrivals: BTreeMap<TopicIncarnation, MoveId>,
    /// Trimmed files, which the next checkpoint removes.
    pub(super) trimmed: Vec<FileIdentity>,
    /// A checkpoint that another node is fetching. It and the files that it lists are not removed.
    pub(super) held: Vec<u64>,
    pub(super) poisoned: bool,
}

/// The files of a partition that are being written; all but the last of each kind are complete.
#[derive(Default)]
pub(super) struct PartitionTail {
    arrival: MoveId,
    /// The last sequence appended; 0 before the first.
    last_seq: Seq,
    segments: VecDeque<SegmentTail>,
    ledgers: VecDeque<LedgerTail>,
    /// A trim to repeat after the next flush, which makes more files visible.
    pub(super) trim_below: Option<TrimBounds>,
}

struct SegmentTail {
    first_seq: Seq,
    end_seq: Seq,
    records: Tail,
    index: Tail,
}

impl SegmentWriter {
    /// Opens the writer on a data directory, without reading or changing existing files. Before the first append, call
    /// [`SegmentWriter::restore`] if there is a checkpoint, or [`SegmentWriter::reset`] if not.
    ///
    /// # Errors
    /// [`DirectoryError::Io`] if the topics directory cannot be created.
    pub fn open(disk: Arc<dyn Disk>, data_dir: &Path, options: SegmentOptions) -> Result<Self, DirectoryError> {
        let topics = data_dir.join(TOPICS_DIR);
        create_dir_durable(&*disk, &topics).map_err(folder_error("create", &topics))?;
        let segment_bytes = options.segment_bytes.clamp(1, MAX_SEGMENT_BYTES);
        Ok(Self {
            shared: Arc::new(Shared::new(disk, topics)),
            options: SegmentOptions { segment_bytes, push_bytes: options.push_bytes },
            file_bytes_max: u64::MAX,
            partitions: BTreeMap::new(),
            waiting: BTreeSet::new(),
            written: WrittenFiles::default(),
            dropped: BTreeSet::new(),
            dropped_directories: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            trimmed: Vec::new(),
            held: Vec::new(),
            poisoned: false,
        })
    }

    /// Sets the size at which new segments and ledger files are started. Appends continue in the current files.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        self.options.segment_bytes = bytes.clamp(1, MAX_SEGMENT_BYTES);
    }

    /// Lowers that size for the following appends, until the next call. `u64::MAX` lifts the limit.
    pub fn set_file_bytes_max(&mut self, bytes: u64) {
        self.file_bytes_max = bytes;
    }

    /// Pins exactly these checkpoints, by log index: later checkpoints remove neither them nor the files that they list.
    pub fn hold(&mut self, checkpoints: Vec<u64>) {
        self.held = checkpoints;
    }

    /// The staging area that installs another node's checkpoint into this data directory.
    #[must_use]
    pub fn staging(&self) -> Staging {
        let data_dir = self.shared.topics.parent().expect("the topics directory is in the data directory");
        Staging::new(Arc::clone(&self.shared.disk), data_dir)
    }

    /// A reader of what this writer writes.
    #[must_use]
    pub fn reader(&self) -> SegmentReader {
        SegmentReader::new(self.shared.clone())
    }

    /// Gives a new directory to a topic that a move brings. The topic must be unknown or dropped.
    pub fn begin_arrival(&mut self, topic: TopicIncarnation, mut arrival: MoveId) {
        mutant!(DirectoryReused, arrival = MoveId::ZERO);
        self.dropped.remove(&topic);
        self.arrivals.insert(topic, arrival);
    }

    /// Makes `seq` the next sequence of an arriving partition. If that skips any, the earlier records are trimmed.
    ///
    /// The partition has a segment afterward, even an empty one, so that checkpoints record the topic's directory.
    pub fn continue_at(&mut self, topic: TopicIncarnation, partition: Partition, seq: Seq) {
        let key = (topic, partition);
        let tail = self.partitions.entry(key).or_insert_with(|| PartitionTail::new(&self.arrivals, key));
        if !tail.segments.is_empty() && seq <= tail.last_seq.next() {
            return;
        }

        tail.segments.push_back(SegmentTail::new(key, tail.arrival, seq));
        tail.last_seq = Seq::new(seq.get() - 1);
        self.waiting.insert(key);
        self.trim(topic, partition, TrimBounds { records: seq, history: Seq::ZERO });
    }

    /// Buffers records in memory. On error, the records before the failing one remain buffered. Records of a dropped topic are
    /// discarded, because they cannot be requested.
    ///
    /// # Durability
    /// The records are neither durable nor visible before [`SegmentWriter::flush`]. They can be rebuilt from the journal.
    /// # Errors
    /// [`AppendError::OutOfOrder`] if a sequence is not the partition's next (1 for the first), which is a bug in the caller.
    pub fn append(&mut self, records: &[SegmentRecord]) -> Result<(), AppendError> {
        if self.poisoned {
            return Err(AppendError::Poisoned);
        }
        for record in records.iter().filter(|record| !self.dropped.contains(&record.topic)) {
            let key = (record.topic, record.partition);
            self.partitions
                .entry(key)
                .or_insert_with(|| PartitionTail::new(&self.arrivals, key))
                .append(record, self.options.segment_bytes.min(self.file_bytes_max))?;

            // A lookup is cheaper than an insertion that finds its key.
            if !self.waiting.contains(&key) {
                self.waiting.insert(key);
            }
        }
        Ok(())
    }

    /// Buffers ledger records in memory. Records of a dropped topic are discarded.
    ///
    /// # Durability
    /// As [`SegmentWriter::append`].
    /// # Errors
    /// [`AppendError::TooLarge`] for a payload whose length does not fit 32 bits.
    pub fn append_ledger(&mut self, records: &[LedgerRecord]) -> Result<(), AppendError> {
        if self.poisoned {
            return Err(AppendError::Poisoned);
        }
        for record in records.iter().filter(|record| !self.dropped.contains(&record.topic)) {
            let key = (record.topic, record.partition);
            let partition = self.partitions.entry(key).or_insert_with(|| PartitionTail::new(&self.arrivals, key));
            LedgerTail::append(
                &mut partition.ledgers,
                record,
                partition.arrival,
                self.options.segment_bytes.min(self.file_bytes_max),
            )?;
            self.waiting.insert(key);
        }
        Ok(())
    }

    /// How many bytes wait for a flush: the caller bounds this (failure rules 8 and 9).
    #[must_use]
    pub fn buffered_bytes(&self) -> u64 {
        let waiting = self.waiting.iter().filter_map(|key| self.partitions.get(key));
        waiting.map(PartitionTail::buffered_bytes).sum()
    }

    /// The number of partitions that the next flush writes to.
    #[must_use]
    pub fn buffered_partitions(&self) -> usize {
        self.waiting.len()
    }

    /// Writes all buffered bytes, with one write per file, and makes them visible.
    ///
    /// # Durability
    /// The bytes are in the page cache. A file is synced after every `push_bytes`.
    /// # Errors
    /// After [`FlushError::DiskFull`] call again: nothing is lost. Any other error poisons the writer.
    pub fn flush(&mut self) -> Result<(), FlushError> {
        if self.poisoned {
            return Err(FlushError::Poisoned);
        }
        let keeps_buffers = self.partitions.len() <= BUFFERED_PARTITIONS_MAX;
        while let Some(key) = self.waiting.first().copied() {
            if let Some(partition) = self.partitions.get_mut(&key) {
                let (shared, options, written) = (&*self.shared, &self.options, &mut self.written);
                let mut sink = Sink { shared, options, written, keeps_buffers };
                let flushed = partition.flush(key, &mut sink);
                self.poisoned = matches!(&flushed, Err(error) if !matches!(error, FlushError::DiskFull { .. }));
                flushed?;
                if let Some(below) = partition.trim_below.take() {
                    self.trim_written(key, below);
                }
            }
            self.waiting.remove(&key);
        }
        Ok(())
    }
}

impl PartitionTail {
    #[cold]
    fn new(arrivals: &BTreeMap<TopicIncarnation, MoveId>, (topic, _): Key) -> Self {
        Self { arrival: arrivals.get(&topic).copied().unwrap_or_default(), ..Self::default() }
    }

    /// Resumes a partition from its state in a checkpoint.
    pub(super) fn restored(key: Key, view: &View) -> Self {
        let segment = view.segments.last().map(|extent| {
            let number = extent.first_seq.get();
            let tail = |kind, bytes| Tail::restored(FileIdentity::new(key, view.arrival, kind, number), bytes);
            let (first_seq, end_seq) = (extent.first_seq, extent.end_seq);
            let index = tail(Kind::Index, extent.index_bytes());
            SegmentTail { first_seq, end_seq, records: tail(Kind::Segment, extent.bytes), index }
        });
        let ledger = view.ledgers.last().map(|extent| LedgerTail::restored(key, view.arrival, extent));
        // Sequences start at 1, so `end_seq` is not 0.
        let last_seq = segment.as_ref().map_or(Seq::ZERO, |segment| Seq::new(segment.end_seq.get() - 1));
        let (segments, ledgers) = (segment.into_iter().collect(), ledger.into_iter().collect());
        Self { arrival: view.arrival, last_seq, segments, ledgers, trim_below: None }
    }

    /// Starts an empty file after each newest one that has at least `least_bytes` and only sequences below `below`. Returns
    /// whether it started any.
    pub(super) fn roll_below(&mut self, key: Key, below: TrimBounds, least_bytes: u64) -> bool {
        let is_obsolete = |last: &SegmentTail| !last.is_empty() && last.end_seq <= below.records;
        let segment = self.segments.back().is_some_and(|last| is_obsolete(last) && last.records.bytes() >= least_bytes);
        if segment {
            self.segments.push_back(SegmentTail::new(key, self.arrival, self.last_seq.next()));
        }
        let is_obsolete = |last: &LedgerTail| !last.is_empty() && last.end_seq <= below.history;
        let ledger = self.ledgers.back().is_some_and(|last| is_obsolete(last) && last.tail.bytes() >= least_bytes);
        if ledger {
            LedgerTail::start_file(&mut self.ledgers, key, self.arrival);
        }
        segment || ledger
    }

    fn append(&mut self, record: &SegmentRecord, segment_bytes: u64) -> Result<(), AppendError> {
        let (topic, partition, expected) = (record.topic, record.partition, self.last_seq.next());
        if record.seq != expected {
            return Err(AppendError::OutOfOrder { topic, partition, expected, found: record.seq });
        }
        let bytes = record.record.len() as u64;
        let too_large = |_| AppendError::TooLarge { bytes, limit: u64::from(u32::MAX) };
        let record_bytes = u32::try_from(bytes).map_err(too_large)?;
        let is_full = |segment: &SegmentTail| segment.records.bytes() + POSITION_BYTES as u64 + bytes > segment_bytes;
        if self.segments.back().is_none_or(|last| is_full(last) && !last.is_empty()) {
            self.segments.push_back(SegmentTail::new((topic, partition), self.arrival, record.seq));
        }
        let segment = self.segments.back_mut().expect("pushed above if the list was empty");
        // A record starts below segment_bytes, which is at most MAX_SEGMENT_BYTES, or right after the header.
        let offset = segment.records.bytes() as u32;
        let SegmentRecord { seq, commit_index, epoch, published_at, .. } = *record;
        let record_crc = closing_crc(&record.record);
        let position = PositionHeader { record_bytes, seq, commit_index, epoch, published_at, record_crc };
        segment.records.push(&position.encode(topic, partition));
        segment.records.push(&record.record);
        segment.index.push(&IndexRow::of(record, offset).encode(topic, partition));
        segment.end_seq = record.seq.next();
        self.last_seq = record.seq;
        Ok(())
    }

    fn buffered_bytes(&self) -> u64 {
        let segment = |tail: &SegmentTail| tail.records.buffered_bytes() + tail.index.buffered_bytes();
        let segments: u64 = self.segments.iter().map(segment).sum();
        segments + self.ledgers.iter().map(|ledger| ledger.tail.buffered_bytes()).sum::<u64>()
    }

    fn flush(&mut self, key: Key, sink: &mut Sink<'_>) -> Result<(), FlushError> {
        if self.arrival != MoveId::ZERO {
            sink.shared.publish(key, |view| view.arrival = self.arrival);
        }

        loop {
            let complete = self.segments.len() > 1;
            let Some(segment) = self.segments.front_mut() else { break };
            segment.records.write(sink)?;
            segment.index.write(sink)?;
            let (first_seq, end_seq, bytes) = (segment.first_seq, segment.end_seq, segment.records.bytes());
            sink.shared.publish(key, |view| view.put_segment(SegmentExtent { first_seq, end_seq, bytes }));
            if !complete {
                break;
            }
            self.segments.pop_front();
        }
        LedgerTail::flush(&mut self.ledgers, key, sink)
    }
}

impl SegmentTail {
    fn new(key: Key, arrival: MoveId, first_seq: Seq) -> Self {
        let tail = |kind| Tail::new(FileIdentity::new(key, arrival, kind, first_seq.get()));
        Self { first_seq, end_seq: first_seq, records: tail(Kind::Segment), index: tail(Kind::Index) }
    }

    fn is_empty(&self) -> bool {
        self.first_seq == self.end_seq
    }
}

/// With more written partitions than this, none keeps its write buffers between flushes (failure rule 9).
const BUFFERED_PARTITIONS_MAX: usize = 1024;
/// Offsets in a segment are 32 bits.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
