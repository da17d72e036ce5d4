//! Trimming of records and history that can no longer be requested. It removes whole files: from readers' views
//! immediately, and from the disk at the next checkpoint.

use mortarmq_types::{Mutant, Partition, Seq, TopicIncarnation};

use super::SegmentWriter;
use super::files::{Key, View};
use super::layout::{FileIdentity, Kind};

/// The lowest sequences of a partition that are still needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimBounds {
    /// In the segments.
    pub records: Seq,
    /// In the ledger.
    pub history: Seq,
}

impl SegmentWriter {
    /// Trims the segments and ledger files that only hold sequences below `below`. The last file of each kind is kept, because it
    /// is being written. Does nothing if no file qualifies.
    ///
    /// The next [`SegmentWriter::checkpoint`] removes the files. Until then, a replay may start before the command that trimmed
    /// them and would need them.
    ///
    /// # Durability
    /// None. After a crash, the replay of that command trims again.
    pub fn trim(&mut self, topic: TopicIncarnation, partition: Partition, below: TrimBounds) {
        let key = (topic, partition);
        if let Some(tail) = self.partitions.get_mut(&key).filter(|_| self.waiting.contains(&key)) {
            // The bound of the history can fall, so the latest one counts.
            let records = tail.trim_below.map_or(below.records, |earlier| earlier.records.max(below.records));
            tail.trim_below = Some(TrimBounds { records, ..below });
        }
        self.trim_written(key, below);
    }

    /// Lets a following [`SegmentWriter::trim`] free the last files too, by starting empty ones after those that only hold
    /// sequences below `below`. Small files are not worth replacing. A checkpoint that lists an empty segment has version 2.
    pub fn roll_below(&mut self, topic: TopicIncarnation, partition: Partition, below: TrimBounds) {
        let (key, least_bytes) = ((topic, partition), ROLL_BYTES_MIN.min(self.options.segment_bytes / 4));
        if self.partitions.get_mut(&key).is_some_and(|tail| tail.roll_below(key, below, least_bytes)) {
            self.waiting.insert(key);
        }
    }

    /// Trims a partition's oldest ledger files, as long as `keep_bytes` of newer ones remain.
    ///
    /// # Durability
    /// As [`SegmentWriter::trim`].
    pub fn trim_ledger(&mut self, topic: TopicIncarnation, partition: Partition, keep_bytes: u64) {
        let oldest = |view: &View| {
            let mut newer_bytes = 0;
            let beyond = view.ledgers.iter().rev().filter(|ledger| {
                newer_bytes += ledger.bytes;
                newer_bytes - ledger.bytes >= keep_bytes.max(1)
            });
            beyond.map(|ledger| ledger.number).collect::<Vec<_>>()
        };
        let ledgers = self.shared.view((topic, partition), oldest).unwrap_or_default();
        self.release((topic, partition), 0, &ledgers);
    }

    /// Trims the files that readers see.
    pub(super) fn trim_written(&mut self, key: Key, below: TrimBounds) {
        let found = self.shared.view(key, |view| {
            let segments = view.segments.iter().take(view.segments.len().saturating_sub(1));
            let segments = segments.take_while(|segment| segment.end_seq <= below.records).count();
            let ledgers = view.ledgers.iter().take(view.ledgers.len().saturating_sub(1));
            // History is not ordered by sequence, so a file in the middle may outlive its neighbors.
            let ledgers = ledgers.filter(|ledger| ledger.end_seq <= below.history).map(|ledger| ledger.number);
            (segments, ledgers.collect::<Vec<_>>())
        });
        let (segments, ledgers) = found.unwrap_or_default();
        self.release(key, segments, &ledgers);
    }

