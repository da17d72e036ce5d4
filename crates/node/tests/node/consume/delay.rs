//! Delayed messages and TTL expiry, as seen by a driver (P4, P8, P9).

use mortarmq_delivery::DropReason;
use mortarmq_node::{Now, Query, QueryResponse, Request, Response, Subscribe};
use mortarmq_shard::{SettleKind, StartPolicy, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{MemberId, Partition, Seq, TopicIncarnation, WallTime};
use mortarmq_wire::ErrorCode;
use std::assert_matches;

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, publish_timed, settle, trace_of};

const DAY_MS: u64 = 86_400_000;

fn rig_with(options: RigOptions) -> (Rig, TopicIncarnation) {
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    (rig, topic)
}

/// Restarts on the same disk, at the rig's current time and in the same boot.
fn restarted(rig: &Rig) -> Rig {
    let mut rig = Rig::start(&rig.disk.clone(), RigOptions { now: rig.now, ..RigOptions::default() }).expect("a stop");
    rig.connect(CONNECTION);
    rig
}

/// Joins with a session that outlives the pauses of these tests.
fn join(rig: &mut Rig, topic: TopicIncarnation, group: &str, subscription: u16, window: u16) {
    let subscribe = Subscribe {
        is_exclusive: false,
        topic,
        group: group.to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: window,
        credit_bytes: u32::MAX,
        options: r#"{"session_ms":600000}"#.to_owned(),
        subscription,
        member: MemberId::new(u64::from(subscription)),
        secret: 1,
    };
    let replies = rig.request(CONNECTION, vec![Request::Subscribe(subscribe)]).expect("no crash");
    assert_matches!(replies[0].result, Ok(Response::Subscribed { .. }), "{replies:?}");
}

fn send(rig: &mut Rig, topic: TopicIncarnation, number: u64, key: &[u8], delay_ms: u64, ttl_ms: u64) {
    let request = publish_timed(topic, 0, number..number + 1, key, Times { delay_ms, ttl_ms });
    let replies = rig.request(CONNECTION, vec![request]).expect("no crash");
    assert_matches!(replies[0].result, Ok(Response::Published(_)), "{replies:?}");
}

/// Waits while sending heartbeats, and returns the delivered numbers in order.
fn delivered_within(rig: &mut Rig, subscription: u16, ms: u64) -> Vec<u64> {
    let end = rig.now.monotonic.after_ms(ms);
    while rig.now.monotonic < end {
        rig.advance(end.since_ms(rig.now.monotonic).min(100_000)).expect("no crash");
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription, leave: false }]).expect("no crash");
    }
    rig.take_deliveries().iter().map(number_of).collect()
}

fn ack_all(rig: &mut Rig, subscription: u16) -> Vec<u64> {
    let mut acked = Vec::new();
    loop {
        let deliveries = rig.take_deliveries();
        if deliveries.is_empty() {
            return acked;
        }
        for delivery in deliveries {
            acked.push(number_of(&delivery));
            rig.request(CONNECTION, vec![settle(subscription, &delivery, SettleKind::Ack)]).expect("no crash");
        }
    }
}

fn delayed(rig: &Rig) -> usize {
    rig.node.shard().state().topics.values().map(|topic| topic.partitions[0].schedule.len()).sum()
}

