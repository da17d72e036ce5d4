//! Tests of read errors and short writes: intact data is served, and damage is reported.

use mortarmq_types::Seq;
use std::assert_matches;

use super::{
    AppendError, CheckpointMeta, Disk, FlushError, LedgerRecord, MemoryDisk, PARTITION, Partition, Path, ReadError,
    TOPIC, forty, open, read, record, record_in, segment_path, seqs, stored,
};

#[test]
fn p11_a_record_that_cannot_be_read_is_named_and_holds_back_no_other() {
    let disk = MemoryDisk::new();
    let (writer, records) = forty(&disk);
    let reader = writer.reader();
    let path = segment_path(1, "segment");
    // Record 10 follows nine positions and their contents. Make one of its bytes unreadable.
    let begin: u64 = 32 + records[..9].iter().map(|record| 44 + record.record.len() as u64).sum::<u64>();
    disk.fail_reads(&path, begin + 50..begin + 51).expect("there");
    let all = |from, to| seqs(&read(&reader, from, to, usize::MAX).expect("read"));
    assert_eq!(all(1, 10), (1..10).collect::<Vec<_>>());
    assert_eq!(all(1, 41), (1..10).collect::<Vec<_>>(), "those before it come");
    assert_eq!(all(11, 41), (11..41).collect::<Vec<_>>());
    match read(&reader, 10, 41, usize::MAX).expect_err("unreadable") {
        ReadError::Io { path: found, offset, .. } => assert_eq!((found, offset), (path.clone(), begin)),
        other => panic!("not unreadable but: {other}"),
    }
    disk.fail_reads(&path, 0..0).expect("there");
    assert_eq!(all(1, 41).len(), 40);
}

#[test]
fn p11_an_index_line_that_cannot_be_read_is_named_and_holds_back_no_record() {
    let disk = MemoryDisk::new();
    let (writer, _) = forty(&disk);
    let reader = writer.reader();
    let path = segment_path(1, "index");
    let line = 32 + 4 * 24;
    disk.fail_reads(&path, line + 3..line + 4).expect("there");
    for seq in 1..=40 {
        // The preceding records determine where it starts.
        assert_eq!(read(&reader, seq, seq + 1, usize::MAX).expect("read"), [stored(&record(seq, seq as usize * 10))]);
    }
    for seq in (1..=40).filter(|seq| *seq != 5) {
        assert_eq!(reader.read_index(TOPIC, PARTITION, Seq::new(seq), 1).expect("read")[0].seq, Seq::new(seq));
    }
    match reader.read_index(TOPIC, PARTITION, Seq::new(5), 9).expect_err("unreadable") {
        ReadError::Io { path: found, offset, .. } => assert_eq!((found, offset), (path, line)),
        other => panic!("not unreadable but: {other}"),
    }
}

#[test]
fn p11_a_ledger_that_cannot_be_read_is_named_with_the_offset() {
    let disk = MemoryDisk::new();
    let mut writer = open(&disk);
    for seq in 1..=5 {
        let payload = vec![seq as u8; 100].into();
        let first_seq = Seq::new(seq);
        let event = LedgerRecord { topic: TOPIC, partition: PARTITION, first_seq, count: 1, payload };
        writer.append_ledger(&[event]).expect("appended");
    }
    writer.flush().expect("flushed");
    let path = segment_path(1, "x").with_file_name("0001.ledger");
    // The payload of the third entry.
    let payload = 32 + 2 * 124 + 24;
    disk.fail_reads(&path, payload + 9..payload + 10).expect("there");
    let life = |seq| writer.reader().read_ledger(TOPIC, PARTITION, Seq::new(seq));
    for seq in [1, 2, 4, 5] {
        assert_eq!(life(seq).expect("read"), [vec![seq as u8; 100]]);
    }
    match life(3).expect_err("unreadable") {
        ReadError::Io { path: found, offset, .. } => assert_eq!((found, offset), (path, payload)),
        other => panic!("not unreadable but: {other}"),
    }
}

