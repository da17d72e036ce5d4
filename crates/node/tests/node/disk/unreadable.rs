//! Goal: a corrupt record is never served and blocks only its own key; a corrupt index blocks nothing (failure rule 3, P8, P11).
//! Method: corrupt and later restore bytes of a segment or an index while the node serves every read from disk.

use std::path::{Path, PathBuf};

use mortarmq_node::{AdminOperation, Call, CallResponse, Delivery, ErrorCode, GroupName, Receive, Request, SeekTarget};
use mortarmq_shard::{LeaseStyle, SettleKind};
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Cause, MemberId, Partition, Seq, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe, trace_of, waits_of};

const NO_MEMORY: RigOptions = RigOptions { recent_bytes: 0, ..DEFAULT };
const DEFAULT: RigOptions = RigOptions::DEFAULT;

fn start(disk: &MemoryDisk) -> Rig {
    let mut rig = Rig::start(disk, NO_MEMORY).expect("the journal is sound");
    rig.connect(CONNECTION);
    rig
}

/// The partition's only file with this suffix.
fn file(disk: &MemoryDisk, ending: &str) -> PathBuf {
    let mut path = PathBuf::from("data/topics");
    for _ in 0..2 {
        let names = disk.list(&path).expect("a folder");
        path.push(&names[0]);
    }
    let name = disk.list(&path).expect("a folder").into_iter().find(|name| name.ends_with(ending));
    path.join(name.expect("a file of this kind"))
}

/// Flips a bit. A second call restores it.
fn flip(disk: &MemoryDisk, path: &Path, offset: u64) {
    disk.flip_bit(path, offset, 4).expect("inside the file");
}

/// The end of a record in its segment, according to the index. The last byte is part of the checksum.
fn end_of_record(disk: &MemoryDisk, seq: u64) -> u64 {
    let (index, line) = (disk.open(&file(disk, ".index")).expect("an index"), 32 + seq * 24);
    let mut offset = [0; 4];
    index.read_exact_at(&mut offset, line + 12).expect("the next record has a line");
    u64::from(u32::from_le_bytes(offset))
}

fn numbers(rig: &mut Rig) -> Vec<u64> {
    rig.take_deliveries().iter().map(number_of).collect()
}

/// Acks deliveries until none are left, and returns their numbers.
fn drain(rig: &mut Rig) -> Vec<u64> {
    let mut seen = Vec::new();
    loop {
        let delivered = rig.take_deliveries();
        if delivered.is_empty() {
            return seen;
        }
        seen.extend(delivered.iter().map(number_of));
        let acks = delivered.iter().map(|delivery| settle(1, delivery, SettleKind::Ack)).collect();
        rig.request(CONNECTION, acks).expect("no crash");
    }
}

fn status(rig: &mut Rig, seq: u64) -> &'static str {
    trace_of(rig, "orders", seq).standing[0].standing.as_ref()
}

#[test]
fn rule_3_corrupt_record_blocks_only_its_key() {
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    // 1 a, 2 b, 3 a, 4 b, 5 a, 6 without a key.
    for (number, key) in [(1, "a"), (2, "b"), (3, "a"), (4, "b"), (5, "a"), (6, "")] {
        rig.request(CONNECTION, vec![publish(topic, 9, number..number + 1, key.as_bytes())]).expect("no crash");
    }
    // Without a checkpoint, startup would rebuild the segment from the journal.
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
    let (segment, corrupt) = (file(&disk, ".segment"), end_of_record(&disk, 3) - 1);
    flip(&disk, &segment, corrupt);
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    let delivered = rig.take_deliveries();
    assert_eq!(delivered.iter().map(number_of).collect::<Vec<_>>(), [1, 2, 4, 6], "P8: nothing passes 3 in its key");
    let acks = delivered.iter().map(|delivery| settle(1, delivery, SettleKind::Ack)).collect();
    rig.request(CONNECTION, acks).expect("no crash");
    // However long it waits, the message is neither delivered nor dropped, and uses no attempt.
    rig.advance(120_000).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 2, 71, 100)]).expect("no crash");
    assert_eq!(numbers(&mut rig), [0_u64; 0]);
    assert_eq!((status(&mut rig, 3), status(&mut rig, 5), rig.node.gauges().unreadable), ("unreadable", "pending", 1));
    rig.node.check();

    // A restart retries the read, holds the message back again and reports the cause.
    drop(rig);
    let mut rig = start(&disk);
    assert_eq!(status(&mut rig, 3), "pending", "tried again");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 72, 100)]).expect("no crash");
    assert_eq!((numbers(&mut rig), status(&mut rig, 3)), (Vec::new(), "unreadable"));

    // After the repair, every message is delivered in order on its first attempt.
    drop(rig);
    flip(&disk, &segment, corrupt);
    let mut rig = start(&disk);
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 73, 100)]).expect("no crash");
    for (number, cause) in [(3, Cause::Released), (5, Cause::Released)] {
        let delivered = rig.take_deliveries();
        let reported: Vec<_> = delivered.iter().map(|one| (number_of(one), one.attempt.get(), one.cause)).collect();
        assert_eq!(reported, [(number, 1, cause)]);
        rig.request(CONNECTION, vec![settle(1, &delivered[0], SettleKind::Ack)]).expect("no crash");
    }
    rig.node.check();
}

