//! Limits on a queue's length, and expiry without a consumer, as seen by a driver (P4, P9).

mod findings;
mod neighbors;
mod tasks;

use std::assert_matches;
use std::ops::Range;

use mortarmq_admin_api::DeadLetterAction;
use mortarmq_delivery::{Counters, DropReason};
use mortarmq_node::{AdminOperation, CatalogChange, DeadLetterOperation, ErrorCode, QueryResponse, Request, TICK_MS};
use mortarmq_shard::{Group, SeekTarget, SettleKind, StartMoveTask, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::TopicIncarnation;
use serde_json::{Value, json};

use crate::links::attach;
use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, publish_timed, settle, subscribe, trace_of};

const FROM_DISK: RigOptions = RigOptions { recent_bytes: 0, ..RigOptions::DEFAULT };
/// More messages than a partition caches index entries for.
const DEEP: u64 = 22_000;

/// A node with the topic `orders`.
struct Queue {
    rig: Rig,
    topic: TopicIncarnation,
}

impl Queue {
    fn new(settings: Value) -> Self {
        Self::with_options(settings, FROM_DISK)
    }

    fn with_options(mut settings: Value, options: RigOptions) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), options).unwrap();
        rig.connect(CONNECTION);

        if settings["preset"].is_null() {
            settings["preset"] = "amqp".into();
        }
        settings["session_ms"] = 600_000.into();
        let topic = rig.declare_with("orders", 0, &settings.to_string()).unwrap();
        Self { rig, topic }
    }

    fn restart(&mut self) {
        self.rig.node.handle_checkpoint_request(self.rig.now);
        self.rig.pump().unwrap();
        self.rig = Rig::start(&self.rig.disk.clone(), RigOptions { now: self.rig.now, ..FROM_DISK }).unwrap();
        self.rig.connect(CONNECTION);
    }

    /// Returns the errors.
    fn request(&mut self, request: Request) -> Vec<ErrorCode> {
        let replies = self.rig.request(CONNECTION, vec![request]).unwrap();
        replies.into_iter().filter_map(|reply| Some(reply.result.err()?.code)).collect()
    }

    fn publish(&mut self, numbers: Range<u64>, ttl_ms: u64) {
        assert_eq!(self.request(publish_timed(self.topic, 0, numbers, b"", Times { delay_ms: 0, ttl_ms })), []);
    }

    fn join(&mut self, window: u16) {
        self.join_group("default", window, window);
    }

    fn join_group(&mut self, group: &str, subscription: u16, window: u16) {
        assert_eq!(self.request(subscribe(self.topic, group, subscription, subscription.into(), window)), []);
    }

    fn begin_redrive(&mut self, reason: Option<&str>) {
        let redrive = DeadLetterOperation {
            criteria: Default::default(),
            topic: "orders".to_owned(),
            action: DeadLetterAction::Redrive,
            partition: None,
            sequences: Vec::new(),
            reason: reason.map(str::to_owned),
            limit: None,
            rate: None,
            wait_ms: None,
            dry_run: false,
        };
        self.rig.begin_admin(AdminOperation::DeadLetters(redrive)).unwrap();
    }

    fn numbers(&mut self) -> Vec<u64> {
        self.rig.take_deliveries().iter().map(number_of).collect()
    }

    fn admin(&mut self, operation: AdminOperation) -> Result<QueryResponse, ErrorCode> {
        self.rig.admin(operation).unwrap().result.map_err(|failure| failure.code)
    }

    fn set(&mut self, settings: Value) {
        let settings = serde_json::from_value(settings).unwrap();
        self.admin(AdminOperation::ChangeTopic { topic: "orders".to_owned(), settings }).unwrap();
    }

    fn seek(&mut self, to: SeekTarget) -> Result<QueryResponse, ErrorCode> {
        self.admin(AdminOperation::Seek { topic: "orders".to_owned(), group: "default".to_owned(), to })
    }

    fn group(&self) -> &Group {
        let state = self.rig.node.shard().state();
        &state.groups[&state.topics[&self.topic].groups["default"]]
    }

    fn counters(&self) -> Counters {
        self.rig.node.shard().state().counters(self.group())
    }

    fn ready(&self) -> u64 {
        let state = self.rig.node.shard().state();
        state.ready_messages(&state.topics[&self.topic])
    }

    #[track_caller]
    fn assert_idle_for(&mut self, ms: u64) {
        let before = (self.rig.journal_bytes, self.rig.index_reads);
        self.rig.advance(ms).unwrap();
        assert_eq!((self.rig.journal_bytes, self.rig.index_reads), before);
    }
}

