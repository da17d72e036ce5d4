//! Queue settings beside named groups, redrives, links and other consumers.

use mortarmq_node::{AdminOperation, CatalogChange, ErrorCode, Request, TICK_MS};
use mortarmq_shard::{SeekTarget, SettleKind, StartMoveTask};
use serde_json::json;

use super::{FROM_DISK, Queue};
use crate::links::attach;
use crate::support::{CONNECTION, RigOptions, number_of, publish, settle, subscribe};

impl Queue {
    /// Forwards its dead letters to the topic `late`.
    fn forwarding(mut settings: serde_json::Value) -> Self {
        settings["dead_letter_exchange"] = "".into();
        settings["dead_letter_routing_key"] = "late".into();
        settings["keep_settled"] = true.into();
        Self::new(settings)
    }

    /// Settles the deliveries since the last call, and returns their numbers.
    fn settle_all(&mut self, subscription: u16, kind: &SettleKind) -> Vec<u64> {
        let deliveries = self.rig.take_deliveries();
        let settles = deliveries.iter().map(|delivery| settle(subscription, delivery, kind.clone()));
        self.rig.request(CONNECTION, settles.collect()).unwrap();
        deliveries.iter().map(number_of).collect()
    }

    fn stored_in(&self, topic: &str) -> u64 {
        let (_, topic) = self.rig.node.shard().state().topic_by_name(topic).unwrap();
        topic.partitions.iter().map(|partition| partition.last_seq.get()).sum()
    }

    fn depth_of(&self, group: &str) -> u64 {
        let state = self.rig.node.shard().state();
        state.counters(&state.groups[&state.topics[&self.topic].groups[group]]).depth
    }

    fn leave(&mut self, subscription: u16) {
        assert_eq!(self.request(Request::Heartbeat { subscription, leave: true }), []);
    }
}

#[test]
fn limits_follow_a_named_group() {
    for limit in [json!({"max_ready": 3}), json!({"max_ready_bytes": 6})] {
        let mut settings = json!({"overflow": "reject"});
        settings.as_object_mut().unwrap().extend(limit.as_object().unwrap().clone());
        let mut queue = Queue::new(settings);
        queue.join_group("senders", 1, 1);
        for number in 0..10 {
            queue.publish(number..number + 1, 0);
            assert_eq!(queue.settle_all(1, &SettleKind::Ack), [number]);
        }

        queue.restart();
        queue.publish(10..13, 0);
        assert_eq!(queue.request(publish(queue.topic, 0, 13..14, b"")), [ErrorCode::QueueFull], "{limit}");
    }
}

#[test]
fn p4_limits_leave_a_second_group_alone() {
    for overflow in ["evict", "reject"] {
        for (apply_version_max, kept) in [(4, 3), (5, 10)] {
            let options = RigOptions { apply_version_max, ..FROM_DISK };
            let mut queue = Queue::with_options(json!({"max_ready": 3, "overflow": overflow}), options);
            queue.join_group("archive", 2, 1);
            queue.leave(2);
            queue.join(1);

            for number in 0..10 {
                queue.request(publish(queue.topic, 0, number..number + 1, b""));
                queue.settle_all(1, &SettleKind::Ack);
            }
            assert_eq!(queue.depth_of("archive"), kept, "{overflow}");

            queue.restart();
            queue.publish(10..11, 0);
            assert_eq!(queue.depth_of("archive"), kept + 1, "{overflow}, after the upgrade");
        }
    }
}

#[test]
fn named_group_takes_over_from_an_expired_queue() {
    let mut queue = Queue::new(json!({"max_ready": 3, "overflow": "reject"}));
    for (subscription, group) in [(1, "default"), (2, "senders")] {
        queue.join_group(group, subscription, 1);
        queue.leave(subscription);
    }
    let settings = serde_json::from_value(json!({"expire_idle_ms": 1000})).unwrap();
    queue.admin(AdminOperation::ChangeGroup { topic: "orders".into(), group: "default".into(), settings }).unwrap();
    queue.rig.advance(2000).unwrap();
    assert!(!queue.rig.node.shard().state().topics[&queue.topic].groups.contains_key("default"));

    queue.restart();
    assert_eq!(queue.request(publish(queue.topic, 0, 0..4, b"")), [ErrorCode::QueueFull]);
}