fn check_others_pass(others: u64) {
    // Goal: a long-delayed message blocks neither its key nor the position, and costs its group no entry. Method: many messages
    // with its key overtake it, some while an earlier one is unsettled. Then it falls due.
    let options = RigOptions { recent_bytes: 1 << 16, journal_file_bytes: 8 << 20, ..RigOptions::default() };
    let (mut rig, topic) = rig_with(options);
    join(&mut rig, topic, "billing", 1, 1000);
    send(&mut rig, topic, 0, b"k", DAY_MS, 0);
    let mut came = 0;
    for first in (1..=others).step_by(500) {
        rig.request(CONNECTION, vec![publish(topic, 0, first..first + 500, b"k")]).expect("no crash");
        let deliveries = rig.take_deliveries();
        let (first, last) = (&deliveries[0], &deliveries[deliveries.len() - 1]);
        assert_eq!(number_of(first), came + 1);
        let count = u32::try_from(deliveries.len()).expect("small");
        assert_eq!(number_of(last), came + u64::from(count), "P8: in order, and all but the delayed one");
        let (first_seq, first_delivery, kind) = (first.seq, first.delivery_id, SettleKind::Ack);
        let item = mortarmq_shard::SettleItem { partition: Partition::ZERO, first_seq, first_delivery, count, kind };
        rig.request(CONNECTION, vec![Request::Settle { subscription: 1, items: vec![item] }]).expect("no crash");
        came += u64::from(count);
    }
    assert_eq!(came, others);
    let state = rig.node.shard().state();
    let group = state.groups.values().next().expect("the group");
    assert_eq!((group.partitions[0].passed_over(), group.partitions[0].delayed()), (0, 1));
    assert_eq!((state.counters(group).delivered, state.counters(group).depth), (others, 1), "P9");
    assert_eq!(delivered_within(&mut rig, 1, DAY_MS - 1), [0_u64; 0]);
    assert_eq!(delivered_within(&mut rig, 1, 1), [0], "and not a millisecond later");
}

#[test]
#[ignore = "slow"]
fn p4_long_delay_blocks_no_other_message() {
    check_others_pass(crate::support::backlog());
}

#[test]
fn p4_messages_come_in_the_order_of_their_due_times_and_sequences() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    join(&mut rig, topic, "billing", 1, 100);
    for (number, delay_ms) in [(1, 5000), (2, 1000), (3, 3000), (4, 1000), (5, 5000), (6, 0)] {
        send(&mut rig, topic, number, b"", delay_ms, 0);
    }
    assert_eq!(delivered_within(&mut rig, 1, 6000), [6, 2, 4, 3, 1, 5]);
    // With no consumer for a while, the messages that fell due meanwhile arrive in the same order.
    let (mut rig, topic) = rig_with(RigOptions::default());
    for (number, delay_ms) in [(1, 5000), (2, 1000), (3, 3000), (4, 1000), (5, 5000), (6, 0)] {
        send(&mut rig, topic, number, b"", delay_ms, 0);
    }
    join(&mut rig, topic, "billing", 1, 1);
    assert_eq!(delivered_within(&mut rig, 1, 6000), [6]);
    let mut order = Vec::new();
    let held = rig.node.shard().state().groups.values().next().expect("the group").partitions[0].unsettled().next();
    let (seq, delivery_id) = held.map(|(seq, entry)| (seq, entry.lease().expect("6").delivery_id)).expect("6");
    let ack = crate::support::settle_named(1, Partition::ZERO, seq, delivery_id, SettleKind::Ack);
    rig.request(CONNECTION, vec![ack]).expect("no crash");
    while let [delivery] = &rig.take_deliveries()[..] {
        order.push(number_of(delivery));
        rig.request(CONNECTION, vec![settle(1, delivery, SettleKind::Ack)]).expect("no crash");
    }
    assert_eq!(order, [2, 4, 3, 1, 5]);
}

#[test]
fn p8_a_message_joins_its_key_when_it_is_due_while_an_earlier_one_is_leased() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    join(&mut rig, topic, "billing", 1, 1);
    send(&mut rig, topic, 1, b"k", 0, 0);
    send(&mut rig, topic, 2, b"k", 1000, 0);
    send(&mut rig, topic, 3, b"k", 0, 0);
    let first = rig.take_deliveries().remove(0);
    join(&mut rig, topic, "billing", 2, 100);
    assert_eq!(delivered_within(&mut rig, 1, 2000), [0_u64; 0], "2 is due and waits for 1, as 3 does");
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 2, leave: false }]).expect("no crash");
    rig.request(CONNECTION, vec![settle(1, &first, SettleKind::Ack)]).expect("no crash");
    let next: Vec<u64> = rig.take_deliveries().iter().map(number_of).collect();
    assert!(next == [2] || next == [2, 3], "its place is before 3: {next:?}");
}