#[test]
fn rule_3_many_corrupt_records_block_no_others() {
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..61, b"")]).expect("no crash");
    let (segment, corrupt) = (file(&disk, ".segment"), 10_u64..50);
    for seq in corrupt.clone().step_by(3) {
        flip(&disk, &segment, end_of_record(&disk, seq) - 1);
    }
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 7)]).expect("no crash");
    let mut seen = drain(&mut rig);
    seen.sort_unstable();
    let intact = (1..61).filter(|seq| !corrupt.clone().step_by(3).any(|corrupt| corrupt == *seq));
    assert_eq!(seen, intact.collect::<Vec<u64>>(), "credit of what never left is free again");
    rig.node.check();
}

/// A topic with three messages, one of which is corrupt, and a member without credit.
fn one_corrupt_of_three(corrupt: u64) -> (Rig, TopicIncarnation) {
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    flip(&disk, &file(&disk, ".segment"), end_of_record(&disk, corrupt) - 1);
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0)]).expect("no crash");
    (rig, topic)
}

#[test]
fn rule_3_pull_skips_corrupt_record() {
    for (corrupt, max_messages, arrive) in [(2, 10, &[1, 3][..]), (1, 1, &[2])] {
        let (mut rig, _) = one_corrupt_of_three(corrupt);
        let pull = Request::Pull { subscription: 1, max_messages, max_bytes: 0, min_bytes: 0, wait_ms: 1000 };
        rig.request(CONNECTION, vec![pull]).expect("no crash");
        assert_eq!(numbers(&mut rig), arrive);
        assert_eq!(rig.pulls, [(CONNECTION, 1, Ok(arrive.len() as u16))]);
    }
}

fn receive(rig: &mut Rig, topic: TopicIncarnation, style: LeaseStyle) -> Result<Vec<Delivery>, ErrorCode> {
    begin_receive(rig, topic, style);
    end_receive(rig)
}

/// Asks for one message, always for the same holder.
fn begin_receive(rig: &mut Rig, topic: TopicIncarnation, style: LeaseStyle) {
    let (group, holder) = (GroupName { topic, name: "billing".to_owned() }, MemberId::new(5));
    let receive = Receive {
        group,
        holder,
        max_messages: 1,
        max_bytes: 0,
        wait_ms: 0,
        lease_ms: None,
        partition: None,
        keeps_order: false,
        style,
        worker: None,
        among: Vec::new(),
        is_one_group: false,
    };
    rig.node.handle_call(rig.now, 1, Call::Receive(receive));
    rig.pump().expect("no crash");
}

