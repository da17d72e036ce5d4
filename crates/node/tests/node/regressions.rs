//! Regression tests: event sequences that exposed bugs in the node, with comments that describe the bugs.

use mortarmq_node::{Query, QueryResponse, Request, Response};
use mortarmq_shard::{SettleItem, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ConnectionId, DeliveryId, Partition, Seq};
use mortarmq_wire::ErrorCode;
use std::assert_matches;

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe};

fn rig() -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

#[test]
fn a_topic_that_is_deleted_in_the_batch_of_a_subscribe_ends_the_subscription() {
    // The node looked up the new member's group after applying the whole batch, and crashed. Any client could trigger it.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    let delete = Request::Delete { name: "orders".to_owned() };
    let replies = rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10), delete]).expect("no crash");
    assert_matches!(replies[0].result, Ok(Response::Subscribed { .. }), "{replies:?}");
    assert_matches!(replies[1].result, Ok(Response::Deleted { existed: true }), "{replies:?}");
    let replies =
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
    assert_eq!(replies[0].result.as_ref().expect_err("it has ended").code, ErrorCode::UnknownMember);
}

#[test]
fn p3_idle_producer_keeps_its_sequence() {
    // The publish expired its own producer stream. Apply then crashed, and so did every recovery.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..3, b"")]).expect("no crash");
    rig.now.monotonic = rig.now.monotonic.after_ms(3 * 86_400_000);
    rig.advance(100).expect("no crash");
    let replies = rig.request(CONNECTION, vec![publish(topic, 9, 2..4, b"")]).expect("no crash");
    let stored: Vec<(u64, bool)> = replies
        .iter()
        .map(|reply| match &reply.result {
            Ok(Response::Published(published)) => (published.seq.get(), published.deduplicated),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(stored, [(2, true), (3, false)]);
}

#[test]
fn larger_window_gets_remainder() {
    // Messages were split evenly among members, so those that exceeded the small window waited for the next settle.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1)]).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 2, 71, 100)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..51, b"")]).expect("no crash");
    assert_eq!(rig.take_deliveries().len(), 50, "there is credit for all of them");
}

#[test]
fn a_pull_that_is_too_small_for_the_next_message_costs_no_endless_commands() {
    // The pull retried repeatedly, at one fsync each, until it timed out.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 0, 100_000..100_002, b"")]).expect("no crash");
    let before = rig.disk.syncs();
    let pull = Request::Pull { subscription: 1, max_messages: 9, max_bytes: 3, min_bytes: 0, wait_ms: 1000 };
    rig.request(CONNECTION, vec![pull]).expect("no crash");
    rig.advance(1500).expect("no crash");
    assert!(rig.pulls.pop().is_some(), "its wait ends");
    assert!(rig.disk.syncs() - before < 5, "{} fsyncs", rig.disk.syncs() - before);
}

#[test]
#[ignore = "slow"]
fn a_group_that_lags_in_more_partitions_than_a_batch_has_deliveries_catches_up() {
    // Each lagging partition adds its own command, which made a batch's count underflow.
    let mut rig = rig();
    let topic = rig.declare("orders", 300).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 0, 1..601, b"")]).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1000)]).expect("no crash");
    let mut numbers: Vec<u64> = rig.take_deliveries().iter().map(number_of).collect();
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..601), "{} messages", numbers.len());
}

#[test]
fn a_settle_that_no_log_could_hold_is_refused_before_it_is_proposed() {
    // The command could be encoded but not decoded, which would have crashed the node and every recovery.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    let item = SettleItem {
        partition: Partition::ZERO,
        first_seq: Seq::new(1),
        first_delivery: DeliveryId::new(1),
        count: 1025,
        kind: SettleKind::Ack,
    };
    let many = vec![SettleItem { count: 1, ..item.clone() }; 1025];
    let requests = [vec![item], many].map(|items| Request::Settle { subscription: 1, items });
    for request in requests {
        let replies = rig.request(CONNECTION, vec![request]).expect("no crash");
        assert_eq!(replies[0].result.as_ref().expect_err("too many").code, ErrorCode::MalformedPayload);
    }
}

#[test]
fn in_flight_limit_proposes_no_deliver() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    let Request::Subscribe(mut wanted) = subscribe(topic, "billing", 1, 70, 100) else { unreachable!() };
    wanted.options = "{\"max_in_flight\":2}".to_owned();
    rig.request(CONNECTION, vec![Request::Subscribe(wanted)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..6, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    assert_eq!(held.len(), 2);
    let before = rig.disk.syncs();
    rig.advance(900).expect("no crash");
    assert_eq!(rig.disk.syncs(), before, "nothing is proposed while nothing can be leased");
    rig.request(CONNECTION, vec![settle(1, &held[0], SettleKind::Ack)]).expect("no crash");
    assert_eq!(rig.take_deliveries().len(), 1);
}

#[test]
fn zero_wait_pull_checks_before_empty_reply() {
    // A tick during the journal write ended the pull with no messages, although some were available.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0), publish(topic, 9, 1..4, b"")])
        .expect("no crash");
    rig.slow = true;
    rig.request(CONNECTION, vec![publish(topic, 9, 4..5, b"")]).expect("no crash");
    let pull = Request::Pull { subscription: 1, max_messages: 9, max_bytes: 0, min_bytes: 0, wait_ms: 0 };
    rig.request(CONNECTION, vec![pull]).expect("no crash");
    rig.advance(60).expect("no crash");
    rig.catch_up().expect("no crash");
    let (_, _, result) = rig.pulls.pop().expect("the pull ends");
    assert_eq!(result.expect("no failure"), 4);
}

#[test]
fn p9_balance_is_served_during_writes() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    let other = ConnectionId::new(2);
    rig.connect(other);
    rig.slow = true;
    rig.request(other, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    let reply = rig.query(Query::Balance { topic: None }).expect("no crash");
    assert!(reply.result.is_ok());
}

#[test]
fn p4_a_member_that_joined_just_before_a_crash_is_lost_in_time() {
    // The log tail is applied after the node becomes leader. Members that joined in that tail had no session, so they never
    // expired and kept their pushed messages forever.
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 10)]).expect("no crash");
    drop(rig);
    let mut rig = Rig::start(&disk, RigOptions::default()).expect("the journal is sound");
    let members = |rig: &Rig| rig.node.shard().state().groups.values().map(|group| group.members.len()).sum::<usize>();
    assert_eq!(members(&rig), 1);
    rig.advance(11_000).expect("no crash");
    assert_eq!(members(&rig), 0, "its session time was 10 s");
}

#[test]
fn p10_one_commit_index_has_one_epoch_also_after_a_start_that_applies_no_command() {
    // Responses after a restart paired the new leader's epoch with the index of an old leader's command, so clients could see one
    // index with two epochs.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    let replies = rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    let before = replies[0].position;
    let options = RigOptions { now: rig.now, ..RigOptions::default() };
    let mut rig = Rig::start(&rig.disk.after_power_loss(5), options).expect("a clean journal");
    rig.connect(CONNECTION);
    let scrape = rig.query(Query::Stats { topic: None }).expect("no crash");
    let Ok(QueryResponse::Stats(view)) = scrape.result else { panic!("stats") };
    assert_eq!(
        (scrape.position, view.commit_index, view.epoch),
        (before, before.commit_index.get(), before.epoch.get())
    );
    let replies = rig.request(CONNECTION, vec![publish(topic, 9, 2..3, b"")]).expect("no crash");
    let after = replies[0].position;
    assert!(after.epoch > before.epoch && after.commit_index > before.commit_index, "{before:?}, then {after:?}");
}