#[test]
fn p6_finished_jobs_are_never_forwarded() {
    let mut queue = Queue::forwarding(json!({"ttl_ms": 1000}));
    queue.rig.declare("late", 1).unwrap();
    queue.join_group("senders", 1, 10);
    queue.publish(0..5, 0);
    assert_eq!(queue.settle_all(1, &SettleKind::Ack).len(), 5);
    queue.rig.advance(2000).unwrap();

    let replay = AdminOperation::Seek { topic: "orders".into(), group: "senders".into(), to: SeekTarget::Earliest };
    queue.admin(replay).unwrap();
    queue.join_group("curious", 2, 10);
    queue.restart();
    queue.rig.advance(2000).unwrap();

    assert_eq!(queue.stored_in("late"), 0);
    assert_eq!(queue.rig.node.shard().state().topics[&queue.topic].groups.len(), 2, "no group default");
}

#[test]
fn consumer_that_comes_in_time_leaves_no_other_group() {
    let mut queue = Queue::forwarding(json!({"ttl_ms": 5000, "max_ready": 5}));
    queue.publish(0..5, 0);
    queue.rig.advance(2000).unwrap();

    queue.join_group("senders", 1, 10);
    assert_eq!(queue.settle_all(1, &SettleKind::Ack).len(), 5);
    queue.rig.advance(5000).unwrap();
    assert_eq!(queue.rig.node.shard().state().topics[&queue.topic].groups.len(), 1);
}

#[test]
fn late_group_stops_no_producer() {
    let mut queue = Queue::new(json!({"max_ready": 5, "overflow": "reject", "keep_settled": true}));
    queue.join_group("senders", 1, 100);
    queue.publish(0..1, 0);
    queue.settle_all(1, &SettleKind::Nack { delay_ms: 3_600_000, error: String::new() });
    queue.publish(1..20, 0);
    queue.settle_all(1, &SettleKind::Ack);

    queue.join_group("curious", 2, 1);
    queue.leave(2);
    queue.publish(20..30, 0);
}

#[test]
fn p4_expired_message_is_forwarded_once() {
    let mut queue = Queue::forwarding(json!({"ttl_ms": 1000}));
    queue.rig.declare("late", 1).unwrap();
    queue.publish(0..3, 0);
    queue.rig.advance(2000).unwrap();
    assert_eq!(queue.stored_in("late"), 3, "before any consumer");

    for (subscription, group) in [(1, "senders"), (2, "audit")] {
        queue.join_group(group, subscription, 1);
        queue.leave(subscription);
    }
    queue.publish(3..8, 0);
    queue.rig.advance(2000).unwrap();
    assert_eq!((queue.stored_in("late"), queue.depth_of("senders"), queue.depth_of("audit")), (8, 0, 0));
}

#[test]
fn p4_forwarding_outlasts_a_deleted_group() {
    for has_queue in [false, true] {
        let mut queue = Queue::forwarding(json!({"ttl_ms": 1000}));
        queue.rig.declare("late", 1).unwrap();
        if !has_queue {
            queue.join_group("curious", 1, 1);
        }
        queue.publish(0..3, 0);
        if has_queue {
            queue.join_group("curious", 1, 1);
        }

        assert_eq!(queue.settle_all(1, &SettleKind::Ack), [0]);
        queue.leave(1);
        queue.admin(AdminOperation::DeleteGroup { topic: "orders".into(), group: "curious".into() }).unwrap();
        queue.restart();
        queue.rig.advance(3000).unwrap();
        assert_eq!(queue.stored_in("late"), 2, "all but the one that was acked");
    }
}

#[test]
fn p4_upgrade_evicts_no_backlog() {
    let mut queue = Queue::with_options(json!({"max_ready": 2}), RigOptions { apply_version_max: 3, ..FROM_DISK });
    queue.join_group("audit", 1, 1);
    queue.leave(1);
    queue.publish(0..10, 0);

    queue.restart();
    queue.rig.advance(5000).unwrap();
    assert_eq!(queue.rig.node.shard().state().defaults().apply_version, mortarmq_shard::APPLY_VERSION_MAX);
    queue.publish(10..15, 0);
    assert_eq!((queue.depth_of("default"), queue.depth_of("audit")), (2, 15));
}

#[test]
fn p4_redrive_forwards_again() {
    let mut queue = Queue::forwarding(json!({"ttl_ms": 300}));
    queue.publish(0..1, 0);
    queue.rig.advance(1000).unwrap();

    queue.rig.declare("late", 1).unwrap();
    queue.begin_redrive(None);
    queue.publish(1..5, 0);
    queue.rig.advance(1000).unwrap();
    assert_eq!(queue.stored_in("late"), 5);
}

