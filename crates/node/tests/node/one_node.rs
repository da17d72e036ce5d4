//! A single node as seen by its driver: fsyncs, credit, response order and restarts.

use mortarmq_node::{Outcome, Query, QueryResponse, Request, Response};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Cause, ConnectionId, Partition, Seq};
use mortarmq_wire::ErrorCode;
use std::assert_matches;

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, settle_named, subscribe};

fn rig() -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

#[test]
fn one_publish_that_finds_a_waiting_consumer_costs_one_fsync() {
    // Goal: from producer to consumer there is one fsync. Method: count the disk's syncs.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    let before = rig.disk.syncs();
    let replies = rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    assert_matches!(replies[0].result, Ok(Response::Published(_)), "{replies:?}");
    let delivered = rig.take_deliveries();
    assert_eq!((delivered.len(), number_of(&delivered[0])), (1, 1));
    assert_eq!(rig.disk.syncs() - before, 1, "publish and deliver share one fsync");
    let before = rig.disk.syncs();
    rig.request(CONNECTION, vec![publish(topic, 9, 2..102, b"")]).expect("no crash");
    assert_eq!(rig.disk.syncs() - before, 1, "a hundred publishes share one fsync with their first deliveries");
}

#[test]
fn settle_and_next_delivery_share_fsync() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..3, b"")]).expect("no crash");
    let first = rig.take_deliveries();
    assert_eq!(first.len(), 1, "the window is one message");
    let before = rig.disk.syncs();
    rig.request(CONNECTION, vec![settle(1, &first[0], SettleKind::Ack)]).expect("no crash");
    assert_eq!(number_of(&rig.take_deliveries()[0]), 2);
    assert_eq!(rig.disk.syncs() - before, 1);
}

#[test]
fn responses_keep_request_order() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    let requests = vec![
        publish(topic, 9, 1..3, b""),
        Request::Metadata { names: vec![] },
        Request::Ping,
        Request::Heartbeat { subscription: 5, leave: false },
        publish(topic, 9, 4..5, b""),
    ];
    let replies = rig.request(CONNECTION, requests).expect("no crash");
    let codes: Vec<_> = replies.iter().map(|reply| reply.result.as_ref().err().map(|failure| failure.code)).collect();
    assert_eq!(codes, [None, None, None, None, Some(ErrorCode::UnknownMember), Some(ErrorCode::SeqGap)]);
    assert_matches!(replies[2].result, Ok(Response::Metadata(_)));
    assert_matches!(replies[3].result, Ok(Response::Pong));
    let indexes: Vec<u64> = replies[..2].iter().map(|reply| reply.position.commit_index.get()).collect();
    assert_eq!(indexes[1], indexes[0] + 1, "each publish has a commit index of its own");
}

#[test]
fn p7_a_silent_member_is_lost_and_another_gets_its_messages_with_the_cause() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    let first = rig.take_deliveries();
    rig.node.handle_disconnected(rig.now, CONNECTION);
    let other = ConnectionId::new(2);
    rig.connect(other);
    rig.request(other, vec![subscribe(topic, "billing", 1, 71, 10)]).expect("no crash");
    rig.advance(9000).expect("no crash");
    rig.request(other, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
    assert!(rig.take_deliveries().is_empty(), "a broken connection is not the end of a session");
    rig.advance(4000).expect("no crash");
    let again = rig.take_deliveries();
    assert_eq!((again.len(), again[0].cause, again[0].attempt.get()), (1, Cause::ConsumerLost, 2));
    assert_eq!(again[0].previous, first[0].delivery_id);
}

#[test]
fn leave_releases_leases() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    rig.take_deliveries();
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 2, 71, 10)]).expect("no crash");
    let again = rig.take_deliveries();
    assert_eq!((again[0].cause, again[0].attempt.get()), (Cause::Released, 1));
}

#[test]
fn pull_returns_messages_or_times_out() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0)]).expect("no crash");
    let pull =
        |max_messages, wait_ms| Request::Pull { subscription: 1, max_messages, max_bytes: 0, min_bytes: 0, wait_ms };
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    assert!(rig.take_deliveries().is_empty(), "a window of 0 is pushed nothing");
    rig.request(CONNECTION, vec![pull(2, 0)]).expect("no crash");
    assert_eq!(rig.take_deliveries().len(), 2);
    assert_matches!(rig.pulls.pop(), Some((_, 1, Ok(2))));
    rig.request(CONNECTION, vec![pull(9, 1000)]).expect("no crash");
    assert_matches!(rig.pulls.pop(), Some((_, 1, Ok(1))), "what is there ends the wait");
    rig.request(CONNECTION, vec![pull(9, 1000), pull(9, 1000)]).expect("no crash");
    let Some((_, 1, Err(refused))) = rig.pulls.pop() else { panic!("a second pull is refused") };
    assert_eq!(refused.code, ErrorCode::MaxWaitingPulls);
    rig.advance(1500).expect("no crash");
    assert_matches!(rig.pulls.pop(), Some((_, 1, Ok(0))), "nothing came in time");
    rig.take_deliveries();
    rig.request(CONNECTION, vec![pull(9, 60_000)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 4..5, b"")]).expect("no crash");
    assert_eq!(rig.take_deliveries().len(), 1, "a parked pull is fed by the publish");
}