#[test]
fn p4_new_group_honors_delays() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    join(&mut rig, topic, "billing", 1, 100);
    send(&mut rig, topic, 1, b"", 5000, 0);
    send(&mut rig, topic, 2, b"", 0, 0);
    assert_eq!(ack_all(&mut rig, 1), [2]);
    join(&mut rig, topic, "audit", 2, 100);
    assert_eq!(ack_all(&mut rig, 2), [2]);
    assert_eq!(delivered_within(&mut rig, 1, 4000), [0_u64; 0]);
    rig.advance(1000).expect("no crash");
    assert_eq!(rig.take_deliveries().iter().map(number_of).collect::<Vec<_>>(), [1, 1], "one for each group");
    assert_eq!(delayed(&rig), 0);
}

#[test]
fn p4_a_restart_delivers_nothing_early_and_forgets_nothing() {
    for from_checkpoint in [false, true] {
        let (mut rig, topic) = rig_with(RigOptions::default());
        join(&mut rig, topic, "billing", 1, 100);
        send(&mut rig, topic, 1, b"k", 20_000, 0);
        send(&mut rig, topic, 2, b"", 10_000, 0);
        send(&mut rig, topic, 3, b"", 0, 0);
        send(&mut rig, topic, 4, b"", 60_000, 30_000);
        assert_eq!(ack_all(&mut rig, 1), [3]);
        rig.advance(4000).expect("no crash");
        if from_checkpoint {
            rig.node.handle_checkpoint_request(rig.now);
            rig.pump().expect("no crash");
        }
        let before = rig.node.shard().state().clone();
        let mut rig = restarted(&rig);
        assert_eq!(rig.from_checkpoint, from_checkpoint);
        assert_eq!(rig.node.shard().state().topics, before.topics);
        join(&mut rig, topic, "billing", 2, 100);
        assert_eq!(delivered_within(&mut rig, 2, 5999), [0_u64; 0]);
        rig.advance(1).expect("no crash");
        assert_eq!(ack_all(&mut rig, 2), [2]);
        assert_eq!(delivered_within(&mut rig, 2, 9999), [0_u64; 0]);
        rig.advance(1).expect("no crash");
        assert_eq!(ack_all(&mut rig, 2), [1]);
        assert_eq!(delivered_within(&mut rig, 2, 60_000), [0_u64; 0], "4 has expired before it was due");
        let state = rig.node.shard().state();
        let group = state.groups.values().next().expect("the group");
        assert_eq!(group.partitions[0].dropped_by(DropReason::Ttl), 1);
    }
}

#[test]
fn p4_downtime_counts_for_delay_and_ttl() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    send(&mut rig, topic, 1, b"", 600_000, 0);
    send(&mut rig, topic, 2, b"", 0, 600_000);
    send(&mut rig, topic, 3, b"", 0, 0);
    for (boot, away_ms, came) in [(1, 599_000, vec![2, 3]), (1, 601_000, vec![3, 1]), (2, 601_000, vec![2, 3])] {
        let mut now = rig.now;
        now.monotonic = now.monotonic.after_ms(away_ms);
        let disk = rig.disk.after_power_loss(7);
        let mut rig = Rig::start(&disk, RigOptions { boot, now, ..RigOptions::default() }).expect("a stop");
        rig.connect(CONNECTION);
        join(&mut rig, topic, "billing", 1, 100);
        let mut deliveries: Vec<u64> = rig.take_deliveries().iter().map(number_of).collect();
        deliveries.sort_unstable();
        let mut came = came;
        came.sort_unstable();
        assert_eq!(deliveries, came, "boot {boot}, away for {away_ms} ms");
    }
}

