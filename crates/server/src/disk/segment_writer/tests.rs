//! Tests of the segment writer, mostly on a full disk (failure rule 8).

use super::{SegmentJob, SegmentSender, start};
use crate::disk::space_watch;
use crate::runtime::event::Event;
use crate::runtime::inbox::{Inbox, inbox};
use bytes::BytesMut;
use mortarmq_node::SegmentWork;
use mortarmq_node::drive::{DiskSpace, Segments};
use mortarmq_shard::Shard;
use mortarmq_shard::record::{NewRecord, write_record};
use mortarmq_storage::{
    CheckpointMeta, Disk, Journal, JournalOptions, MemoryDisk, SegmentOptions, SegmentReader, SegmentRecord,
    SegmentWriter, load_checkpoint,
};
use mortarmq_types::{
    CommitIndex, Epoch, KeyHash, Partition, ProducerId, ProducerSeq, Seq, ShardId, TopicIncarnation, WallTime,
};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const CAPACITY_BYTES: u64 = 64 * MIB;
const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(300);

fn data() -> &'static Path {
    Path::new("data")
}

/// A record for `topic` of roughly `bytes` bytes.
fn work(topic: u64, seq: u64, bytes: u64) -> Vec<SegmentWork> {
    let mut record = BytesMut::new();
    let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
    let body = vec![0; usize::try_from(bytes).expect("small")];
    write_record(&mut record, &NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: &body });
    vec![SegmentWork::Append(SegmentRecord {
        topic: TopicIncarnation::new(topic),
        partition: Partition::ZERO,
        seq: Seq::new(seq),
        commit_index: CommitIndex::new(1),
        epoch: Epoch::new(1),
        published_at: WallTime::ZERO,
        key_hash: KeyHash::default(),
        payload_bytes: 0,
        expires_at_ms: 0,
        record: record.freeze(),
    })]
}

struct Bench {
    disk: MemoryDisk,
    room: Arc<DiskSpace>,
    reader: SegmentReader,
    jobs: SegmentSender,
    thread: JoinHandle<()>,
    events: Inbox,
}

impl Bench {
    fn new(reserve_bytes: u64) -> Self {
        let disk = MemoryDisk::new();
        disk.create_dir_all(data()).expect("a folder");
        disk.set_capacity(Some(CAPACITY_BYTES));
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (sender, events) = inbox();
        let room = space_watch::open(Arc::clone(&shared), data(), reserve_bytes, 0, sender.clone()).expect("opened");
        let room = Arc::new(room);
        // Recovering from a checkpoint requires a journal.
        let options = JournalOptions::new(ShardId::ZERO);
        Journal::recover(Arc::clone(&shared), data(), options, bytes::Bytes::new(), None, &mut |_| Ok(()))
            .expect("a new journal");
        let writer = SegmentWriter::open(shared, data(), SegmentOptions::default()).expect("an empty folder");
        let reader = writer.reader();
        let (jobs, thread) = start(Segments::new(writer), None, sender, Arc::clone(&room)).expect("a thread");
        Self { disk, room, reader, jobs, thread, events }
    }

    /// Fills the disk, except for `bytes` and the reserve.
    fn leave(&self, bytes: u64) {
        self.disk.set_capacity(None);
        self.disk.set_capacity(Some(CAPACITY_BYTES));
        let held = CAPACITY_BYTES - self.disk.free_bytes(data()).expect("looked");
        self.disk.set_capacity(Some(held + bytes));
    }

    fn send(&self, ticket: u64, work: Vec<SegmentWork>) {
        self.jobs.send(SegmentJob::Work { ticket, work });
    }

    fn checkpoint(&self, log_index: u64) {
        let meta = CheckpointMeta { log_index, ..CheckpointMeta::default() };
        let snapshot = Box::new(Shard::default().snapshot());
        self.jobs.send(SegmentJob::Checkpoint { meta, snapshot, holds: Vec::new() });
    }

    /// The writer's next event, or `None` on timeout.
    fn next(&mut self, within: Duration) -> Option<Events> {
        loop {
            match self.events.next_within(within)? {
                Event::SegmentsWritten { ticket } => return Some(Events::Written(ticket)),
                Event::CheckpointWritten { log_index, .. } => return Some(Events::Checkpoint(log_index)),
                Event::CheckpointPutOff { log_index } => return Some(Events::PutOff(log_index)),
                Event::Disk { .. } => {}
                _ => panic!("no other word of the segment writer"),
            }
        }
    }

