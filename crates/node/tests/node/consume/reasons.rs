//! Goal: a group that delivers nothing says why, and the remedy for a limit resumes delivery. Method: bring about each reason,
//! and read the group's view, its stats and traces. The reasons that need a damaged or full disk are tested with those faults.

use mortarmq_node::{AdminOperation, Delivery, QueryResponse, Request, Subscribe};
use mortarmq_shard::{SettleKind, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::TopicIncarnation;
use mortarmq_util::testing::is_full_search;
use std::assert_matches;

use crate::support::{
    CONNECTION, Rig, RigOptions, publish, publish_timed, reasons_of, settle, subscribe, trace_of, waits_of,
};

const HOUR_MS: u32 = 3_600_000;

fn start(partitions: u16, options: &str) -> (Rig, TopicIncarnation) {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::DEFAULT).expect("a fresh disk");
    rig.connect(CONNECTION);

    let topic = rig.declare_with("orders", partitions, options).expect("no crash");
    (rig, topic)
}

/// Sends a request, and returns the deliveries that follow.
fn request(rig: &mut Rig, request: Request) -> Vec<Delivery> {
    let replies = rig.request(CONNECTION, vec![request]).expect("no crash");
    assert!(replies.iter().all(|reply| reply.result.is_ok()), "{replies:?}");
    rig.take_deliveries()
}

fn subscription(topic: TopicIncarnation, number: u16, window: u16) -> Subscribe {
    let Request::Subscribe(subscription) = subscribe(topic, "billing", number, number.into(), window) else {
        unreachable!("it builds a subscribe")
    };
    subscription
}

fn join(rig: &mut Rig, topic: TopicIncarnation, window: u16) -> Vec<Delivery> {
    request(rig, Request::Subscribe(subscription(topic, 1, window)))
}

fn postpone(rig: &mut Rig, delivery: &Delivery) {
    request(rig, settle(1, delivery, SettleKind::Nack { delay_ms: HOUR_MS, error: String::new() }));
}

/// The reason in a message's trace, and the message that it names.
fn traced(rig: &mut Rig, seq: u64) -> Option<(&'static str, Option<u64>)> {
    let wait = trace_of(rig, "orders", seq).standing[0].waiting.as_ref()?;
    Some((&wait.reason, wait.sequence))
}

/// Applies the setting that ends the first reason's remedy, and returns the number of deliveries that follow.
fn apply_remedy(rig: &mut Rig) -> usize {
    let remedy = waits_of(rig).remove(0).remedy.expect("a remedy");
    let (_, setting) = remedy.split_once("mortarmq groups set orders/billing ").expect("a command");
    let (key, value) = setting.split_once('=').expect("a setting");

    change_group(rig, key, value);
    rig.take_deliveries().len()
}

fn change_group(rig: &mut Rig, key: &str, value: &str) -> QueryResponse {
    let value = serde_json::from_str(value).unwrap_or_else(|_| serde_json::Value::from(value));

    let settings = serde_json::from_value(serde_json::json!({key: value})).expect("an object");
    let change = AdminOperation::ChangeGroup { topic: "orders".to_owned(), group: "billing".to_owned(), settings };
    rig.admin(change).expect("no crash").result.expect("a valid change")
}