#[test]
fn p2_delayed_limit_rejects_publish() {
    let (mut rig, topic) = rig_with(RigOptions { max_delayed_per_partition: 10, ..RigOptions::default() });
    join(&mut rig, topic, "billing", 1, 100);
    let late = Times { delay_ms: 1000, ttl_ms: 0 };
    let replies = rig.request(CONNECTION, vec![publish_timed(topic, 9, 1..13, b"", late)]).expect("no crash");
    assert!(replies[..10].iter().all(|reply| matches!(reply.result, Ok(Response::Published(_)))));
    for (reply, code) in replies[10..].iter().zip([ErrorCode::Backpressure, ErrorCode::SeqGap]) {
        let failure = reply.result.as_ref().expect_err("it is refused");
        assert_eq!((failure.code, failure.outcome), (code, mortarmq_node::Outcome::Refused), "{failure:?}");
        assert_eq!(failure.retry_after_ms > 0, code == ErrorCode::Backpressure);
    }
    let state = rig.node.shard().state();
    assert_eq!(state.topics[&topic].partitions[0].last_seq, Seq::new(10));
    assert_eq!(delivered_within(&mut rig, 1, 1000), (1..11).collect::<Vec<_>>());
    let replies = rig.request(CONNECTION, vec![publish_timed(topic, 9, 11..13, b"", late)]).expect("no crash");
    assert!(replies.iter().all(|reply| matches!(reply.result, Ok(Response::Published(_)))), "its numbers are free");
}

#[test]
fn p4_expired_message_is_counted_and_traced() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    send(&mut rig, topic, 1, b"", 0, 1000);
    send(&mut rig, topic, 2, b"", 0, 90_000);
    send(&mut rig, topic, 3, b"", DAY_MS, 0);
    rig.advance(1000).expect("no crash");
    join(&mut rig, topic, "billing", 1, 1);
    let first = rig.take_deliveries().remove(0);
    assert_eq!(number_of(&first), 2, "1 expired before it could be offered");
    let progress = |delivery| settle(1, delivery, SettleKind::Extend);
    for _ in 0..5 {
        rig.advance(20_000).expect("no crash");
        rig.request(CONNECTION, vec![progress(&first)]).expect("no crash");
    }
    rig.request(CONNECTION, vec![settle(1, &first, SettleKind::Ack)]).expect("no crash");
    let status = |rig: &mut Rig, seq| {
        let view = trace_of(rig, "orders", seq);
        let stages: Vec<_> = view.events.iter().map(|event| (event.stage.as_str(), event.cause.as_deref())).collect();
        (stages, view.standing[0].standing.as_ref())
    };
    assert_eq!(status(&mut rig, 1), (vec![("stored", None), ("dropped", Some("ttl"))], "dropped"));
    let (stages, last) = status(&mut rig, 2);
    assert_eq!((stages.last(), last), (Some(&("acked", None)), "done"), "a leased message finishes its lease");
    assert_eq!(status(&mut rig, 3), (vec![("stored", None)], "delayed"));
    let Ok(QueryResponse::Stats(stats)) = rig.query(Query::Stats { topic: None }).expect("no crash").result else {
        panic!("stats")
    };
    let group = &stats.topics[0].groups[0];
    assert_eq!((group.produced, group.delivered, group.dropped, group.depth), (3, 1, 1, 1), "P9");
    assert_eq!((group.dropped_by.get("ttl"), group.scheduled, group.partitions[0].floor), (Some(&1), 1, 3));
}