#[test]
fn rule_2_a_write_that_ends_short_shows_no_record_and_the_writer_takes_nothing_more() {
    for bytes in [1, 32, 50, 200, 5000] {
        let disk = MemoryDisk::new();
        let mut writer = open(&disk);
        writer.append(&[record(1, 100)]).expect("appended");
        writer.flush().expect("flushed");
        writer.append(&[record(2, 100), record(3, 100)]).expect("appended");
        let begun = disk.operations();
        let (mut failed, mut operation) = (0, begun + 1);
        // The segment, then its index.
        while failed < 2 {
            let disk = MemoryDisk::new();
            let mut writer = open(&disk);
            writer.append(&[record(1, 100)]).expect("appended");
            writer.flush().expect("flushed");
            writer.append(&[record(2, 100), record(3, 100)]).expect("appended");
            disk.short_write_at(operation, bytes);
            assert_matches!(writer.flush(), Err(FlushError::Io { .. }), "{bytes} bytes at {operation}");
            assert_eq!(seqs(&read(&writer.reader(), 1, 9, usize::MAX).expect("read")), [1], "{bytes} at {operation}");
            assert_matches!(writer.append(&[record(4, 1)]), Err(AppendError::Poisoned));
            let left = disk.list(Path::new("data/topics/00000000000000a1/3")).expect("listed");
            assert_eq!(left.len(), 2);
            (failed, operation) = (failed + 1, operation + 1);
        }
    }
}

/// Appends to a segment, an index and a ledger. The writeback of the `lost`th of these writes fails.
fn lose_write(lost: u64) -> super::SegmentWriter {
    let disk = MemoryDisk::new();
    let mut writer = open(&disk);
    for seq in 1..=2 {
        if seq == 2 {
            writer.checkpoint(&CheckpointMeta::default(), b"").expect("written");
            disk.fail_writeback_at(disk.operations() + lost);
        }

        let event = LedgerRecord {
            topic: TOPIC,
            partition: PARTITION,
            first_seq: Seq::new(seq),
            count: 1,
            payload: "acked".into(),
        };
        writer.append(&[record(seq, 100)]).expect("appended");
        writer.append_ledger(&[event]).expect("appended");
        writer.flush().expect("flushed");
    }
    writer
}

/// Writes more files than the writer keeps open.
fn evict_files(writer: &mut super::SegmentWriter) {
    for partition in 100..300 {
        writer.append(&[record_in(TOPIC, Partition::new(partition), 1, 10)]).expect("appended");
    }
    writer.flush().expect("flushed");
}

#[test]
fn rule_2_forgotten_writeback_error_fails_checkpoint() {
    for (lost, kind) in [(1, ".segment"), (2, ".index"), (3, ".ledger")] {
        let mut writer = lose_write(lost);
        let pending = writer.begin_checkpoint(&CheckpointMeta::default()).expect("begun");
        evict_files(&mut writer);

        let error = pending.write(b"").expect_err("a write was lost").to_string();
        assert!(error.starts_with("cannot sync") && error.ends_with(kind), "{error}");
    }
}

#[test]
fn rule_2_forgotten_writeback_error_fails_flush() {
    let mut writer = lose_write(1);
    evict_files(&mut writer);

    writer.append(&[record(3, 2048)]).expect("appended");
    assert_matches!(writer.flush(), Err(FlushError::Io { doing: "sync", .. }));
}

#[test]
fn closing_files_costs_no_sync() {
    let disk = MemoryDisk::new();
    let mut writer = open(&disk);
    let syncs = disk.syncs();

    evict_files(&mut writer);
    assert_eq!(disk.syncs(), syncs);
    assert_eq!(writer.checkpoint(&CheckpointMeta::default(), b"").expect("written").synced, 400);
}