#[test]
fn p5_each_command_that_serves_a_pull_has_a_number_of_its_own() {
    // Goal: a waiting pull accumulates messages, although the state returns the same leases for a repeated request number.
    // Method: pull at least 3 bytes and publish three one-byte messages, each of which is delivered at once.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0)]).expect("no crash");
    let pull = Request::Pull { subscription: 1, max_messages: 9, max_bytes: 0, min_bytes: 3, wait_ms: 60_000 };
    rig.request(CONNECTION, vec![pull]).expect("no crash");
    let mut pulls = Vec::new();
    let mut got = Vec::new();
    for seq in 1..4 {
        assert!(rig.pulls.is_empty(), "it waits for 3 bytes");
        rig.request(CONNECTION, vec![publish(topic, 9, seq..seq + 1, b"")]).expect("no crash");
        got.extend(rig.take_deliveries().iter().map(|delivery| delivery.seq.get()));
        let state = rig.node.shard().state();
        let group = state.groups.values().next().expect("billing");
        let pulled = group.members.values().next().and_then(|member| member.pulled).expect("it leased something");
        pulls.push(pulled.pull_id);
    }
    assert_eq!(got, [1, 2, 3]);
    assert_matches!(rig.pulls.pop(), Some((_, 1, Ok(3))));
    assert!(pulls.is_sorted_by(|earlier, later| earlier < later), "{pulls:?}");
}

/// A member with a window of 100 that joined with a backlog of 3,000 messages, few of them in memory.
fn behind_a_backlog() -> Rig {
    let options = RigOptions { recent_bytes: 1000, journal_file_bytes: 8 << 20, ..RigOptions::default() };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    for first in (1..3001).step_by(500) {
        rig.request(CONNECTION, vec![publish(topic, 9, first..first + 500, b"")]).expect("no crash");
    }
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    rig
}

#[test]
fn a_backlog_beyond_memory_is_delivered_in_order_from_the_disk() {
    // Goal: index entries and records that are no longer in memory are read from the index and segment.
    let mut rig = behind_a_backlog();
    let mut numbers = Vec::new();
    while numbers.len() < 3000 {
        let delivered = rig.take_deliveries();
        assert!(!delivered.is_empty(), "after {} messages none came", numbers.len());
        numbers.extend(delivered.iter().map(number_of));
        let acks = delivered.iter().map(|delivery| settle(1, delivery, SettleKind::Ack)).collect();
        rig.request(CONNECTION, acks).expect("no crash");
    }
    assert!(numbers.iter().copied().eq(1..3001), "each once, in order");
    let Ok(QueryResponse::Balance(balance)) = rig.query(Query::Balance { topic: None }).expect("no crash").result
    else {
        panic!("the books are told")
    };
    let counters = &balance.paths[0];
    assert_eq!((counters.produced, counters.delivered, counters.depth), (3000, 3000, 0));
}

#[test]
fn no_delivery_of_a_long_backlog_waits_for_its_records() {
    // Method: after the first window, reads complete only once a batch's deliveries have been taken.
    let mut rig = behind_a_backlog();
    let mut delivered = rig.take_deliveries();
    rig.slow = true;
    for first in (101..2901).step_by(100) {
        let acks = delivered.iter().map(|delivery| settle(1, delivery, SettleKind::Ack)).collect();
        rig.request(CONNECTION, acks).expect("no crash");
        rig.finish_journal().and_then(|_| rig.pump()).expect("no crash");
        delivered = rig.take_deliveries();
        assert!(delivered.iter().map(number_of).eq(first..first + 100), "{} from {first} on", delivered.len());
        while rig.finish_one(0).expect("no crash") {}
    }
}

#[test]
fn read_or_large_backlog_wakes_segment_writer() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.slow = true;
    let commit = |rig: &mut Rig, request| {
        rig.request(CONNECTION, vec![request])
            .and_then(|_| rig.finish_journal())
            .and_then(|_| rig.pump())
            .expect("no crash");
    };
    commit(&mut rig, publish(topic, 9, 1..2, b""));
    assert!(!rig.node.waits_for_segments(1 << 20));
    let trace = Query::Trace { topic: "orders".to_owned(), partition: Partition::ZERO, seq: Seq::FIRST };
    rig.node.handle_query(rig.now, 1, trace);
    rig.pump().expect("no crash");
    assert!(rig.node.waits_for_segments(1 << 20));
    while rig.finish_one(0).expect("no crash") {}
    assert!(!rig.node.waits_for_segments(1 << 20));
    commit(&mut rig, publish(topic, 9, 2..302, &[7; 4096]));
    assert!(rig.node.waits_for_segments(1 << 20));
}

