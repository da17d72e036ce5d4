//! Retention as seen by a driver: which messages are removed and when, which are kept for whom, that files are really deleted,
//! and that no power loss around a trim loses retained messages or restores removed ones (P4, P6, P9, P10).

use std::assert_matches;
use std::collections::BTreeSet;
use std::path::PathBuf;

use mortarmq_delivery::DropReason;
use mortarmq_node::{
    AdminOperation, Delivery, DiskState, Query, QueryResponse, Request, Response, SeekTarget, Subscribe,
};
use mortarmq_shard::{SettleCode, SettleKind, StartPolicy, Times};
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Cause, MemberId, Partition, Seq, TopicIncarnation};
use mortarmq_util::Rng;
use mortarmq_util::testing::Sample;

use crate::support::{
    CONNECTION, Crashed, Rig, RigOptions, number_of, publish, publish_timed, run_of, settle, subscribe, trace_of,
};

const HOUR_MS: u64 = 3_600_000;
/// Segments of about 40 messages.
const SMALL: RigOptions = RigOptions { segment_bytes: 4096, ..RigOptions::DEFAULT };

fn rig_with(options: RigOptions, settings: &str) -> (Rig, TopicIncarnation) {
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare_with("orders", 1, settings).expect("no crash");
    (rig, topic)
}

/// Joins with a session and leases that outlive the pauses of these tests.
fn join(rig: &mut Rig, topic: TopicIncarnation, group: &str, subscription: u16, window: u16) {
    let subscribe = Subscribe {
        is_exclusive: false,
        topic,
        group: group.to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: window,
        credit_bytes: u32::MAX,
        options: r#"{"session_ms":600000,"lease_ms":43200000}"#.to_owned(),
        subscription,
        member: MemberId::new(u64::from(subscription)),
        secret: 1,
    };
    let replies = rig.request(CONNECTION, vec![Request::Subscribe(subscribe)]).expect("no crash");
    assert_matches!(replies[0].result, Ok(Response::Subscribed { .. }), "{replies:?}");
}

/// Advances time while sending heartbeats for `subscriptions`.
fn advance(rig: &mut Rig, ms: u64, subscriptions: &[u16]) {
    let end = rig.now.monotonic.after_ms(ms);
    while rig.now.monotonic < end {
        rig.advance(end.since_ms(rig.now.monotonic).min(100_000)).expect("no crash");
        for subscription in subscriptions {
            let beat = Request::Heartbeat { subscription: *subscription, leave: false };
            rig.request(CONNECTION, vec![beat]).expect("no crash");
        }
    }
}

fn store(rig: &mut Rig, topic: TopicIncarnation, numbers: std::ops::Range<u64>) {
    for number in numbers.step_by(10) {
        rig.request(CONNECTION, vec![publish(topic, 0, number..number + 10, b"")]).expect("no crash");
    }
}

fn ack(rig: &mut Rig, subscription: u16, deliveries: &[Delivery]) {
    for delivery in deliveries {
        let replies = rig.request(CONNECTION, vec![settle(subscription, delivery, SettleKind::Ack)]).expect("no crash");
        assert!(
            matches!(&replies[0].result, Ok(Response::Settled(codes)) if codes[0] == SettleCode::Done),
            "{replies:?}"
        );
    }
}

fn checkpoint(rig: &mut Rig) {
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
}

fn first_seq(rig: &Rig) -> u64 {
    rig.node.shard().state().topics.values().next().expect("orders").partitions[0].kept.first_seq.get()
}

/// The first sequences of the segments on disk.
fn segments(disk: &MemoryDisk, topic: TopicIncarnation) -> Vec<u64> {
    let names = disk.list(&PathBuf::from("data/topics").join(topic.to_hex()).join("0")).unwrap_or_default();
    let first = |name: &String| name.strip_suffix(".segment").map(|digits| digits.parse().expect("digits"));
    let mut found: Vec<u64> = names.iter().filter_map(first).collect();
    found.sort_unstable();
    found
}

fn bytes_on_disk(disk: &MemoryDisk, topic: TopicIncarnation) -> u64 {
    let dir = PathBuf::from("data/topics").join(topic.to_hex()).join("0");
    let names = disk.list(&dir).unwrap_or_default();
    names.iter().map(|name| disk.open(&dir.join(name)).expect("listed").len().expect("a file")).sum()
}