fn check_expired_drops(messages: u64) {
    // Goal: no command drops more than 1,024 messages, and dropping continues unprompted. Method: a consumer joins a topic whose
    // messages have all expired. Check the command indexes and the counters.
    let options = RigOptions { recent_bytes: 1 << 16, journal_file_bytes: 8 << 20, ..RigOptions::default() };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let declare =
        Request::Declare { name: "orders".to_owned(), partitions: 1, options: r#"{"ttl_ms":1000}"#.to_owned() };
    let replies = rig.request(CONNECTION, vec![declare]).expect("no crash");
    let Ok(Response::Declared { topic, .. }) = replies[0].result else { panic!("{replies:?}") };
    for first in (0..messages).step_by(1000) {
        rig.request(CONNECTION, vec![publish(topic, 0, first..first + 1000, b"k")]).expect("no crash");
    }
    rig.advance(1000).expect("no crash");
    let before = rig.node.shard().state().commit_index;
    join(&mut rig, topic, "billing", 1, 1);
    let state = rig.node.shard().state();
    let counters = state.counters(state.groups.values().next().expect("the group"));
    assert_eq!((counters.dropped, counters.depth), (messages, 0));
    let commands = state.commit_index.above(before);
    assert!(commands >= messages.div_ceil(1024), "{commands} commands dropped {messages} messages");
    assert!(commands <= messages / 500, "{commands} commands for {messages} messages");
    send(&mut rig, topic, 7, b"k", 0, 0);
    assert_eq!(ack_all(&mut rig, 1), [7]);
}

#[test]
#[ignore = "slow"]
fn p4_an_expired_backlog_is_dropped_a_thousand_at_a_time() {
    check_expired_drops(crate::support::backlog());
}

#[test]
fn only_delays_count_the_wall_time_of_a_long_outage() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    send(&mut rig, topic, 1, b"", DAY_MS, 0);
    send(&mut rig, topic, 2, b"", 0, 600_000);
    send(&mut rig, topic, 3, b"", 30 * DAY_MS + 60_000, 600_000);
    let cases = [
        ("a reboot", 2, 0, 30 * DAY_MS as i64, 30 * DAY_MS),
        ("a long stop of a frozen machine", 1, 11_000, 30 * DAY_MS as i64, 30 * DAY_MS - 11_000),
        ("a short stop and a wrong clock", 1, 9000, 30 * DAY_MS as i64, 0),
        ("a short reboot", 2, 0, 9000, 0),
        ("a reboot and a clock that is behind", 2, 0, -(DAY_MS as i64), 0),
    ];
    for (case, boot, away_ms, wall_ms, advanced_ms) in cases {
        let wall = WallTime::new(rig.now.wall.get().saturating_add_signed(wall_ms));
        let now = Now { monotonic: rig.now.monotonic.after_ms(away_ms), wall };
        let options = RigOptions { boot, now, ..RigOptions::default() };
        let mut rig = Rig::start(&rig.disk.after_power_loss(7), options).expect("recovered");
        assert_eq!(rig.delays_advanced_ms, advanced_ms, "{case}");
        // The count survives a checkpoint, and is not repeated.
        rig.node.handle_checkpoint_request(rig.now);
        rig.pump().expect("no crash");
        let mut rig = Rig::start(&rig.disk.clone(), options).expect("recovered");
        rig.connect(CONNECTION);
        join(&mut rig, topic, "billing", 1, 100);
        let mut came = ack_all(&mut rig, 1);
        came.sort_unstable();
        assert_eq!(
            came,
            if advanced_ms > 0 { vec![1, 2] } else { vec![2] },
            "{case}: TTL and retention do not count it"
        );
        assert_eq!(delivered_within(&mut rig, 1, 59_000), [0_u64; 0], "{case}");
        assert_eq!(delivered_within(&mut rig, 1, 1500), if advanced_ms > 0 { vec![3] } else { vec![] }, "{case}");
    }
}

#[test]
fn a_correction_of_the_wall_clock_does_not_count_as_part_of_a_later_outage() {
    let (mut rig, topic) = rig_with(RigOptions::default());
    send(&mut rig, topic, 1, b"", DAY_MS, 0);
    rig.now.wall = WallTime::new(rig.now.wall.get() + 30 * DAY_MS);
    rig.advance(200).expect("no crash");
    let now = Now { monotonic: rig.now.monotonic.after_ms(11_000), wall: WallTime::new(rig.now.wall.get() + 11_000) };
    let rig =
        Rig::start(&rig.disk.after_power_loss(7), RigOptions { now, ..RigOptions::default() }).expect("recovered");
    assert_eq!(rig.delays_advanced_ms, 0);
}