#[test]
fn a_backlog_in_many_partitions_costs_few_reads_and_few_bytes_of_the_journal() {
    // Goal: one read serves several deliveries, and a delivery command carries little more than it leases.
    const PARTITIONS: u16 = 4;
    const MESSAGES: u64 = 4000;
    let options = RigOptions { recent_bytes: 1000, journal_file_bytes: 8 << 20, ..RigOptions::default() };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", PARTITIONS).expect("no crash");
    for first in (1..=MESSAGES).step_by(500) {
        rig.request(CONNECTION, vec![publish(topic, 9, first..first + 500, b"")]).expect("no crash");
    }
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    let (mut numbers, mut deliveries) = (Vec::new(), 0);
    let mut last = [Seq::ZERO; PARTITIONS as usize];
    let before_bytes = rig.journal_bytes;
    while (numbers.len() as u64) < MESSAGES {
        let delivered = rig.take_deliveries();
        assert!(!delivered.is_empty(), "after {} messages none came", numbers.len());
        deliveries += 1;
        for delivery in &delivered {
            let last = &mut last[delivery.partition.index()];
            assert!(*last < delivery.seq, "in the order of its partition");
            *last = delivery.seq;
        }
        numbers.extend(delivered.iter().map(number_of));
        let acks = delivered.iter().map(|delivery| settle(1, delivery, SettleKind::Ack)).collect();
        rig.request(CONNECTION, acks).expect("no crash");
    }
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..=MESSAGES), "each once");
    assert!(rig.record_reads * 4 <= deliveries, "{} reads for {deliveries} deliveries", rig.record_reads);
    // A single ack and an index entry take about 80 bytes.
    let bytes = (rig.journal_bytes - before_bytes) / MESSAGES;
    assert!(bytes < 160, "{bytes} bytes for each message");
}

#[test]
fn p6_restart_keeps_acks_leases_and_balance() {
    let mut rig = rig();
    let topic = rig.declare_with("orders", 1, r#"{"retry_backoff_base_ms": 0}"#).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 4)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..7, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    rig.request(CONNECTION, vec![settle(1, &held[0], SettleKind::Ack)]).expect("no crash");
    let last_delivery = rig.take_deliveries()[0].delivery_id;
    let options = RigOptions { now: rig.now, ..RigOptions::default() };
    let mut rig = Rig::start(&rig.disk.after_process_kill(), options).expect("a clean journal");
    rig.connect(CONNECTION);
    // A retried publish is deduplicated, even after the restart.
    let replies = rig.request(CONNECTION, vec![publish(topic, 9, 6..7, b"")]).expect("no crash");
    let Ok(Response::Published(published)) = &replies[0].result else { panic!("{replies:?}") };
    assert_eq!((published.seq, published.deduplicated), (Seq::new(6), true));
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 71, 100)]).expect("no crash");
    let fresh = rig.take_deliveries();
    assert_eq!(fresh.iter().map(number_of).collect::<Vec<_>>(), [6], "leases of the lost process live on (P5)");
    assert!(fresh[0].delivery_id > last_delivery, "P10");
    // A handle from before the restart can settle on any connection.
    let settle = settle_named(1, Partition::ZERO, held[1].seq, held[1].delivery_id, SettleKind::Ack);
    let replies = rig.request(CONNECTION, vec![settle]).expect("no crash");
    assert_matches!(&replies[0].result, Ok(Response::Settled(codes)) if codes == &[SettleCode::Done]);
    for _ in 0..6 {
        rig.advance(3000).expect("no crash");
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
    }
    let again: Vec<(u64, Cause)> =
        rig.take_deliveries().iter().map(|delivery| (number_of(delivery), delivery.cause)).collect();
    assert_eq!(again, [3, 4, 5].map(|number| (number, Cause::ConsumerLost)), "neither 1 nor 2 comes again (P6)");
}