#[test]
#[ignore = "slow"]
fn p4_redrive_evicts_nothing_in_a_target() {
    let mut queue = Queue::forwarding(json!({"ttl_ms": 300}));
    queue.publish(0..600, 0);
    queue.rig.advance(1000).unwrap();

    let late = queue.rig.declare_with("late", 0, r#"{"preset":"amqp","max_ready":20}"#).unwrap();
    queue.begin_redrive(None);
    queue.rig.advance(1000).unwrap();
    assert_eq!(queue.stored_in("late"), 20);

    queue.rig.request(CONNECTION, vec![subscribe(late, "default", 1, 1, 1000)]).unwrap();
    queue.rig.advance(5000).unwrap();
    assert_eq!(queue.rig.take_deliveries().len(), 600);
}

#[test]
fn message_without_ttl_holds_back_no_expiry() {
    let mut queue = Queue::new(json!({}));
    queue.publish(0..100, 0);
    queue.set(json!({"ttl_ms": 300}));
    queue.join(1);
    queue.publish(100..105, 0);
    queue.rig.advance(1000).unwrap();

    assert_eq!((queue.counters().dropped, queue.counters().depth), (5, 100));
    queue.assert_idle_for(3000);
}

#[test]
fn p4_redrive_evicts_nothing() {
    let mut queue = Queue::new(json!({"max_ready": 2}));
    queue.join_group("default", 1, 10);
    queue.publish(0..10, 0);
    queue.settle_all(1, &SettleKind::DeadLetter { error: String::new() });
    queue.leave(1);

    queue.begin_redrive(None);
    queue.rig.advance(1000).unwrap();
    assert_eq!((queue.ready(), queue.counters().dropped), (2, 0));

    queue.join(20);
    queue.rig.advance(1000).unwrap();
    assert_eq!(queue.numbers(), (0..10).collect::<Vec<_>>());
}

#[test]
fn waiting_messages_get_room_before_publishes() {
    for source in ["link", "move task", "redrive"] {
        let mut queue = Queue::new(json!({"overflow": "reject"}));
        let other = queue.rig.declare("source", 1).unwrap();
        if source == "redrive" {
            queue.join_group("default", 9, 10);
            queue.publish(0..10, 0);
            queue.settle_all(9, &SettleKind::DeadLetter { error: String::new() });
            queue.leave(9);
        }

        queue.set(json!({"max_ready": 2}));
        match source {
            "link" => _ = queue.admin(attach(other, queue.topic, 0)).unwrap(),
            "redrive" => queue.begin_redrive(None),
            _ => {}
        }
        assert_eq!(queue.request(publish(other, 0, 0..10, b"")), []);
        if source == "move task" {
            let start = StartMoveTask { topic: other, destination: Some("orders".to_owned()), rate: None };
            queue.admin(AdminOperation::Catalog(CatalogChange::StartMoveTask(start))).unwrap();
        }
        queue.rig.advance(100).unwrap();

        // A publisher is first in every batch, and also in the one after the batch that frees a place.
        queue.join(1);
        let mut are_published = Vec::new();
        while are_published.len() < 10 {
            for delivery in queue.rig.take_deliveries() {
                are_published.push(delivery.record.body().ends_with(b"100"));
                let requests = [settle(1, &delivery, SettleKind::Ack), publish(queue.topic, 0, 100..101, b"")];
                queue.rig.request(CONNECTION, requests.into()).unwrap();
            }
            queue.request(publish(queue.topic, 0, 100..101, b""));
            queue.rig.advance(TICK_MS).unwrap();
        }
        assert_eq!(are_published, [false; 10], "a publish overtook the {source}");

        queue.join(50);
        queue.rig.advance(TICK_MS).unwrap();
        queue.publish(200..202, 0);
    }
}

#[test]
fn message_that_a_consumer_takes_needs_no_room() {
    let mut queue = Queue::new(json!({"max_ready": 10, "overflow": "reject"}));
    queue.join(100);

    let refused = queue.request(publish(queue.topic, 0, 0..120, b""));
    assert_eq!((queue.numbers().len(), queue.ready(), refused.len()), (100, 10, 10));
}

#[test]
fn waiting_retries_hold_back_no_job() {
    let mut queue = Queue::new(json!({"max_passed_over": 4}));
    queue.join_group("default", 1, 10);
    for number in 0..20 {
        queue.publish(number..number + 1, 0);
        assert_eq!(queue.settle_all(1, &SettleKind::Nack { delay_ms: 3_600_000, error: String::new() }), [number]);
    }
}

#[test]
fn free_lease_goes_to_the_consumer_with_the_fewest() {
    let mut queue = Queue::new(json!({"max_leases": 2}));
    queue.join_group("default", 1, 10);
    queue.publish(0..1, 0);
    assert_eq!(queue.numbers(), [0], "the slow consumer keeps it");

    queue.join_group("default", 2, 10);
    queue.publish(1..20, 0);
    for number in 1..20 {
        let held = queue.group().members.values().map(|member| member.held_messages);
        assert_eq!(held.collect::<Vec<_>>(), [1, 1]);
        assert_eq!(queue.settle_all(2, &SettleKind::Ack), [number]);
    }
}