fn end_receive(rig: &mut Rig) -> Result<Vec<Delivery>, ErrorCode> {
    match rig.calls.remove(&1).expect("the receive is answered").result.map_err(|failure| failure.code)? {
        CallResponse::Received(received) => Ok(received.messages),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rule_3_receive_skips_corrupt_record() {
    let (mut rig, topic) = one_corrupt_of_three(1);
    let received = receive(&mut rig, topic, LeaseStyle::Plain).unwrap();
    assert_eq!(received.iter().map(number_of).collect::<Vec<_>>(), [2]);
}

#[test]
fn p5_repeated_receive_keeps_the_lease_of_a_corrupt_record() {
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    let first = receive(&mut rig, topic, LeaseStyle::Repeatable).unwrap();

    let (segment, offset) = (file(&disk, ".segment"), end_of_record(&disk, 1) - 1);
    flip(&disk, &segment, offset);
    assert_eq!(receive(&mut rig, topic, LeaseStyle::Repeatable).err(), Some(ErrorCode::Backpressure));
    assert_eq!(status(&mut rig, 1), "running");

    flip(&disk, &segment, offset);
    let again = receive(&mut rig, topic, LeaseStyle::Repeatable).unwrap();
    assert_eq!(again[0].delivery_id, first[0].delivery_id);
}

#[test]
fn repeated_receive_learns_that_its_topic_was_deleted() {
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    receive(&mut rig, topic, LeaseStyle::Repeatable).unwrap();
    flip(&disk, &file(&disk, ".segment"), end_of_record(&disk, 1) - 1);

    // The deletion is applied while the read is in flight.
    rig.slow = true;
    begin_receive(&mut rig, topic, LeaseStyle::Repeatable);
    while rig.finish_journal().expect("no crash") {
        rig.pump().expect("no crash");
    }
    rig.request(CONNECTION, vec![Request::Delete { name: "orders".to_owned() }]).expect("no crash");
    rig.catch_up().expect("no crash");
    assert_eq!(end_receive(&mut rig).err(), Some(ErrorCode::UnknownTopic));
}

#[test]
#[cfg(feature = "mutants")]
#[should_panic = "Backpressure"]
fn repeat_that_ends_its_lease_is_noticed() {
    mortarmq_types::mutants::choose(Some(mortarmq_types::Mutant::RepeatEndsLease));
    p5_repeated_receive_keeps_the_lease_of_a_corrupt_record();
}

#[test]
fn rule_3_corrupt_index_does_not_block_delivery() {
    // Index entries can be rebuilt: a record's offset from the preceding records, and its key from the record itself.
    for damaged in [&[1_u64][..], &[2, 3, 4], &[6], &[1, 2, 3, 4, 5, 6]] {
        let disk = MemoryDisk::new();
        let mut rig = start(&disk);
        let topic = rig.declare("orders", 1).expect("no crash");
        for (number, key) in [(1, "a"), (2, "b"), (3, "a"), (4, "b"), (5, "a"), (6, "")] {
            rig.request(CONNECTION, vec![publish(topic, 9, number..number + 1, key.as_bytes())]).expect("no crash");
        }
        let index = file(&disk, ".index");
        for seq in damaged {
            flip(&disk, &index, 32 + (seq - 1) * 24 + seq % 24);
        }
        rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
        let seen = drain(&mut rig);
        let mut all = seen.clone();
        all.sort_unstable();
        assert_eq!(all, [1, 2, 3, 4, 5, 6], "damaged: {damaged:?}");
        let position = |number| seen.iter().position(|seen| *seen == number).expect("it came");
        assert!(position(1) < position(3) && position(3) < position(5) && position(2) < position(4), "P8: {seen:?}");
        assert_eq!(rig.node.gauges().unreadable, 0);
    }
}

#[test]
fn rule_3_group_names_corrupt_message() {
    for (reason, delivered) in [("unreadable", &[1, 3][..]), ("unreadable_index", &[1])] {
        let disk = MemoryDisk::new();
        let mut rig = start(&disk);
        let topic = rig.declare("orders", 1).expect("no crash");
        for number in 1..4 {
            rig.request(CONNECTION, vec![publish(topic, 9, number..number + 1, b"")]).expect("no crash");
        }

        flip(&disk, &file(&disk, ".segment"), end_of_record(&disk, 2) - 1);
        if reason == "unreadable_index" {
            flip(&disk, &file(&disk, ".index"), 33 + 24);
        }
        rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
        assert_eq!(drain(&mut rig), delivered);

        let wait = waits_of(&mut rig).remove(0);
        assert_eq!((&*wait.reason, wait.sequence), (reason, Some(2)));
    }
}

#[test]
fn p4_seek_past_corruption_resumes_delivery() {
    // Goal: later messages are delivered without another publish or settle. Method: make message 1's index entry and record
    // unreadable, and seek the group past it during the read.
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    for number in 1..7 {
        rig.request(CONNECTION, vec![publish(topic, 9, number..number + 1, b"")]).expect("no crash");
    }
    let (record, index) = (end_of_record(&disk, 1) - 1, file(&disk, ".index"));
    flip(&disk, &file(&disk, ".segment"), record);
    flip(&disk, &index, 33);
    rig.slow = true;
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    while rig.record_reads == 0 {
        assert!(rig.finish_one(0).expect("no crash"), "the records are read in place of the index");
    }
    let to = SeekTarget::At(vec![(Partition::ZERO, Seq::new(4))]);
    let operation = AdminOperation::Seek { topic: "orders".to_owned(), group: "billing".to_owned(), to };
    rig.begin_admin(operation).expect("no crash");
    while rig.finish_journal().expect("no crash") {
        rig.pump().expect("no crash");
    }
    let position =
        |rig: &Rig| rig.node.shard().state().groups.values().next().expect("a group").partitions[0].position();
    assert_eq!((position(&rig), rig.record_reads), (Seq::new(4), 1), "it moved while the read is under way");
    assert_eq!(numbers(&mut rig), [0_u64; 0]);
    rig.slow = false;
    rig.catch_up().expect("no crash");
    assert_eq!(numbers(&mut rig), [4, 5, 6]);
    assert_eq!(rig.node.gauges().unreadable, 0, "nobody waits for 1");
    rig.node.check();
}

#[test]
fn p7_lease_that_expires_during_read_is_not_sent() {
    let disk = MemoryDisk::new();
    let mut rig = start(&disk);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    rig.slow = true;
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    while rig.record_reads == 0 {
        assert!(rig.finish_one(0).expect("no crash"), "leased, and being read");
    }
    // The session stays alive while the read outlasts the lease.
    for _ in 0..9 {
        rig.advance(4_000).expect("no crash");
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
        while rig.finish_journal().expect("no crash") {
            rig.pump().expect("no crash");
        }
    }
    assert_eq!(numbers(&mut rig), [0_u64; 0]);
    rig.slow = false;
    rig.catch_up().expect("no crash");
    let reported: Vec<_> =
        rig.take_deliveries().iter().map(|one| (number_of(one), one.attempt.get(), one.cause)).collect();
    assert_eq!(reported, [1, 2, 3].map(|number| (number, 2, Cause::LeaseExpired)));
    rig.node.check();
}
