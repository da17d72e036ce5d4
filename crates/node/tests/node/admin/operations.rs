//! Consumer group admin operations on a full node: purge, seek in both directions and delete, with restarts and power losses.

use std::assert_matches;
use std::collections::BTreeSet;

use mortarmq_admin_api::Repositioned;
use mortarmq_node::{
    AdminOperation, Delivery, ErrorCode, Outcome, Query, QueryReply, QueryResponse, Request, Response, SeekTarget,
};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Cause, DeliveryId, Partition, Seq};

use crate::support::{CONNECTION, Crashed, Rig, RigOptions, number_of, publish, settle, subscribe, trace_of};

fn rig() -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

fn purge() -> AdminOperation {
    AdminOperation::Purge { topic: "orders".to_owned(), group: Some("billing".to_owned()) }
}

fn seek(to: SeekTarget) -> AdminOperation {
    AdminOperation::Seek { topic: "orders".to_owned(), group: "billing".to_owned(), to }
}

fn at(seq: u64) -> SeekTarget {
    SeekTarget::At(vec![(Partition::ZERO, Seq::new(seq))])
}

fn delete() -> AdminOperation {
    AdminOperation::DeleteGroup { topic: "orders".to_owned(), group: "billing".to_owned() }
}

/// The replayed and dropped counts.
fn counts(reply: &QueryReply) -> (u64, u64) {
    match &reply.result {
        Ok(QueryResponse::Repositioned(Repositioned { replayed, dropped, partial: false })) => (*replayed, *dropped),
        other => panic!("an act is answered with counts, not {other:?}"),
    }
}

/// Produced, delivered, dropped and depth of the only group. They must balance.
fn counters(rig: &mut Rig) -> Result<[u64; 4], Crashed> {
    let Ok(QueryResponse::Balance(view)) = rig.query(Query::Balance { topic: None })?.result else {
        panic!("the books are told")
    };
    let counters = &view.paths[0];
    assert_eq!(
        counters.produced,
        counters.delivered + counters.dropped + counters.dlq + counters.depth,
        "P9: {counters:?}"
    );
    rig.node.shard().check();
    Ok([counters.produced, counters.delivered, counters.dropped, counters.depth])
}

fn ack(rig: &mut Rig, delivery: &Delivery) -> Result<SettleCode, Crashed> {
    let replies = rig.request(CONNECTION, vec![settle(1, delivery, SettleKind::Ack)])?;
    match &replies[0].result {
        Ok(Response::Settled(codes)) => Ok(codes[0]),
        other => panic!("a settle is answered with codes, not {other:?}"),
    }
}

/// A message's trace stages with their causes, and its current state.
fn trace(rig: &mut Rig, seq: u64) -> (Vec<(&'static str, &'static str)>, &'static str) {
    let view = trace_of(rig, "orders", seq);
    let stages =
        view.events.iter().map(|event| (event.stage.as_str(), event.cause.as_deref().unwrap_or_default())).collect();
    (stages, view.standing[0].standing.as_ref())
}

#[test]
fn p4_p9_purge_empties_active_group() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..31, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    assert_eq!(held.len(), 10);
    assert_eq!(ack(&mut rig, &held[0]).expect("no crash"), SettleCode::Done);
    let before = rig.node.position();
    let reply = rig.admin(purge()).expect("no crash");
    assert_eq!(counts(&reply), (0, 29));
    assert!(reply.position.commit_index > before.commit_index && reply.position.epoch == before.epoch, "{reply:?}");
    assert_eq!(counters(&mut rig).expect("no crash"), [30, 1, 29, 0]);
    for delivery in &held[1..] {
        assert_eq!(ack(&mut rig, delivery).expect("no crash"), SettleCode::Unknown, "a late settle changes nothing");
    }
    assert_eq!(ack(&mut rig, &held[0]).expect("no crash"), SettleCode::Done, "a repeated one is answered as before");
    let leased = ("leased", "first");
    assert_eq!(trace(&mut rig, 1), (vec![("stored", ""), leased, ("acked", "")], "done"));
    let purged = vec![("stored", ""), leased, ("lease_ended", "released"), ("dropped", "purge")];
    assert_eq!(trace(&mut rig, 2), (purged, "dropped"));
    assert_eq!(trace(&mut rig, 30), (vec![("stored", ""), ("dropped", "purge")], "dropped"));
    rig.take_deliveries();
    rig.request(CONNECTION, vec![publish(topic, 9, 31..41, b"")]).expect("no crash");
    let fresh: Vec<u64> = rig.take_deliveries().iter().map(number_of).collect();
    assert_eq!(fresh, (31..41).collect::<Vec<_>>(), "the whole window is free again");
}