#[test]
fn limit_names_message_and_remedy() {
    for limit in ["max_in_flight", "max_passed_over", "max_acked_ahead"] {
        let (mut rig, topic) = start(1, &format!(r#"{{"{limit}":2}}"#));
        request(&mut rig, publish(topic, 9, 1..4, b""));
        for delivery in &join(&mut rig, topic, 100)[1..] {
            request(&mut rig, settle(1, delivery, SettleKind::Ack));
        }
        assert!(request(&mut rig, publish(topic, 9, 4..9, b"")).is_empty(), "{limit}");

        let wait = waits_of(&mut rig).remove(0);
        assert_eq!((&*wait.reason, wait.blocking, wait.limit), (limit, true, Some(2)));
        assert_eq!((wait.sequence, wait.member.as_deref()), (Some(1), Some("0000000000000001")));
        assert!(wait.detail.ends_with("message 1 of partition 0 is leased for another 30s"), "{wait:?}");
        assert_eq!(traced(&mut rig, 8), Some((limit, Some(1))));
        assert_eq!(traced(&mut rig, 2), None, "it is acked");

        assert_eq!(apply_remedy(&mut rig), 5, "{limit}");
        assert_eq!(reasons_of(&mut rig), ["leased"]);
    }
}

#[test]
fn key_waits_for_retry() {
    let (mut rig, topic) = start(1, r#"{"max_passed_over":128}"#);
    request(&mut rig, publish(topic, 9, 1..2, b"anna"));
    let first = join(&mut rig, topic, 100).remove(0);
    postpone(&mut rig, &first);
    request(&mut rig, publish(topic, 9, 2..10, b"anna"));
    rig.advance(2000).expect("no crash");

    assert_eq!(reasons_of(&mut rig), ["key_order", "backoff"]);
    for wait in waits_of(&mut rig) {
        assert!(!wait.blocking && wait.detail.ends_with("message 1 of partition 0 is retried in 59m 58s"), "{wait:?}");
    }
    assert_eq!(traced(&mut rig, 1), Some(("backoff", Some(1))));
    assert_eq!(traced(&mut rig, 2), Some(("key_order", Some(1))));
    assert_eq!(traced(&mut rig, 9), Some(("key_order", Some(1))), "it is packed");

    change_group(&mut rig, "order", "none");
    assert_eq!(rig.take_deliveries().len(), 8);
}

#[test]
fn retry_behind_delayed_message_has_reason() {
    let (mut rig, topic) = start(1, r#"{"max_attempts":0,"retry_backoff_base_ms":0,"max_in_flight":1}"#);
    request(&mut rig, publish(topic, 9, 1..3, b""));
    request(&mut rig, publish_timed(topic, 9, 3..4, b"", Times { delay_ms: HOUR_MS.into(), ttl_ms: 0 }));

    let mut delivery = join(&mut rig, topic, 100).remove(0);
    for _ in 0..2 {
        let nack = SettleKind::Nack { delay_ms: 0, error: String::new() };
        delivery = request(&mut rig, settle(1, &delivery, nack)).remove(0);
    }

    assert_eq!(delivery.seq.get(), 2, "the first message is requeued");
    assert_eq!(reasons_of(&mut rig), ["max_in_flight", "delayed"]);
}

#[test]
fn hot_key_fills_partition() {
    let (mut rig, topic) = start(1, "");
    join(&mut rig, topic, 100);
    request(&mut rig, publish(topic, 0, 0..1, b"anna"));

    let (thousands, expected) = if is_full_search() { (1051, "hot_key_limit") } else { (5, "key_order") };
    for _ in 0..thousands {
        request(&mut rig, publish(topic, 0, 0..1000, b"anna"));
    }
    let wait = waits_of(&mut rig).remove(0);
    assert_eq!((&*wait.reason, wait.sequence), (expected, Some(1)));

    let changed = change_group(&mut rig, "order", "none");
    assert_matches!(&changed, QueryResponse::Group(view) if view.waiting[0].reason == "moving");
}

#[test]
fn delay_names_earliest_due_time() {
    for window in [0, 100] {
        let (mut rig, topic) = start(2, "");
        join(&mut rig, topic, window);
        assert!(waits_of(&mut rig).is_empty(), "the group has no messages");

        let published_at = rig.now.wall.get();
        for (number, delay_ms) in [(1, 9000), (2, 5000)] {
            request(&mut rig, publish_timed(topic, 9, number..number + 1, b"", Times { delay_ms, ttl_ms: 0 }));
        }
        rig.advance(1000).expect("no crash");

        assert_eq!(reasons_of(&mut rig), ["delayed"]);
        let wait = waits_of(&mut rig).remove(0);
        assert_eq!((wait.partitions, wait.due_in_ms, wait.due_at_ms), (2, Some(4000), Some(published_at + 5000)));
        assert_eq!(traced(&mut rig, 1), Some(("delayed", Some(1))));

        rig.advance(4000).expect("no crash");
        let expected = if window == 0 { ["not_polling", "delayed"] } else { ["delayed", "leased"] };
        assert_eq!(reasons_of(&mut rig), expected);
    }
}

#[test]
fn consumer_stalls_and_disappears() {
    let (mut rig, topic) = start(1, "");
    request(&mut rig, publish(topic, 9, 1..4, b""));
    join(&mut rig, topic, 1);
    assert_eq!(reasons_of(&mut rig), ["no_credit"]);

    rig.node.handle_congestion(rig.now, CONNECTION, true);
    assert_eq!(reasons_of(&mut rig), ["slow_consumer"]);

    rig.node.handle_disconnected(rig.now, CONNECTION);
    assert_eq!(reasons_of(&mut rig), ["disconnected"]);

    rig.advance(15_000).expect("no crash");
    assert_eq!(reasons_of(&mut rig), ["no_consumer"]);
    assert_eq!(traced(&mut rig, 3), Some(("no_consumer", None)));
}

#[test]
fn message_exceeds_remaining_credit() {
    let (mut rig, topic) = start(1, r#"{"credit_bytes":100,"order":"none"}"#);
    request(&mut rig, publish(topic, 9, 1..3, &[b'k'; 60]));

    assert_eq!(join(&mut rig, topic, 100).len(), 1);
    assert_eq!(reasons_of(&mut rig), ["no_credit"]);
}

#[test]
fn isolated_message_occupies_consumer() {
    let (mut rig, topic) = start(1, r#"{"lease_ms":1000,"retry_backoff_base_ms":0}"#);
    request(&mut rig, publish(topic, 9, 1..3, b""));
    join(&mut rig, topic, 100);
    rig.advance(2500).expect("no crash");
    request(&mut rig, publish(topic, 9, 3..4, b""));

    assert_eq!(reasons_of(&mut rig), ["isolation"]);
    assert_eq!(traced(&mut rig, 2), Some(("isolation", Some(2))));
    assert_eq!(traced(&mut rig, 3), Some(("isolation", None)));
}

#[test]
fn handover_names_previous_owner() {
    let (mut rig, topic) = start(2, "");
    request(&mut rig, publish(topic, 9, 1..9, b""));
    for number in [1, 2] {
        request(&mut rig, Request::Subscribe(Subscribe { is_exclusive: true, ..subscription(topic, number, 1) }));
    }

    assert_eq!(reasons_of(&mut rig), ["handover", "no_credit"]);
    assert_eq!(
        waits_of(&mut rig)[0].detail,
        "partition 1 is moving to another consumer; waiting for consumer 0000000000000001 for at most 10s"
    );
}

#[test]
fn p4_full_state_resumes_with_capacity() {
    let set_limit = |rig: &mut Rig, limit: u64| {
        let values = serde_json::from_value(serde_json::json!({"state_entries_max": limit})).expect("an object");
        assert!(rig.admin(AdminOperation::ChangeDefaults { values }).expect("no crash").result.is_ok());
    };
    let (mut rig, topic) = start(1, "");
    set_limit(&mut rig, 1000);
    join(&mut rig, topic, 100);

    // A command may exceed the limit, so it is the last of these that finds the state full.
    for count in [1, 1100, 1] {
        request(&mut rig, publish(topic, 0, 0..count, b"anna"));
    }
    assert!(request(&mut rig, publish(topic, 0, 0..1, b"ben")).is_empty());

    assert_eq!(reasons_of(&mut rig), ["state_entries_max", "key_order"]);
    assert_eq!(traced(&mut rig, 1103), Some(("state_entries_max", Some(1))));

    set_limit(&mut rig, 2000);
    assert_eq!(rig.take_deliveries().len(), 1, "the other key continues without another request");
}