    fn is_readable(&self, topic: u64, seq: u64) -> bool {
        let (topic, seq) = (TopicIncarnation::new(topic), Seq::new(seq));
        let found = self.reader.read_records(topic, Partition::ZERO, seq, seq.next(), usize::MAX);
        found.is_ok_and(|records| records.len() == 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Events {
    Written(u64),
    Checkpoint(u64),
    PutOff(u64),
}

#[test]
fn rule_8_a_full_disk_pauses_the_writer_until_there_is_room() {
    let mut bench = Bench::new(0);
    bench.leave(0);
    bench.send(7, work(1, 1, 100));
    assert_eq!(bench.next(SHORT), None, "nothing is written");
    bench.send(8, work(1, 2, 100));
    assert_eq!(bench.next(SHORT), None);
    assert!(bench.room.is_full());
    bench.disk.set_capacity(None);
    assert_eq!(bench.next(LONG), Some(Events::Written(8)), "without another word from the loop");
    assert!(bench.is_readable(1, 1) && bench.is_readable(1, 2) && !bench.room.is_full());
}

#[test]
fn rule_8_segments_take_from_the_reserve_but_for_its_last_quarter() {
    let mut bench = Bench::new(16 * MIB);
    bench.leave(0);
    let mut written = 0;
    loop {
        bench.send(written + 1, work(1, written + 1, MIB));
        if bench.next(SHORT) != Some(Events::Written(written + 1)) {
            break;
        }
        written += 1;
    }
    assert!((10..=12).contains(&written), "{written} MiB written");
    assert_eq!((bench.room.reserve_bytes(), bench.room.is_low()), (4 * MIB, true));
    // The rest of the reserve is for the checkpoint, which first writes the pending records.
    bench.checkpoint(9);
    assert_eq!(bench.next(LONG), Some(Events::Written(written + 1)));
    assert_eq!(bench.next(LONG), Some(Events::Checkpoint(9)));
    assert!(bench.is_readable(1, written + 1));
}

#[test]
fn rule_8_a_checkpoint_without_room_is_put_off_and_the_one_before_stays_good() {
    let mut bench = Bench::new(0);
    bench.checkpoint(3);
    assert_eq!(bench.next(LONG), Some(Events::Checkpoint(3)));
    bench.leave(0);
    bench.checkpoint(5);
    assert_eq!(bench.next(LONG), Some(Events::PutOff(5)), "and not waited for");
    let loaded = load_checkpoint(&bench.disk.after_process_kill(), data()).expect("good").expect("there");
    assert_eq!(loaded.meta.log_index, 3);
    bench.disk.set_capacity(None);
    bench.checkpoint(6);
    assert_eq!(bench.next(LONG), Some(Events::Checkpoint(6)), "the writer goes on");
}

#[test]
fn rule_8_a_deleted_topic_makes_room_although_its_own_records_wait_for_some() {
    let mut bench = Bench::new(0);
    bench.send(1, work(1, 1, 8 * MIB));
    assert_eq!(bench.next(LONG), Some(Events::Written(1)));
    bench.leave(MIB);
    bench.send(2, work(1, 2, 8 * MIB));
    bench.send(3, work(2, 1, 2 * MIB));
    assert_eq!(bench.next(SHORT), None);
    bench.send(4, vec![SegmentWork::DropTopic(TopicIncarnation::new(1))]);
    bench.checkpoint(9);
    // The deleted topic's pending records are dropped. A checkpoint must first write the other topic's, so it is deferred until
    // there is enough space for them. The checkpoint then frees the deleted topic's disk space.
    let mut told = bench.next(LONG);
    while told == Some(Events::PutOff(9)) {
        bench.leave(3 * MIB);
        bench.checkpoint(9);
        told = bench.next(LONG);
    }
    assert_eq!(told, Some(Events::Written(4)));
    while told != Some(Events::Checkpoint(9)) {
        told = bench.next(LONG);
        if told == Some(Events::PutOff(9)) {
            bench.checkpoint(9);
        }
    }
    assert!(bench.is_readable(2, 1) && !bench.is_readable(1, 1));
    assert!(bench.disk.free_bytes(data()).expect("looked") > 8 * MIB, "the topic's files are gone");
}

#[test]
fn rule_8_a_full_disk_does_not_hold_up_a_stop() {
    let mut bench = Bench::new(0);
    bench.leave(0);
    bench.send(7, work(1, 1, 100));
    drop(bench.jobs);
    bench.thread.join().expect("it ends");
    assert!(
        std::iter::from_fn(|| bench.events.pop()).all(|event| matches!(event, Event::Disk { .. })),
        "and claims nothing"
    );
}

#[test]
fn appends_do_not_wait_for_the_syncs_of_a_checkpoint() {
    let mut bench = Bench::new(0);
    bench.send(1, (1..=200).flat_map(|topic| work(topic, 1, 10)).collect());
    assert_eq!(bench.next(LONG), Some(Events::Written(1)));
    // At this latency the checkpoint would take minutes.
    bench.disk.set_sync_latency(Duration::from_millis(300));
    bench.checkpoint(9);
    bench.send(2, work(1, 2, 10));
    assert_eq!(bench.next(LONG), Some(Events::Written(2)));
    bench.disk.set_sync_latency(Duration::ZERO);
    assert_eq!(bench.next(LONG), Some(Events::Checkpoint(9)));
}

#[test]
fn work_lets_the_writer_rest_and_a_checkpoint_does_not() {
    let (sender, _jobs, hurried) = super::channel();
    sender.send(SegmentJob::Work { ticket: 1, work: work(1, 1, 10) });
    assert!(hurried.try_recv().is_err());
    let snapshot = Box::new(Shard::default().snapshot());
    sender.send(SegmentJob::Checkpoint { meta: CheckpointMeta::default(), snapshot, holds: Vec::new() });
    sender.hurry();
    assert_eq!(hurried.try_iter().count(), 1, "it is told once, however many wait");
}