#[test]
#[ignore = "slow"]
fn p4_p9_large_purge_continues_in_background() {
    // Goal: no batch exceeds its step limit, however many messages are leased, and one request is enough. Method: lease 2,500 of
    // 100,000 messages. The journal is slow, so that each batch can be observed.
    let mut rig =
        Rig::start(&MemoryDisk::new(), RigOptions { recent_bytes: 4096, ..RigOptions::default() }).expect("fresh");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 2500)]).expect("no crash");
    for first in (1..100_000).step_by(1000) {
        rig.request(CONNECTION, vec![publish(topic, 9, first..first + 1000, b"")]).expect("no crash");
    }
    rig.catch_up().expect("no crash");
    let offered =
        |rig: &Rig| rig.node.shard().state().groups.values().next().expect("a group").partitions[0].passed_over();
    assert_eq!(offered(&rig), 2500);
    rig.slow = true;
    let ask = rig.begin_admin(purge()).expect("no crash");
    let (mut left, mut batches) = (offered(&rig), 0);
    while left > 0 {
        assert!(rig.finish_one(0).expect("no crash"), "somebody has to go on: {left} are left");
        let now = offered(&rig);
        assert!(left - now <= 1024, "{} messages in one batch", left - now);
        batches += u32::from(now < left);
        left = now;
    }
    assert_eq!(batches, 3);
    rig.slow = false;
    rig.catch_up().expect("no crash");
    assert_eq!(counts(&rig.queries.remove(&ask).expect("answered")), (0, 100_000));
    assert_eq!(counters(&mut rig).expect("no crash"), [100_000, 0, 100_000, 0]);
}

/// Messages that stay unacked until the backward seek in the test below.
const UNSETTLED: [u64; 3] = [37, 38, 39];

/// Takes a replay's deliveries: each comes once as replayed, then as released, and never after its ack.
fn check_replay(rig: &mut Rig, seen: &mut BTreeSet<u64>, acked: &[u64]) -> Vec<Delivery> {
    let came = rig.take_deliveries();
    for delivery in &came {
        let number = number_of(delivery);
        assert!(!acked.contains(&number), "P6: {number} was acked since and came again");
        let is_first = seen.insert(number) && !UNSETTLED.contains(&number);
        let cause = if is_first { Cause::Replayed } else { Cause::Released };
        assert_eq!((delivery.cause, delivery.attempt.get()), (cause, 1), "P7: {number}");
        assert_eq!(delivery.previous == DeliveryId::ZERO, is_first, "P7: {number}");
    }
    came
}

#[test]
fn p6_p7_p8_p9_backward_seek_replays_across_restarts() {
    // Goal: replayed messages that are still unsettled survive journal recovery and a checkpoint. Method: ack all but three of 40
    // messages (three keys, some keyless) and seek back to 11. Every eight acks the member leaves and the node restarts,
    // alternately from its journal and from a checkpoint.
    let keys: [&[u8]; 4] = [b"", b"anna", b"bert", b"carl"];
    let key_of = |number: u64| keys[usize::try_from(number % 4).expect("small")];
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    for number in 1..41_u64 {
        rig.request(CONNECTION, vec![publish(topic, 9, number..number + 1, key_of(number))]).expect("no crash");
    }
    loop {
        let came = rig.take_deliveries();
        if came.is_empty() {
            break;
        }
        for delivery in came.iter().filter(|delivery| !UNSETTLED.contains(&number_of(delivery))) {
            assert_eq!(ack(&mut rig, delivery).expect("no crash"), SettleCode::Done);
        }
    }
    assert_eq!(counts(&rig.admin(seek(at(11))).expect("no crash")), (27, 0), "30 lie behind, 3 of them are leased");
    assert_eq!(counters(&mut rig).expect("no crash"), [67, 37, 0, 30]);
    let (mut seen, mut acked) = (BTreeSet::new(), Vec::new());
    for round in 0..20_u64 {
        if acked.len() == 30 {
            break;
        }
        for delivery in check_replay(&mut rig, &mut seen, &acked).iter().take(8) {
            assert_eq!(ack(&mut rig, delivery).expect("no crash"), SettleCode::Done);
            acked.push(number_of(delivery));
        }
        check_replay(&mut rig, &mut seen, &acked);
        if round % 2 == 1 {
            rig.node.handle_checkpoint_request(rig.now);
            rig.pump().expect("no crash");
        }
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
        let counted = counters(&mut rig).expect("no crash");
        let options = RigOptions { now: rig.now, ..RigOptions::default() };
        rig = Rig::start(&rig.disk.after_power_loss(round), options).expect("a clean stop");
        assert_eq!(rig.from_checkpoint, round >= 1);
        assert_eq!(counters(&mut rig).expect("no crash"), counted, "P9");
        rig.connect(CONNECTION);
        rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 71 + round, 100)]).expect("no crash");
        // A message that is released repeatedly backs off.
        rig.advance(5000).expect("no crash");
    }
    assert_eq!(acked.iter().copied().collect::<BTreeSet<_>>(), (11..41).collect());
    for key in keys.iter().skip(1) {
        let of_key: Vec<u64> = acked.iter().copied().filter(|number| key_of(*number) == *key).collect();
        assert!(of_key.is_sorted(), "P8: {of_key:?}");
    }
    assert_eq!(counters(&mut rig).expect("no crash"), [67, 67, 0, 0]);
    let round = trace(&mut rig, 12);
    let expected =
        [("stored", ""), ("leased", "first"), ("acked", ""), ("replayed", ""), ("leased", "replayed"), ("acked", "")];
    assert_eq!(round, (expected.to_vec(), "done"));
}