#[test]
fn p7_trace_shows_full_history() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 4)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    let first = rig.take_deliveries();
    let nack = SettleKind::Nack { delay_ms: 1, error: "no such customer".to_owned() };
    rig.request(CONNECTION, vec![settle(1, &first[0], nack)]).expect("no crash");
    rig.advance(100).expect("no crash");
    let second = rig.take_deliveries();
    rig.request(CONNECTION, vec![settle(1, &second[0], SettleKind::Extend), settle(1, &second[0], SettleKind::Ack)])
        .expect("no crash");
    let trace = |seq| Query::Trace { topic: "orders".to_owned(), partition: Partition::ZERO, seq: Seq::new(seq) };
    let Ok(QueryResponse::Trace(view)) = rig.query(trace(1)).expect("no crash").result else { panic!("a trace") };
    let rows: Vec<_> =
        view.events.iter().map(|event| (event.stage.as_str(), event.cause.as_deref(), event.detail.as_str())).collect();
    let follows = format!("follows delivery {}", first[0].delivery_id);
    assert_eq!(rows[0].0, "stored");
    assert_eq!(
        rows[1..],
        [
            ("leased", Some("first"), ""),
            ("lease_ended", Some("nacked"), "no such customer"),
            ("leased", Some("nacked"), follows.as_str()),
            ("extended", None, ""),
            ("acked", None, ""),
        ]
    );
    assert_eq!(view.standing[0].standing.as_ref(), "done");
    let refused = rig.query(trace(2)).expect("no crash").result.expect_err("there is no message 2");
    assert_eq!((refused.code, refused.outcome), (ErrorCode::UnknownPartition, Outcome::Refused));
}

#[test]
fn p8_p11_corrupt_record_is_withheld_and_blocks_its_key() {
    // Method: flip a byte of the first message's record in its segment, with nothing kept in memory.
    let options = RigOptions { recent_bytes: 0, ..RigOptions::default() };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"anna")]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 4..6, b"")]).expect("no crash");
    let dir = std::path::PathBuf::from(format!("data/topics/{}/0", topic.to_hex()));
    let names = rig.disk.list(&dir).expect("the partition has files");
    let segment = names.iter().find(|name| name.ends_with(".segment")).expect("a segment");
    let file = rig.disk.open(&dir.join(segment)).expect("it can be opened");
    let mut bytes = vec![0; usize::try_from(file.len().expect("a length")).expect("small")];
    file.read_exact_at(&mut bytes, 0).expect("it can be read");
    let at = bytes.windows(4).position(|window| window == b"anna").expect("the key of the first message");
    file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("it can be written");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    rig.advance(5000).expect("no crash");
    let mut numbers: Vec<u64> = rig.take_deliveries().iter().map(number_of).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [4, 5], "neither the rotten message nor those behind it in its key");
    assert!(rig.node.gauges().unreadable > 0);
}

#[test]
fn a_congested_connection_is_leased_nothing_more_until_it_keeps_up() {
    // Failure rule 9: messages that a slow reader cannot take are neither leased to it nor read for it.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    rig.node.handle_congestion(rig.now, CONNECTION, true);
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    assert!(rig.take_deliveries().is_empty());
    let other = ConnectionId::new(2);
    rig.connect(other);
    rig.request(other, vec![subscribe(topic, "billing", 1, 71, 1)]).expect("no crash");
    assert_eq!(rig.take_deliveries().len(), 1, "another member goes on");
    rig.node.handle_congestion(rig.now, CONNECTION, false);
    rig.pump().expect("no crash");
    assert_eq!(rig.take_deliveries().len(), 2, "the rest comes once it keeps up");
}

#[test]
fn query_accepts_any_sequence() {
    // Regression: a GET with the largest number crashed the node, which added to the client's position.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    for seq in [0, 1, 3, 4, u64::MAX - 1, u64::MAX] {
        let (topic, partition, seq) = ("orders".to_owned(), Partition::ZERO, Seq::new(seq));
        let peek = Query::Peek { topic: topic.clone(), partition, from: seq, max: u32::MAX };
        let Ok(QueryResponse::Peek(view)) = rig.query(peek).expect("no crash").result else { panic!("a peek") };
        assert_eq!(view.messages.is_empty(), seq > Seq::new(3));
        let trace = rig.query(Query::Trace { topic, partition, seq }).expect("no crash").result;
        assert_eq!(trace.is_ok(), (1..=3).contains(&seq.get()));
    }
}

#[test]
fn a_group_that_comes_while_the_segment_writer_is_behind_is_served_from_memory() {
    // Failure rule 8: with no space for segments, publishes continue, and so do deliveries from memory.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.slow = true;
    let mut ask = |request| {
        rig.node.handle_requests(rig.now, CONNECTION, vec![request]);
        for _ in 0..3 {
            rig.pump().expect("no crash");
            rig.finish_journal().expect("no crash");
        }
    };
    ask(publish(topic, 9, 1..4, b""));
    ask(subscribe(topic, "billing", 1, 70, 10));
    rig.pump().expect("no crash");
    let numbers: Vec<u64> = rig.take_deliveries().iter().map(number_of).collect();
    assert_eq!((numbers, rig.index_reads), (vec![1, 2, 3], 0));
}