    /// Hides the first `segments` and the ledger files with these numbers, and leaves them to the next checkpoint to remove.
    fn release(&mut self, key: Key, segments: usize, ledgers: &[u64]) {
        if segments == 0 && ledgers.is_empty() {
            return;
        }
        let mut gone = Vec::new();
        self.shared.publish(key, |view| {
            for segment in view.segments.drain(..segments) {
                gone.extend(
                    [Kind::Segment, Kind::Index]
                        .map(|kind| FileIdentity::new(key, view.arrival, kind, segment.first_seq.get())),
                );
            }
            view.ledgers.retain(|ledger| !ledgers.contains(&ledger.number));
        });
        gone.extend(ledgers.iter().map(|number| self.shared.identity(key, Kind::Ledger, *number)));
        for identity in gone {
            self.written.forget_file(identity);
            // Close last, so that a reader that still knew the file has not reopened it in the meantime.
            self.shared.close_file(identity);
            if Mutant::FileDeletedEarly.is_on() && self.shared.disk.remove(&self.shared.path(&identity)).is_ok() {
                continue;
            }
            self.trimmed.push(identity);
        }
    }
}

/// Replacing a smaller file would free too little. It also holds the history that explains why its messages are gone.
const ROLL_BYTES_MIN: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use mortarmq_types::{CommitIndex, Epoch, KeyHash, Partition, Seq, ShardId, TopicIncarnation, WallTime};

    use crate::checkpoint::{CheckpointMeta, load_checkpoint};
    use crate::disk::{Disk, MemoryDisk};
    use crate::journal::{Journal, JournalOptions};
    use crate::ledger::LedgerRecord;
    use crate::segment::{SegmentOptions, SegmentRecord, SegmentWriter, TrimBounds};

    const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
    const DATA_DIR: &str = "data";

    const fn below(seq: u64) -> TrimBounds {
        TrimBounds { records: Seq::new(seq), history: Seq::new(seq) }
    }

    fn record(seq: u64) -> SegmentRecord {
        let mut record = vec![seq as u8; 100];
        record.extend(crc32c::crc32c(&record).to_le_bytes());
        SegmentRecord {
            topic: TOPIC,
            partition: Partition::ZERO,
            seq: Seq::new(seq),
            commit_index: CommitIndex::new(seq),
            epoch: Epoch::new(1),
            published_at: WallTime::ZERO,
            key_hash: KeyHash::NONE,
            payload_bytes: 100,
            expires_at_ms: 0,
            record: record.into(),
        }
    }

    fn event(seq: u64) -> LedgerRecord {
        let (partition, first_seq, payload) = (Partition::ZERO, Seq::new(seq), vec![seq as u8; 100].into());
        LedgerRecord { topic: TOPIC, partition, first_seq, count: 1, payload }
    }

    fn meta(log_index: u64) -> CheckpointMeta {
        CheckpointMeta { shard: ShardId::ZERO, log_index, ..CheckpointMeta::default() }
    }

    fn open(disk: &MemoryDisk) -> SegmentWriter {
        let options = SegmentOptions { segment_bytes: 1000, push_bytes: 700 };
        SegmentWriter::open(Arc::new(disk.clone()), Path::new(DATA_DIR), options).expect("opened")
    }

    /// 30 messages and their history in several files, covered by a checkpoint.
    fn filled() -> (MemoryDisk, SegmentWriter) {
        let disk = MemoryDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let journal = JournalOptions { file_bytes: 8 << 10, ..JournalOptions::new(ShardId::ZERO) };
        Journal::recover(shared, Path::new(DATA_DIR), journal, bytes::Bytes::new(), None, &mut |_| Ok(()))
            .expect("a journal");
        let mut writer = open(&disk);
        for seq in 1..=30 {
            writer.append(&[record(seq)]).expect("appended");
            writer.append_ledger(&[event(seq)]).expect("appended");
        }
        writer.checkpoint(&meta(10), b"").expect("a checkpoint");
        (disk, writer)
    }

    fn names(disk: &MemoryDisk) -> Vec<String> {
        disk.list(&PathBuf::from(DATA_DIR).join("topics").join(TOPIC.to_hex()).join("0")).expect("a folder")
    }

    fn first_seq(writer: &SegmentWriter) -> u64 {
        let records = writer.reader().read_records(TOPIC, Partition::ZERO, Seq::FIRST, Seq::MAX, 1).expect("read");
        records.first().map_or(0, |record| record.seq.get())
    }

    #[test]
    fn trimmed_files_go_with_the_next_checkpoint_and_not_before() {
        let (disk, mut writer) = filled();
        let before = names(&disk);
        writer.trim(TOPIC, Partition::ZERO, below(16));
        assert_eq!(names(&disk), before, "a replay may still need them");
        let first = first_seq(&writer);
        assert!((9..=16).contains(&first), "whole segments below 16 are gone for readers: {first} is the first");
        assert!(writer.reader().read_ledger(TOPIC, Partition::ZERO, Seq::new(1)).expect("read").is_empty());
        assert_eq!(writer.reader().read_ledger(TOPIC, Partition::ZERO, Seq::new(20)).expect("read").len(), 1);
        let written = writer.checkpoint(&meta(11), b"").expect("a checkpoint");
        let after = names(&disk);
        assert_eq!(before.len() - after.len(), written.removed as usize - 1, "all but the older checkpoint");
        assert!(written.removed > 4, "{written:?}");
        // The listed files exist, and the writer can continue from them.
        let loaded = load_checkpoint(&disk, Path::new(DATA_DIR)).expect("loaded").expect("a checkpoint");
        let mut writer = open(&disk);
        writer.restore(&loaded.files).expect("restored");
        assert_eq!((first_seq(&writer), names(&disk)), (first, after));
        writer.append(&[record(31)]).expect("the next");
        writer.trim(TOPIC, Partition::ZERO, below(u64::MAX));
        writer.flush().expect("flushed");
        let left = writer.reader().read_records(TOPIC, Partition::ZERO, Seq::FIRST, Seq::MAX, 9999).expect("read");
        assert_eq!(left.last().map(|record| record.seq), Some(Seq::new(31)), "the last segment stays");
    }

    #[test]
    fn a_crash_at_any_operation_behind_a_trim_loses_nothing_that_is_not_trimmed() {
        let (disk, _) = filled();
        let mut crashes = 0;
        for operation in 1.. {
            let disk = disk.after_process_kill();
            let mut writer = open(&disk);
            let loaded = load_checkpoint(&disk, Path::new(DATA_DIR)).expect("loaded").expect("a checkpoint");
            writer.restore(&loaded.files).expect("restored");
            disk.crash_at(disk.operations() + operation);
            writer.trim(TOPIC, Partition::ZERO, below(16));
            let is_done = writer.checkpoint(&meta(11), b"").is_ok();
            for seed in 0..4 {
                let found = disk.after_power_loss(seed);
                let loaded = load_checkpoint(&found, Path::new(DATA_DIR)).expect("loaded").expect("a checkpoint");
                let mut writer = open(&found);
                writer.restore(&loaded.files).expect("all that is listed is there");
                let left = writer.reader().read_records(TOPIC, Partition::ZERO, Seq::new(16), Seq::MAX, 99_999);
                assert_eq!(left.expect("read").len(), 15, "operation {operation}, seed {seed}");
            }
            if is_done {
                break;
            }
            crashes += 1;
        }
        assert!(crashes > 10, "{crashes} operations");
    }

    #[test]
    fn the_newest_files_are_freed_once_all_their_records_are_trimmed() {
        let (disk, mut writer) = filled();
        writer.append(&[record(31), record(32)]).expect("appended");
        writer.roll_below(TOPIC, Partition::ZERO, below(32));
        writer.trim(TOPIC, Partition::ZERO, below(32));
        writer.flush().expect("flushed");
        assert!((25..=31).contains(&first_seq(&writer)), "record 32 is still needed");
        writer.roll_below(TOPIC, Partition::ZERO, below(33));
        writer.trim(TOPIC, Partition::ZERO, below(33));
        writer.checkpoint(&meta(11), b"").expect("a checkpoint");
        assert_eq!(names(&disk), ["00000000000000000033.index", "00000000000000000033.segment", "0006.ledger"]);
        let file = disk.contents(Path::new("data/checkpoints/00000000000000000011.checkpoint")).expect("it exists");
        assert_eq!(file[4..6], [2, 0], "a build that reads only version 1 must not take the list for damage");

        let loaded = load_checkpoint(&disk, Path::new(DATA_DIR)).expect("loaded").expect("a checkpoint");
        let mut writer = open(&disk);
        writer.restore(&loaded.files).expect("restored");
        assert_eq!((first_seq(&writer), writer.reader().end_seq(TOPIC, Partition::ZERO)), (0, Seq::new(33)));
        assert!(writer.reader().read_index(TOPIC, Partition::ZERO, Seq::FIRST, 9).expect("read").is_empty());
        writer.append(&[record(1)]).expect_err("P10: the sequence continues");
        writer.set_file_bytes_max(10);
        writer.append(&[record(33), record(34)]).expect("appended");
        writer.flush().expect("a record larger than a file goes into the empty segment");
        assert_eq!((first_seq(&writer), names(&disk).len()), (33, 5));
    }

    #[test]
    fn a_ledger_is_cut_to_its_newest_files() {
        let (_, mut writer) = filled();
        writer.trim_ledger(TOPIC, Partition::ZERO, 1000);
        let has_history =
            |seq| !writer.reader().read_ledger(TOPIC, Partition::ZERO, Seq::new(seq)).expect("read").is_empty();
        assert_eq!((1..=30).filter(|seq| has_history(*seq)).collect::<Vec<_>>(), Vec::from_iter(22..=30));
        assert_eq!(first_seq(&writer), 1, "no record goes with it");
    }

    #[test]
    fn appends_and_trims_during_a_checkpoint_are_left_to_the_next_one() {
        let (disk, mut writer) = filled();
        writer.append(&[record(31)]).expect("appended");
        let syncs = disk.syncs();
        drop(writer.begin_checkpoint(&meta(11)).expect("begun, and abandoned"));
        let pending = writer.begin_checkpoint(&meta(12)).expect("begun");
        assert_eq!(disk.syncs(), syncs, "the writer syncs nothing");
        writer.append(&[record(32)]).expect("appended");
        writer.trim(TOPIC, Partition::ZERO, below(16));
        writer.flush().expect("flushed");
        pending.write(b"").expect("written");
        for seed in 0..8 {
            let found = disk.after_power_loss(seed);
            let loaded = load_checkpoint(&found, Path::new(DATA_DIR)).expect("loaded").expect("a checkpoint");
            let mut writer = open(&found);
            writer.restore(&loaded.files).expect("every listed file is whole");
            let read = writer.reader().read_records(TOPIC, Partition::ZERO, Seq::FIRST, Seq::MAX, 99_999);
            assert_eq!((loaded.meta.log_index, read.expect("read").len()), (12, 31));
        }
    }

    #[test]
    fn rule_2_a_checkpoint_fails_if_the_writer_consumed_the_error_of_a_sync() {
        let (disk, mut writer) = filled();
        writer.append(&[record(31)]).expect("appended");
        let pending = writer.begin_checkpoint(&meta(11)).expect("begun");
        writer.set_segment_bytes(1 << 20);
        writer.append(&Vec::from_iter((32..40).map(record))).expect("appended");
        disk.fail_at(disk.operations() + 2);
        assert!(writer.flush().expect_err("the sync fails").to_string().starts_with("cannot sync"));
        pending.write(b"").expect_err("record 31 may be lost");
    }

    #[test]
    fn a_trim_of_a_topic_that_is_dropped_in_the_same_checkpoint_is_no_error() {
        let (disk, mut writer) = filled();
        writer.trim(TOPIC, Partition::ZERO, below(16));
        writer.drop_topic(TOPIC);
        writer.trim(TOPIC, Partition::ZERO, below(20));
        writer.checkpoint(&meta(11), b"").expect("a checkpoint");
        assert!(disk.list(Path::new("data/topics")).expect("a folder").is_empty());
    }
}