#[test]
fn p4_a_seek_forwards_skips_and_counts_what_it_skips() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 3)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..21, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    assert_eq!(counts(&rig.admin(seek(at(16))).expect("no crash")), (0, 12), "4 to 15; 1 to 3 are leased");
    assert_eq!(counters(&mut rig).expect("no crash"), [20, 0, 12, 8]);
    assert_eq!(trace(&mut rig, 9), (vec![("stored", ""), ("dropped", "seek")], "dropped"));
    assert_eq!(ack(&mut rig, &held[2]).expect("no crash"), SettleCode::Done, "what is leased goes on");
    assert_eq!(rig.take_deliveries().iter().map(number_of).collect::<Vec<_>>(), [16]);
    assert_eq!(counts(&rig.admin(seek(SeekTarget::Latest)).expect("no crash")), (0, 4));
    assert_eq!(counters(&mut rig).expect("no crash"), [20, 1, 16, 3]);
}

#[test]
fn p4_recreated_group_starts_after_the_deletion() {
    let mut rig = rig();
    let topic = rig.declare("orders", 2).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 20)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..51, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    for delivery in &held[..5] {
        ack(&mut rig, delivery).expect("no crash");
    }
    let more = rig.take_deliveries();
    let old = rig.node.shard().state().last_delivery;
    assert_eq!(counts(&rig.admin(delete()).expect("no crash")), (0, 45));
    assert!(rig.node.shard().state().groups.is_empty());
    let reply = rig.admin(delete()).expect("no crash");
    let failure = reply.result.expect_err("there is no such group");
    assert_eq!((failure.code, failure.outcome), (ErrorCode::UnknownGroup, Outcome::Refused));
    // The group's consumer gets an error for any request, and no more deliveries.
    let replies = rig.request(CONNECTION, vec![settle(1, &held[6], SettleKind::Ack)]).expect("no crash");
    assert_eq!(replies[0].result.as_ref().expect_err("gone").code, ErrorCode::UnknownMember);
    rig.request(CONNECTION, vec![publish(topic, 9, 51..61, b"")]).expect("no crash");
    assert!(rig.take_deliveries().is_empty());
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 2, 71, 100)]).expect("no crash");
    let again = rig.take_deliveries();
    assert_eq!(again.iter().map(number_of).collect::<BTreeSet<_>>(), (51..61).collect());
    for delivery in &again {
        assert_eq!((delivery.cause, delivery.attempt.get()), (Cause::First, 1), "a group of its own");
        assert!(delivery.delivery_id > old, "P10");
    }
    // Handles from the old group cannot settle messages in the new one.
    let late = rig.request(CONNECTION, vec![settle(2, &more[0], SettleKind::Ack)]).expect("no crash");
    assert_matches!(&late[0].result, Ok(Response::Settled(codes)) if codes[0] != SettleCode::Done, "{late:?}");
    assert_eq!(counters(&mut rig).expect("no crash"), [10, 0, 0, 10]);
}