#[test]
fn expired_messages_behind_a_live_one_free_the_queue() {
    for live in [0, 1, 3000] {
        let mut queue = Queue::new(json!({"max_ready": live + 10, "overflow": "reject"}));
        if live > 0 {
            queue.publish(0..live, 0);
        }
        queue.publish(live..live + 10, 5000);
        queue.restart();

        queue.rig.advance(5000 + 2 * TICK_MS).unwrap();
        assert_eq!(queue.ready(), live);
        queue.assert_idle_for(3000);
    }
}

#[test]
fn p4_overflow_keeps_the_newest() {
    for partitions in [1, 4] {
        let mut queue = Queue::new(json!({"max_ready": 3, "partitions": partitions, "keep_settled": true}));
        queue.publish(0..3001, 0);
        queue.publish(3001..3002, 0);
        queue.assert_idle_for(3000);
        assert_eq!(trace_of(&mut queue.rig, "orders", 1).events[1].cause.as_deref(), Some("overflow"));

        queue.join(10);
        let mut numbers = queue.numbers();
        numbers.sort_unstable();
        assert_eq!(numbers, [2999, 3000, 3001]);
    }
}

#[test]
fn waiting_consumer_goes_first() {
    for settings in [json!({"max_ready": 0}), json!({"max_ready_bytes": 0}), json!({"ttl_ms": 1})] {
        let mut queue = Queue::new(settings);
        queue.join(2);
        queue.publish(0..5, 0);
        queue.rig.advance(TICK_MS).unwrap();

        assert_eq!(queue.numbers(), [0, 1]);
        assert_eq!((queue.counters().dropped, queue.counters().depth), (3, 2), "leases stay");
    }
}

#[test]
fn message_behind_a_live_one_expires_on_time() {
    let mut queue = Queue::new(json!({"max_ready_bytes": 1000}));
    queue.publish(0..1, 5000);
    queue.publish(1..2, 10);
    queue.publish(2..3, 0);
    queue.rig.advance(1500).unwrap();
    assert_eq!(queue.group().partitions[0].dropped_by(DropReason::Ttl), 1);
    queue.assert_idle_for(3499);

    queue.rig.advance(1).unwrap();
    assert_eq!(queue.group().partitions[0].dropped_by(DropReason::Ttl), 2);
    queue.assert_idle_for(5000);
}

#[test]
fn deep_backlog_expires_after_restart() {
    // A full `max_in_flight` makes the scheduler discard its index entries.
    let mut queue = Queue::new(json!({"max_in_flight": 1}));
    queue.join(1);
    queue.publish(0..DEEP, 5000);
    queue.restart();
    queue.assert_idle_for(4000);
    assert_eq!(queue.ready(), DEEP - 1);

    queue.rig.advance(1000).unwrap();
    assert_eq!((queue.ready(), queue.counters().dropped), (0, DEEP - 1));
}

#[test]
#[ignore = "slow"]
fn lower_limit_evicts_deep_backlog() {
    for limit in [json!({"max_ready": 2}), json!({"max_ready_bytes": 14})] {
        let mut queue = Queue::new(json!({"max_ready_bytes": 1 << 20}));
        queue.publish(0..DEEP, 0);
        queue.restart();
        assert_eq!(queue.rig.index_reads, 0, "without a TTL, nothing is read until a limit is exceeded");

        queue.set(limit);
        queue.join(10);
        assert_eq!(queue.numbers(), [DEEP - 2, DEEP - 1]);
    }
}