/// Peeks at every message from sequence `from` on, page by page.
fn peek(rig: &mut Rig, from: u64) -> Vec<u64> {
    let mut all: Vec<u64> = Vec::new();
    loop {
        let from = Seq::new(all.last().map_or(from, |last| last + 1));
        let query = Query::Peek { topic: "orders".to_owned(), partition: Partition::ZERO, from, max: 1000 };
        match rig.query(query).expect("no crash").result {
            Ok(QueryResponse::Peek(page)) if page.messages.is_empty() => return all,
            Ok(QueryResponse::Peek(page)) => all.extend(page.messages.iter().map(|message| message.sequence)),
            other => panic!("a peek is answered with messages, not {other:?}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn p4_p9_age_limit_trims_messages_and_files() {
    let (mut rig, topic) = rig_with(SMALL, r#"{"retention_ms":3600000}"#);
    join(&mut rig, topic, "billing", 1, 50);
    store(&mut rig, topic, 1..501);
    let deliveries = rig.take_deliveries();
    ack(&mut rig, 1, &deliveries[..20]);
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
    rig.take_deliveries();
    let (before, files) = (bytes_on_disk(&rig.disk, topic), segments(&rig.disk, topic));
    assert!(files.len() > 8, "{files:?}");
    let commands = rig.node.position().commit_index;
    advance(&mut rig, HOUR_MS - 2000, &[]);
    assert_eq!((first_seq(&rig), rig.node.position().commit_index), (1, commands), "a little too early");
    advance(&mut rig, 5000, &[]);
    assert_eq!((first_seq(&rig), segments(&rig.disk, topic)), (501, files), "a replay may still need the files");
    advance(&mut rig, 65_000, &[]);
    assert_eq!((rig.checkpoints, segments(&rig.disk, topic).len()), (1, 1), "only the newest stays");
    assert!(bytes_on_disk(&rig.disk, topic) * 4 < before);
    let Ok(QueryResponse::Balance(balance)) = rig.query(Query::Balance { topic: None }).expect("no crash").result
    else {
        panic!("the books are told")
    };
    let counters = &balance.paths[0];
    assert_eq!((counters.produced, counters.delivered, counters.dropped, counters.depth), (500, 20, 480, 0));
    let Ok(QueryResponse::Topic(view)) =
        rig.query(Query::Topic { name: "orders".to_owned() }).expect("no crash").result
    else {
        panic!("the topic is described")
    };
    let partition = &view.partition_stats[0];
    assert_eq!((partition.first_seq, partition.last_seq, partition.size_bytes), (501, 500, 0));
    assert_eq!(view.settings["retention_ms"], 3_600_000);
    let commands = rig.node.position().commit_index;
    advance(&mut rig, HOUR_MS, &[]);
    let done = (commands.next(), 2);
    assert_eq!((rig.node.position().commit_index, rig.checkpoints), done, "the history of the drops goes too");
    advance(&mut rig, HOUR_MS, &[]);
    assert_eq!((rig.node.position().commit_index, rig.checkpoints), done, "nothing is left to do");
    store(&mut rig, topic, 501..511);
    join(&mut rig, topic, "audit", 2, 50);
    assert_eq!(rig.take_deliveries()[0].seq, Seq::new(501));
    assert_eq!(peek(&mut rig, 1), (501..511).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn p5_leased_message_is_retained() {
    let (mut rig, topic) = rig_with(RigOptions { recent_bytes: 1, ..SMALL }, r#"{"retention_ms":3600000}"#);
    join(&mut rig, topic, "billing", 1, 2);
    store(&mut rig, topic, 1..201);
    let held = rig.take_deliveries();
    assert_eq!(held.iter().map(number_of).collect::<Vec<_>>(), [1, 2]);
    advance(&mut rig, HOUR_MS + 5000, &[1]);
    checkpoint(&mut rig);
    assert_eq!((first_seq(&rig), segments(&rig.disk, topic)[0]), (201, 1));
    assert!(peek(&mut rig, 1).is_empty(), "nobody else is given it");
    // After a restart, the message is read from its file and resent to the resuming member.
    let options = RigOptions { now: rig.now, recent_bytes: 1, ..SMALL };
    let mut rig = Rig::start(&rig.disk.after_process_kill(), options).expect("a kill loses nothing written");
    rig.connect(CONNECTION);
    let resume = Subscribe {
        is_exclusive: false,
        topic,
        group: "billing".to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: 2,
        credit_bytes: u32::MAX,
        options: r#"{"resume":{"member_id":1,"secret":1,"held":[]}}"#.to_owned(),
        subscription: 1,
        member: MemberId::new(999),
        secret: 998,
    };
    rig.request(CONNECTION, vec![Request::Subscribe(resume)]).expect("no crash");
    let again = rig.take_deliveries();
    assert_eq!(again.iter().map(number_of).collect::<Vec<_>>(), [1, 2], "unchanged");
    ack(&mut rig, 1, &again[..1]);
    let nack = SettleKind::Nack { delay_ms: 0, error: "later".to_owned() };
    rig.request(CONNECTION, vec![settle(1, &again[1], nack)]).expect("no crash");
    checkpoint(&mut rig);
    assert_eq!(segments(&rig.disk, topic).len(), 1);
    store(&mut rig, topic, 201..211);
    assert_eq!(rig.take_deliveries()[0].seq, Seq::new(201), "2 does not come again");
    let state = rig.node.shard().state();
    let group = state.groups.values().next().expect("billing");
    assert_eq!((state.counters(group).delivered, group.partitions[0].dropped_by(DropReason::Retention)), (1, 199));
    assert_eq!(rig.node.gauges().unreadable, 0);
}

#[test]
#[ignore = "slow"]
fn p7_trimmed_message_keeps_partial_trace() {
    // The history goes with its file, unless that is too small to be worth replacing.
    for (options, status) in [(SMALL, "gone"), (LARGE, "done")] {
        let (mut rig, topic) = rig_with(options, r#"{"retention_ms":3600000}"#);
        join(&mut rig, topic, "billing", 1, 100);
        store(&mut rig, topic, 1..101);
        let deliveries = rig.take_deliveries();
        ack(&mut rig, 1, &deliveries);
        advance(&mut rig, HOUR_MS + 5000, &[1]);
        let history = trace_of(&mut rig, "orders", 1);
        let detail = &history.events[0].detail;
        let is_removed = detail.ends_with("record removed by retention: this partition starts at sequence 101");
        assert_eq!((is_removed, history.standing[0].standing.as_ref()), (status == "gone", status));
        assert_eq!(history.events.iter().any(|event| event.stage == "acked"), status == "done");
    }
}

#[test]
fn p4_byte_limit_bounds_disk_usage() {
    let (mut rig, topic) = rig_with(SMALL, r#"{"retention_bytes":20000,"retention_ms":0}"#);
    for first in (1..3001).step_by(100) {
        store(&mut rig, topic, first..first + 100);
        advance(&mut rig, 1200, &[]);
        let partition = &rig.node.shard().state().topics[&topic].partitions[0];
        assert!(partition.kept_bytes() >= partition.bytes.min(20_000) && partition.kept_bytes() < 21_000);
    }
    checkpoint(&mut rig);
    let kept = peek(&mut rig, 1);
    assert_eq!((kept[0], kept.len() as u64), (first_seq(&rig), 3001 - first_seq(&rig)), "all that is kept is there");
    assert!(segments(&rig.disk, topic)[1] > first_seq(&rig), "whole files, but for the one it begins in");
}

#[test]
#[ignore = "slow"]
fn rule_8_low_disk_trims_settled_messages() {
    let (mut rig, topic) = rig_with(SMALL, r#"{"keep_settled":false}"#);
    let other = rig.declare_with("kept", 1, "").expect("no crash");
    join(&mut rig, topic, "billing", 1, 200);
    store(&mut rig, topic, 1..201);
    store(&mut rig, other, 1..201);
    // Retention has just run, and would run again in a second.
    advance(&mut rig, 1100, &[1]);
    let deliveries = rig.take_deliveries();
    ack(&mut rig, 1, &deliveries[..150]);
    assert_eq!(first_seq(&rig), 1);
    rig.node.handle_disk(rig.now, DiskState { is_low: true, free_bytes: 1 << 20, ..DiskState::default() });
    rig.pump().expect("no crash");
    let first = first_seq(&rig);
    assert!(first > 100 && first <= 151, "{first}");
    advance(&mut rig, 100, &[1]);
    assert!(segments(&rig.disk, topic)[1] > first, "with a checkpoint of its own");
    assert_eq!(segments(&rig.disk, other)[0], 1);
    let counters = rig.node.shard().state().counters(rig.node.shard().state().groups.values().next().expect("billing"));
    assert_eq!((counters.dropped, counters.depth), (0, 50), "nothing is lost by it");
}

/// The production segment size, so that every message of these tests would fit in the newest segment.
const LARGE: RigOptions = RigOptions { segment_bytes: 64 << 20, journal_file_bytes: 8 << 20, ..RigOptions::DEFAULT };

#[test]
#[ignore = "slow"]
fn p4_only_evicted_dead_letters_are_limited_in_bytes() {
    for (limit, is_limited) in [
        (r#""max_ready":0"#, true),
        (r#""ttl_ms":1"#, false),
        (r#""max_ready":0,"dead_letter_retention_ms":60000"#, false),
    ] {
        let settings = format!(r#"{{"preset":"amqp","dead_letter_exchange":"absent",{limit}}}"#);
        let (mut rig, topic) = rig_with(RigOptions { segment_bytes: 4 << 20, ..LARGE }, &settings);
        store_large(&mut rig, topic, 600);
        advance(&mut rig, 3000, &[]);

        let state = rig.node.shard().state();
        let kept_mib = state.topics[&state.dead_letters_of(topic).unwrap()].partitions[0].kept_bytes() >> 20;
        assert!(kept_mib >= 16 && (kept_mib < 20) == is_limited, "{kept_mib} MiB with {limit}");
    }
}

fn store_large(rig: &mut Rig, topic: TopicIncarnation, count: u64) {
    for _ in 0..count {
        rig.request(CONNECTION, vec![Request::Publish(run_of(topic, 0, 0, &[b'7'; 50_000], b""))]).expect("no crash");
    }
}

#[test]
fn rule_8_a_disk_that_is_full_of_acked_messages_is_freed_with_its_newest_segments() {
    let (mut rig, topic) = rig_with(LARGE, r#"{"keep_settled":false}"#);
    join(&mut rig, topic, "billing", 1, 200);
    store_large(&mut rig, topic, 40);
    let deliveries = rig.take_deliveries();
    ack(&mut rig, 1, &deliveries);
    assert!(bytes_on_disk(&rig.disk, topic) > 2_000_000);
    rig.node.handle_disk(rig.now, DiskState { is_low: true, ..DiskState::default() });
    advance(&mut rig, 1500, &[1]);
    assert_eq!(segments(&rig.disk, topic), [41]);
    assert!(bytes_on_disk(&rig.disk, topic) < 20_000);

    let mut rig = Rig::start(&rig.disk.after_power_loss(1), RigOptions { now: rig.now, ..LARGE }).expect("recovered");
    rig.connect(CONNECTION);
    store(&mut rig, topic, 1..11);
    assert_eq!(peek(&mut rig, 1), Vec::from_iter(41..51), "P10");
}

#[test]
fn rule_8_an_upgrade_frees_the_newest_segments_that_version_1_kept() {
    let (mut rig, topic) = rig_with(RigOptions { apply_version_max: 1, ..LARGE }, r#"{"retention_ms":3600000}"#);
    store_large(&mut rig, topic, 40);
    advance(&mut rig, HOUR_MS + 60_000, &[]);
    checkpoint(&mut rig);
    assert_eq!((first_seq(&rig), segments(&rig.disk, topic)), (41, vec![1]));

    let mut rig = Rig::start(&rig.disk.clone(), RigOptions { now: rig.now, ..LARGE }).expect("recovered");
    advance(&mut rig, 2000, &[]);
    checkpoint(&mut rig);
    assert_eq!(segments(&rig.disk, topic), [41]);
}

#[test]
fn retention_bytes_bounds_the_files_of_a_partition_whatever_the_segment_size() {
    let (mut rig, topic) = rig_with(LARGE, r#"{"retention_bytes":1000000}"#);
    store_large(&mut rig, topic, 100);
    advance(&mut rig, 2000, &[]);
    checkpoint(&mut rig);
    let bytes = bytes_on_disk(&rig.disk, topic);
    assert!((1_000_000..1_400_000).contains(&bytes), "{bytes} bytes");
}

#[test]
#[ignore = "slow"]
fn retention_bytes_bounds_the_history_of_a_nack_loop_and_keeps_its_message() {
    let (mut rig, topic) = rig_with(LARGE, r#"{"retention_bytes":100000,"max_attempts":0}"#);
    join(&mut rig, topic, "billing", 1, 1);
    rig.request(CONNECTION, vec![publish(topic, 0, 1..2, b"")]).expect("no crash");
    for _ in 0..1500 {
        let nack = SettleKind::Nack { delay_ms: 1, error: "e".repeat(1000) };
        let delivery = rig.take_deliveries().pop().expect("it comes again");
        rig.request(CONNECTION, vec![settle(1, &delivery, nack)]).expect("no crash");
        rig.advance(2).expect("no crash");
    }
    checkpoint(&mut rig);
    let bytes = bytes_on_disk(&rig.disk, topic);
    assert!(bytes < 600_000, "{bytes} bytes remain of 1.8 MB of history");
    let trace = trace_of(&mut rig, "orders", 1);
    assert_eq!(
        (trace.events.last().and_then(|event| event.attempt), trace.standing[0].standing.as_ref()),
        (Some(1501), "running")
    );
}

#[test]
#[ignore = "slow"]
fn p4_a_delayed_message_is_retained_from_its_due_time() {
    let (mut rig, topic) = rig_with(SMALL, r#"{"retention_ms":3600000}"#);
    store(&mut rig, topic, 1..11);
    let times = Times { delay_ms: 2 * HOUR_MS, ttl_ms: 0 };
    rig.request(CONNECTION, vec![publish_timed(topic, 0, 11..12, b"", times)]).expect("no crash");
    advance(&mut rig, HOUR_MS + 5000, &[]);
    checkpoint(&mut rig);
    let mut rig = Rig::start(&rig.disk.after_power_loss(1), RigOptions { now: rig.now, ..SMALL }).expect("recovered");
    rig.connect(CONNECTION);
    advance(&mut rig, 2 * HOUR_MS - 7000, &[]);
    assert_eq!(peek(&mut rig, 1), [11], "earlier messages go at their own age");
    advance(&mut rig, 4000, &[]);
    assert_eq!(first_seq(&rig), 12);
}

#[test]
#[ignore = "slow"]
fn p12_scan_of_many_partitions_is_incremental() {
    let options = RigOptions { journal_file_bytes: 8 << 20, ..SMALL };
    let (mut rig, _) = rig_with(options, "");
    let many = rig.declare_with("many", 1000, r#"{"retention_ms":3600000}"#).expect("no crash");
    store(&mut rig, many, 1..1001);
    advance(&mut rig, HOUR_MS - 3000, &[]);
    let commands = rig.node.position().commit_index.get();
    advance(&mut rig, 30_000, &[]);
    let topic = &rig.node.shard().state().topics[&many];
    assert!(topic.partitions.iter().all(|partition| partition.kept.first_seq == Seq::new(2)));
    assert_eq!(rig.node.position().commit_index.get() - commands, 1000, "one command each");
}

fn check_delayed_trim(count: u64) {
    // Under apply version 1, messages can pass their age limit before they are due.
    let options = RigOptions { journal_file_bytes: 64 << 20, apply_version_max: 1, ..RigOptions::DEFAULT };
    let (mut rig, topic) = rig_with(options, r#"{"retention_ms":3600000}"#);
    join(&mut rig, topic, "billing", 1, 1000);
    let times = Times { delay_ms: 24 * HOUR_MS, ttl_ms: 0 };
    for first in (1..=count).step_by(1000) {
        rig.request(CONNECTION, vec![publish_timed(topic, 0, first..first + 1000, b"", times)]).expect("no crash");
    }
    advance(&mut rig, HOUR_MS - 1000, &[1]);
    // Slow the disk, so that the following work is done one batch at a time.
    rig.slow = true;
    let (mut batches, mut came) = (0, 0);
    while !rig.node.shard().state().topics[&topic].partitions[0].schedule.is_empty() {
        if batches % 10 == 0 {
            let number = count + 1 + batches / 10;
            rig.request(CONNECTION, vec![publish(topic, 0, number..number + 1, b"")]).expect("no crash");
        }
        rig.now.monotonic = rig.now.monotonic.after_ms(5);
        rig.node.handle_tick(rig.now);
        rig.pump().expect("no crash");
        rig.finish_one(0).expect("no crash");
        rig.finish_one(1).expect("no crash");
        came += rig.take_deliveries().len() as u64;
        batches += 1;
        if batches % 100 == 0 {
            rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
        }
        assert!(came + 3 >= batches / 10, "{came} came in {batches} batches");
    }
    rig.catch_up().expect("no crash");
    assert!(batches * 2048 >= count, "each takes a bounded part");
    let state = rig.node.shard().state();
    let group = state.groups.values().next().expect("billing");
    assert_eq!(group.partitions[0].dropped_by(DropReason::Retention), count);
    assert_eq!(state.counters(group).difference(), 0);
}

#[test]
#[ignore = "slow"]
fn p4_trimming_delayed_messages_does_not_block() {
    check_delayed_trim(crate::support::backlog());
}

const KEEP_BYTES: u64 = 3000;
const BY_BYTES: &str = r#"{"retention_bytes":3000,"max_attempts":0}"#;

/// The clients' observations. The topic has one partition, so a message's number is its sequence.
#[derive(Default)]
struct Record {
    topic: TopicIncarnation,
    sent: u64,
    confirmed: u64,
    /// Acks that were sent, and those that were confirmed.
    may_be_settled: BTreeSet<u64>,
    acked: BTreeSet<u64>,
    held: Vec<Delivery>,
    /// The first retained sequence at the last check, and the number of trims observed.
    first_seq: u64,
    trims: u32,
    may_be_replayed: bool,
}

impl Record {
    /// Records the first retained sequence. Later deliveries must be at or above it.
    fn observe(&mut self, rig: &Rig) {
        let first = first_seq(rig);
        assert!(first >= self.first_seq, "P10: {first} is kept, and it was {}", self.first_seq);
        self.trims += u32::from(first > self.first_seq);
        self.first_seq = first;
        let partition = &rig.node.shard().state().topics[&self.topic].partitions[0];
        assert!(partition.kept_bytes() >= partition.bytes.min(KEEP_BYTES), "P4: too much is gone");
    }

    fn publish(&mut self, rig: &mut Rig, to: u64) -> Result<(), Crashed> {
        while self.confirmed < to {
            let number = self.confirmed + 1;
            self.sent = self.sent.max(number);
            let replies = rig.request(CONNECTION, vec![publish(self.topic, 9, number..number + 1, b"")])?;
            let stored =
                |response: &Response| matches!(response, Response::Published(stored) if stored.seq.get() == number);
            assert!(replies[0].result.as_ref().is_ok_and(stored), "P3, P10: {replies:?}");
            self.confirmed = number;
        }
        Ok(())
    }

    /// Takes the deliveries: holds every fourth, nacks every fifth and acks the rest.
    fn handle(&mut self, rig: &mut Rig, subscription: u16) -> Result<(), Crashed> {
        // Drain all deliveries in flight, so that later ones were granted after the last retention check.
        while !rig.deliveries.is_empty() {
            let (_, _, delivery) = rig.deliveries.remove(0);
            let number = number_of(&delivery);
            assert_eq!(delivery.seq.get(), number, "P10: a sequence was given twice");
            assert!(number <= self.sent, "number {number} was never sent");
            assert!(self.may_be_replayed || !self.acked.contains(&number), "P6: {number} was acked, and comes again");
            assert!(
                number >= self.first_seq,
                "P6: {number} comes, and retention had dropped it below {}",
                self.first_seq
            );
            match number {
                _ if number.is_multiple_of(4) => self.held.push(delivery),
                _ if number.is_multiple_of(5) && delivery.cause == Cause::First => {
                    let nack = SettleKind::Nack { delay_ms: 0, error: "later".to_owned() };
                    rig.request(CONNECTION, vec![settle(subscription, &delivery, nack)])?;
                }
                _ => self.ack(rig, subscription, &delivery)?,
            }
        }
        Ok(())
    }

    fn ack(&mut self, rig: &mut Rig, subscription: u16, delivery: &Delivery) -> Result<(), Crashed> {
        self.may_be_settled.insert(number_of(delivery));
        let replies = rig.request(CONNECTION, vec![settle(subscription, delivery, SettleKind::Ack)])?;
        let done = |response: &Response| matches!(response, Response::Settled(codes) if codes[0] == SettleCode::Done);
        assert!(replies[0].result.as_ref().is_ok_and(done), "P5: a live lease is acked, not {replies:?}");
        self.acked.insert(number_of(delivery));
        Ok(())
    }

    /// Acks every other held delivery and nacks the rest.
    fn settle_held(&mut self, rig: &mut Rig, subscription: u16) -> Result<(), Crashed> {
        for (position, delivery) in std::mem::take(&mut self.held).into_iter().enumerate() {
            if position % 2 == 0 {
                self.ack(rig, subscription, &delivery)?;
            } else {
                rig.request(CONNECTION, vec![settle(subscription, &delivery, SettleKind::Release)])?;
            }
        }
        Ok(())
    }
}

fn heartbeat(rig: &mut Rig, subscription: u16, ms: u64) -> Result<(), Crashed> {
    rig.advance(ms)?;
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription, leave: false }]).map(drop)
}

/// Publishes more than is retained and holds leases across trims, with checkpoints before, between and after them.
fn script(rig: &mut Rig, record: &mut Record) -> Result<(), Crashed> {
    rig.connect(CONNECTION);
    record.topic = rig.declare_with("orders", 1, BY_BYTES)?;
    rig.request(CONNECTION, vec![subscribe(record.topic, "billing", 1, 70, 12)])?;
    for round in 1..=6 {
        record.publish(rig, round * 30)?;
        record.handle(rig, 1)?;
        record.observe(rig);
        heartbeat(rig, 1, 1100)?;
        record.handle(rig, 1)?;
        if round % 2 == 0 {
            rig.node.handle_checkpoint_request(rig.now);
            rig.pump()?;
            record.settle_held(rig, 1)?;
        }
        record.handle(rig, 1)?;
        record.observe(rig);
    }
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump()
}

/// After the crash, publishes again, consumes the remaining messages and checks everything that is retained.
fn verify(rig: &mut Rig, record: &mut Record) {
    rig.connect(CONNECTION);
    record.topic = rig.declare_with("orders", 1, BY_BYTES).expect("no crash");
    record.observe(rig);
    let sent = record.sent;
    record.publish(rig, sent).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(record.topic, "billing", 2, 99, 200)]).expect("no crash");
    for _ in 0..25 {
        record.handle(rig, 2).expect("no crash");
        record.ack_all_held(rig).expect("no crash");
        record.handle(rig, 2).expect("no crash");
        record.observe(rig);
        heartbeat(rig, 2, 3000).expect("no crash");
    }
    record.observe(rig);
    for number in record.first_seq..=record.confirmed {
        assert!(record.may_be_settled.contains(&number), "P4: {number} is owed and never came");
    }
    let state = rig.node.shard().state();
    let counters = state.counters(state.groups.values().next().expect("billing"));
    assert_eq!((counters.depth, counters.produced), (0, counters.delivered + counters.dropped), "P9: {counters:?}");
    let kept: Vec<u64> = (record.first_seq..=record.confirmed).collect();
    assert_eq!(peek(rig, 1), kept, "P1: all that is kept is there");
    checkpoint(rig);
    let files = segments(&rig.disk, record.topic);
    assert!(files.get(2).is_none_or(|third| *third > record.first_seq), "{files:?} from {} on", record.first_seq);
    rig.node.shard().check();
}

impl Record {
    /// Acks every delivery that the second consumer holds.
    fn ack_all_held(&mut self, rig: &mut Rig) -> Result<(), Crashed> {
        for delivery in std::mem::take(&mut self.held) {
            // Leases from before the crash belong to another member and end with its session.
            let partition = &rig.node.shard().state().groups.values().next().expect("billing").partitions[0];
            let live = partition.lease_of(delivery.seq).and_then(|entry| entry.lease());
            let is_held = live.is_some_and(|lease| {
                lease.delivery_id == delivery.delivery_id && partition.granted(&lease).member == MemberId::new(99)
            });
            if is_held {
                self.ack(rig, 2, &delivery)?;
            }
        }
        Ok(())
    }
}

/// Small files of every kind.
const TINY: RigOptions = RigOptions { segment_bytes: 1024, journal_file_bytes: 1 << 18, ..RigOptions::DEFAULT };

fn run_script(crash_at: Option<u64>) -> (MemoryDisk, Record, RigOptions) {
    let disk = MemoryDisk::new();
    if let Some(operation) = crash_at {
        disk.crash_at(operation);
    }
    let (mut record, mut after) = (Record::default(), TINY);
    if let Ok(mut rig) = Rig::start(&disk, TINY) {
        let ended = script(&mut rig, &mut record);
        assert_eq!(ended.is_err(), crash_at.is_some(), "{ended:?}");
        after.now = rig.now;
    }
    after.now.monotonic = after.now.monotonic.after_ms(700);
    (disk, record, after)
}

#[test]
#[ignore = "slow"]
fn p1_p4_p6_p10_trim_survives_power_loss() {
    let (disk, mut record, after) = run_script(None);
    let operations = disk.operations();
    assert!(record.trims >= 3 && first_seq_of(&disk, after) > 60, "the script does its work: {} trims", record.trims);
    let mut rig = Rig::start(&disk.after_process_kill(), after).expect("a kill loses nothing written");
    assert!(rig.from_checkpoint);
    verify(&mut rig, &mut record);
    for operation in Sample::one_in(13).of(1..=operations) {
        let (disk, mut record, after) = run_script(Some(operation));
        let mut rig = Rig::start(&disk.after_power_loss(operation * 31), after)
            .unwrap_or_else(|error| panic!("operation {operation}: no recovery: {error:?}"));
        verify(&mut rig, &mut record);
    }
    println!("{operations} disk operations");
}

fn first_seq_of(disk: &MemoryDisk, options: RigOptions) -> u64 {
    first_seq(&Rig::start(&disk.after_process_kill(), options).expect("a kill loses nothing written"))
}

#[test]
#[ignore = "slow"]
fn p4_p6_p9_p10_retention_survives_random_operations_and_crashes() {
    // Goal: trims, backward seeks, checkpoints and crashes are safe in any order. Method: random runs on an in-memory disk,
    // checked as above.
    let (mut crashes, mut trims) = (0, 0);
    for seed in 1..=40 {
        let mut random = Rng::new(seed);
        let mut rig = Rig::start(&MemoryDisk::new(), TINY).expect("a fresh disk");
        rig.connect(CONNECTION);
        let topic = rig.declare_with("orders", 1, BY_BYTES).expect("no crash");
        let mut record = Record { topic, may_be_replayed: true, ..Record::default() };
        let mut subscription = 1;
        rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 71, 9)]).expect("no crash");
        for _ in 0..80 {
            if random_step(&mut rig, &mut record, &mut random, subscription).is_ok() {
                continue;
            }
            crashes += 1;
            let mut options = RigOptions { now: rig.now, ..TINY };
            options.now.monotonic = options.now.monotonic.after_ms(700);
            rig = Rig::start(&rig.disk.after_power_loss(random.below(1 << 20)), options).expect("a recovery");
            rig.connect(CONNECTION);
            record.observe(&rig);
            record.held.clear();
            subscription += 1;
            let member = 70 + u64::from(subscription);
            rig.request(CONNECTION, vec![subscribe(topic, "billing", subscription, member, 9)]).expect("no crash");
        }
        rig.disk.crash_at(u64::MAX);
        let options = RigOptions { now: rig.now, ..TINY };
        let mut rig = Rig::start(&rig.disk.after_process_kill(), options).expect("a kill loses nothing written");
        verify(&mut rig, &mut record);
        trims += record.trims;
    }
    println!("{crashes} deaths, {trims} trims");
    assert!(crashes > 100 && trims > 200, "the lives do little: {crashes} deaths, {trims} trims");
}

fn random_step(rig: &mut Rig, record: &mut Record, random: &mut Rng, subscription: u16) -> Result<(), Crashed> {
    let confirmed = record.confirmed;
    match random.below(20) {
        0..8 => record.publish(rig, confirmed + 1 + random.below(12))?,
        8..13 => heartbeat(rig, subscription, 1 + random.below(2500))?,
        13 | 14 => record.settle_held(rig, subscription)?,
        15 => {
            let to = SeekTarget::At(vec![(Partition::ZERO, Seq::new(1 + random.below(confirmed + 1)))]);
            // Skipped messages need not be delivered, whether or not the seek is confirmed.
            record.may_be_settled.extend(1..=record.sent);
            rig.admin(AdminOperation::Seek { topic: "orders".to_owned(), group: "billing".to_owned(), to })?;
            record.held.clear();
            rig.take_deliveries();
        }
        16 | 17 => {
            rig.node.handle_checkpoint_request(rig.now);
            rig.pump()?;
        }
        18 => rig.disk.crash_at(rig.disk.operations() + 1 + random.below(9)),
        _ => {}
    }
    record.handle(rig, subscription)?;
    record.observe(rig);
    Ok(())
}