#[test]
fn p2_operation_on_missing_target_is_rejected() {
    let mut rig = rig();
    rig.declare("orders", 2).expect("no crash");
    let refused = |rig: &mut Rig, operation| {
        let failure = rig.admin(operation).expect("no crash").result.expect_err("it does not exist");
        assert_eq!(failure.outcome, Outcome::Refused);
        failure.code
    };
    assert_eq!(refused(&mut rig, purge()), ErrorCode::UnknownGroup);
    assert_eq!(
        refused(&mut rig, AdminOperation::Purge { topic: "ordres".to_owned(), group: None }),
        ErrorCode::UnknownTopic
    );
    assert_eq!(refused(&mut rig, seek(SeekTarget::Latest)), ErrorCode::UnknownGroup);
    let all = AdminOperation::Purge { topic: "orders".to_owned(), group: None };
    assert_eq!(counts(&rig.admin(all.clone()).expect("no crash")), (0, 0), "a topic without groups owes nothing");
    let topic = rig.declare("orders", 2).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0), subscribe(topic, "audit", 2, 71, 0)])
        .expect("no crash");
    let nowhere = SeekTarget::At(vec![(Partition::new(2), Seq::FIRST)]);
    assert_eq!(refused(&mut rig, seek(nowhere)), ErrorCode::UnknownPartition);
    rig.request(CONNECTION, vec![publish(topic, 9, 1..11, b"")]).expect("no crash");
    assert_eq!(counts(&rig.admin(all).expect("no crash")), (0, 20), "all groups, each in all partitions");
}

#[test]
fn rule_6_timed_out_operation_is_unknown() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0), publish(topic, 9, 1..11, b"")])
        .expect("no crash");
    rig.catch_up().expect("no crash");
    rig.slow = true;
    let query = rig.begin_admin(purge()).expect("no crash");
    assert!(!rig.queries.contains_key(&query), "it is not applied yet");
    rig.advance(6000).expect("no crash");
    let failure = rig.queries.remove(&query).expect("nobody waits for ever").result.expect_err("it is not known");
    assert_eq!((failure.code, failure.outcome), (ErrorCode::QuorumLost, Outcome::Unknown));
    assert!(failure.message.contains("check before you retry"), "{failure:?}");
    rig.slow = false;
    rig.catch_up().expect("no crash");
    assert_eq!(counters(&mut rig).expect("no crash"), [10, 0, 10, 0]);
}

#[test]
fn p10_operation_reports_its_position() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0)]).expect("no crash");
    rig.slow = true;
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    // The journal is busy, so the purge and the requests after it go into the next batch.
    let query = rig.begin_admin(purge()).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 2..4, b"")]).expect("no crash");
    rig.slow = false;
    rig.catch_up().expect("no crash");
    let reply = rig.queries.remove(&query).expect("answered");
    assert_eq!(counts(&reply), (0, 1));
    let published: Vec<_> =
        rig.replies.remove(&CONNECTION).expect("answered").iter().map(|reply| reply.position).collect();
    assert_eq!(published[1].commit_index, reply.position.commit_index.next());
}

#[test]
fn a_seek_by_time_goes_to_the_first_message_of_each_partition_since_then() {
    let mut rig = rig();
    let topic = rig.declare("orders", 2).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 0, 1..11, b"")]).expect("no crash");
    rig.advance(1000).expect("no crash");
    let time = rig.now.wall;
    rig.request(CONNECTION, vec![publish(topic, 0, 11..17, b"")]).expect("no crash");
    for delivery in rig.take_deliveries() {
        ack(&mut rig, &delivery).expect("no crash");
    }
    let operation = |time| AdminOperation::SeekTime { topic: "orders".to_owned(), group: "billing".to_owned(), time };
    assert_eq!(counts(&rig.admin(operation(time)).expect("no crash")), (6, 0));
    let again: BTreeSet<u64> = rig.take_deliveries().iter().map(number_of).collect();
    assert_eq!(again, (11..17).collect());
    let later = time.after_ms(60_000);
    assert_eq!(counts(&rig.admin(operation(later)).expect("no crash")), (0, 0), "what is leased goes on");
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
    assert_eq!(counts(&rig.admin(operation(later)).expect("no crash")), (0, 6), "nothing is that young");
    let nobody = AdminOperation::SeekTime { topic: "orders".to_owned(), group: "audit".to_owned(), time };
    let failure = rig.admin(nobody).expect("no crash").result.expect_err("there is no such group");
    assert_eq!(failure.code, ErrorCode::UnknownGroup);
}