#[test]
fn p2_refusal_leaves_the_number_unused() {
    let mut queue = Queue::new(json!({"max_ready": 2, "overflow": "reject"}));
    assert_eq!(queue.request(publish(queue.topic, 7, 1..4, b"")), [ErrorCode::QueueFull]);
    assert_eq!(queue.request(publish(queue.topic, 7, 1..3, b"")), [], "a repeat is confirmed");

    queue.join(1);
    assert_eq!(queue.request(publish(queue.topic, 7, 3..5, b"")), [ErrorCode::QueueFull]);
    assert_eq!(queue.counters().produced, 3);
}

#[test]
fn p4_links_and_moves_wait_for_capacity() {
    for is_link in [true, false] {
        let mut queue = Queue::new(json!({"max_ready": 2, "overflow": "reject"}));
        let topic = queue.rig.declare("source", 1).unwrap();
        if is_link {
            queue.admin(attach(topic, queue.topic, 0)).unwrap();
        }
        assert_eq!(queue.request(publish(topic, 0, 0..5, b"")), []);
        if !is_link {
            let start = StartMoveTask { topic, destination: Some("orders".to_owned()), rate: None };
            queue.admin(AdminOperation::Catalog(CatalogChange::StartMoveTask(start))).unwrap();
        }
        queue.rig.advance(3000).unwrap();
        assert_eq!(queue.ready(), 2);

        queue.join(10);
        queue.rig.advance(5000).unwrap();
        assert_eq!(queue.rig.take_deliveries().len(), 5);
    }
}

#[test]
fn p4_evicted_dead_letters_can_be_redriven() {
    let mut queue = Queue::new(json!({"max_ready": 1, "dead_letter_exchange": "missing"}));
    queue.publish(0..2, 100);
    queue.rig.advance(1000).unwrap();
    assert_eq!((queue.counters().dlq, queue.counters().dropped), (2, 0));

    // Without a consumer, they would be forwarded again.
    queue.join_group("default", 1, 1);
    assert_eq!(queue.request(Request::Heartbeat { subscription: 1, leave: true }), []);
    queue.set(json!({"overflow": "reject"}));
    for reason in ["ttl", "overflow"] {
        queue.begin_redrive(Some(reason));
        assert_eq!(queue.ready(), 1, "the second redrive waits");
    }

    queue.join(10);
    queue.rig.advance(1000).unwrap();
    assert_eq!(queue.numbers(), [1, 0]);
}

#[test]
fn dead_letters_have_their_own_retention() {
    let mut queue = Queue::new(json!({"dead_letter_retention_ms": 60_000}));
    queue.join(1);
    queue.publish(0..3, 0);
    let delivery = queue.rig.take_deliveries().remove(0);
    queue.request(settle(1, &delivery, SettleKind::DeadLetter { error: String::new() }));

    for (wait_ms, dead_letters) in [(59_000, 1), (4000, 0)] {
        queue.rig.advance(wait_ms).unwrap();
        let state = queue.rig.node.shard().state();
        assert_eq!(state.ready_messages(state.topic_by_name("$dlq.orders").unwrap().1), dead_letters);
    }
    assert_eq!(queue.counters().depth, 2);
}

#[test]
fn seek_to_latest_spares_leases() {
    let mut queue = Queue::new(json!({"max_ready_bytes": 7, "overflow": "reject"}));
    queue.join(2);
    queue.publish(0..7, 0);

    let delete = AdminOperation::DeleteGroup { topic: "orders".to_owned(), group: "default".to_owned() };
    assert_eq!(queue.admin(delete).err(), Some(ErrorCode::InvalidTopic));
    assert_eq!(queue.seek(SeekTarget::Earliest).err(), Some(ErrorCode::InvalidTopic));
    assert_matches!(queue.seek(SeekTarget::Latest), Ok(QueryResponse::Repositioned(moved)) if moved.dropped == 5);
    queue.publish(0..7, 0);
    assert_eq!(queue.counters().depth, 9);

    queue.set(json!({"max_ready_bytes": null}));
    queue.seek(SeekTarget::Earliest).unwrap();
    queue.rig.node.shard().check();
}
