//! Tests of the segment writer, mostly on a full disk (failure rule 8).

use super::{SegmentJob, SegmentSender, start};
use crate::disk::space_watch;
use crate::runtime::event::Event;
use crate::runtime::inbox::{Inbox, inbox};
use crate::runtime::inboxes::Inboxes;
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

struct Fixture {
    disk: MemoryDisk,
    disk_space: Arc<DiskSpace>,
    reader: SegmentReader,
    jobs: SegmentSender,
    thread: JoinHandle<()>,
    events: Inbox,
}

impl Fixture {
    fn new(reserve_bytes: u64) -> Self {
        let disk = MemoryDisk::new();
        disk.create_dir_all(data()).expect("a folder");
        disk.set_capacity(Some(CAPACITY_BYTES));
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (sender, events) = inbox();
        let disk_space = space_watch::open(Arc::clone(&shared), data(), reserve_bytes, 0, Inboxes::of(sender.clone()))
            .expect("opened");
        let disk_space = Arc::new(disk_space);
        // Recovering from a checkpoint requires a journal.
        let options = JournalOptions::new(ShardId::ZERO);
        Journal::recover(Arc::clone(&shared), data(), options, bytes::Bytes::new(), None, &mut |_| Ok(()))
            .expect("a new journal");
        let writer = SegmentWriter::open(shared, data(), SegmentOptions::default()).expect("an empty folder");
        let reader = writer.reader();
        let (jobs, thread) = start(Segments::new(writer), None, sender, Arc::clone(&disk_space)).expect("a thread");
        Self { disk, disk_space, reader, jobs, thread, events }
    }

    /// Fills the disk, except for `bytes` and the reserve.
    fn leave_free(&self, bytes: u64) {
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
                Event::CheckpointDeferred { log_index } => return Some(Events::Deferred(log_index)),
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
    Deferred(u64),
}

#[test]
fn rule_8_full_disk_pauses_writer() {
    let mut fixture = Fixture::new(0);
    fixture.leave_free(0);
    fixture.send(7, work(1, 1, 100));
    assert_eq!(fixture.next(SHORT), None, "nothing is written");
    fixture.send(8, work(1, 2, 100));
    assert_eq!(fixture.next(SHORT), None);
    assert!(fixture.disk_space.is_full());
    fixture.disk.set_capacity(None);
    assert_eq!(fixture.next(LONG), Some(Events::Written(8)), "without another word from the loop");
    assert!(fixture.is_readable(1, 1) && fixture.is_readable(1, 2) && !fixture.disk_space.is_full());
}

#[test]
fn rule_8_segments_leave_last_quarter_of_reserve() {
    let mut fixture = Fixture::new(16 * MIB);
    fixture.leave_free(0);
    let mut written = 0;
    loop {
        fixture.send(written + 1, work(1, written + 1, MIB));
        if fixture.next(SHORT) != Some(Events::Written(written + 1)) {
            break;
        }
        written += 1;
    }
    assert!((10..=12).contains(&written), "{written} MiB written");
    assert_eq!((fixture.disk_space.reserve_bytes(), fixture.disk_space.is_low()), (4 * MIB, true));
    // The rest of the reserve is for the checkpoint, which first writes the pending records.
    fixture.checkpoint(9);
    assert_eq!(fixture.next(LONG), Some(Events::Written(written + 1)));
    assert_eq!(fixture.next(LONG), Some(Events::Checkpoint(9)));
    assert!(fixture.is_readable(1, written + 1));
}

#[test]
fn rule_8_full_disk_defers_checkpoint() {
    let mut fixture = Fixture::new(0);
    fixture.checkpoint(3);
    assert_eq!(fixture.next(LONG), Some(Events::Checkpoint(3)));
    fixture.leave_free(0);
    fixture.checkpoint(5);
    assert_eq!(fixture.next(LONG), Some(Events::Deferred(5)), "and not waited for");
    let loaded = load_checkpoint(&fixture.disk.after_process_kill(), data()).expect("good").expect("there");
    assert_eq!(loaded.meta.log_index, 3);
    fixture.disk.set_capacity(None);
    fixture.checkpoint(6);
    assert_eq!(fixture.next(LONG), Some(Events::Checkpoint(6)), "the writer goes on");
}

#[test]
fn rule_8_topic_deletion_frees_space_while_blocked() {
    let mut fixture = Fixture::new(0);
    fixture.send(1, work(1, 1, 8 * MIB));
    assert_eq!(fixture.next(LONG), Some(Events::Written(1)));
    fixture.leave_free(MIB);
    fixture.send(2, work(1, 2, 8 * MIB));
    fixture.send(3, work(2, 1, 2 * MIB));
    assert_eq!(fixture.next(SHORT), None);
    fixture.send(4, vec![SegmentWork::DropTopic(TopicIncarnation::new(1))]);
    fixture.checkpoint(9);
    // The deleted topic's pending records are dropped. A checkpoint must first write the other topic's, so it is deferred until
    // there is enough space for them. The checkpoint then frees the deleted topic's disk space.
    let mut reported = fixture.next(LONG);
    while reported == Some(Events::Deferred(9)) {
        fixture.leave_free(3 * MIB);
        fixture.checkpoint(9);
        reported = fixture.next(LONG);
    }
    assert_eq!(reported, Some(Events::Written(4)));
    while reported != Some(Events::Checkpoint(9)) {
        reported = fixture.next(LONG);
        if reported == Some(Events::Deferred(9)) {
            fixture.checkpoint(9);
        }
    }
    assert!(fixture.is_readable(2, 1) && !fixture.is_readable(1, 1));
    assert!(fixture.disk.free_bytes(data()).expect("looked") > 8 * MIB, "the topic's files are gone");
}

#[test]
fn rule_8_a_full_disk_does_not_hold_up_a_stop() {
    let mut fixture = Fixture::new(0);
    fixture.leave_free(0);
    fixture.send(7, work(1, 1, 100));
    drop(fixture.jobs);
    fixture.thread.join().expect("it ends");
    assert!(
        std::iter::from_fn(|| fixture.events.pop()).all(|event| matches!(event, Event::Disk { .. })),
        "and claims nothing"
    );
}

#[test]
fn appends_do_not_wait_for_the_syncs_of_a_checkpoint() {
    let mut fixture = Fixture::new(0);
    fixture.send(1, (1..=200).flat_map(|topic| work(topic, 1, 10)).collect());
    assert_eq!(fixture.next(LONG), Some(Events::Written(1)));
    // At this latency the checkpoint would take minutes.
    fixture.disk.set_sync_latency(Duration::from_millis(300));
    fixture.checkpoint(9);
    fixture.send(2, work(1, 2, 10));
    assert_eq!(fixture.next(LONG), Some(Events::Written(2)));
    fixture.disk.set_sync_latency(Duration::ZERO);
    assert_eq!(fixture.next(LONG), Some(Events::Checkpoint(9)));
}

#[test]
fn only_checkpoint_interrupts_pause() {
    let (sender, _jobs, hurried) = super::channel();
    sender.send(SegmentJob::Work { ticket: 1, work: work(1, 1, 10) });
    assert!(hurried.try_recv().is_err());
    let snapshot = Box::new(Shard::default().snapshot());
    sender.send(SegmentJob::Checkpoint { meta: CheckpointMeta::default(), snapshot, holds: Vec::new() });
    sender.wake();
    assert_eq!(hurried.try_iter().count(), 1, "it is told once, however many wait");
}
