//! The forwarder on one node: hops, cycles, full targets, retention, deletion and crashes (P4).

use std::ops::Range;

use mortarmq_delivery::GroupPartition;
use mortarmq_node::views::PeekedMessage;
use mortarmq_node::{AdminOperation, CatalogChange, Query, QueryResponse, Request};
use mortarmq_shard::deaths::{DeathReason, Deaths};
use mortarmq_shard::exchange::{Binding, Destination, ExchangeDefinition, ExchangeSettings, ExchangeType};
use mortarmq_shard::{ExchangeCommand, SettleKind, State, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde_json::{Value, json};

use super::copies::flip;
use crate::links::attach;
use crate::support::{CONNECTION, Rig, RigOptions, publish, publish_timed, settle, subscribe};

struct Queues {
    rig: Rig,
}

impl Queues {
    fn new() -> Self {
        Self::with_options(RigOptions::DEFAULT)
    }

    fn with_options(options: RigOptions) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), options).unwrap();
        rig.connect(CONNECTION);
        Self { rig }
    }

    /// `source` has evicted the messages 1 to 5, and `target` has taken the first two and is full. That stops the forwarder
    /// only until an upgrade is complete.
    fn blocked() -> Self {
        let mut queues = Self::with_options(RigOptions { apply_version_max: 3, ..RigOptions::DEFAULT });
        queues.declare("target", json!({"max_ready": 2, "overflow": "reject"}));
        queues.forward("source", "target", json!({"max_ready": 0, "dead_letter_retention_ms": 60_000}));
        queues.publish("source", 1..6);

        assert_eq!(queues.numbers("target"), [1, 2]);
        queues
    }

    fn declare(&mut self, name: &str, mut settings: Value) {
        settings["preset"] = "amqp".into();
        settings["keep_settled"] = true.into();
        self.rig.declare_with(name, 0, &settings.to_string()).unwrap();
    }

    fn forward(&mut self, name: &str, key: &str, mut settings: Value) {
        settings["dead_letter_exchange"] = "".into();
        settings["dead_letter_routing_key"] = key.into();
        self.declare(name, settings);
    }

    fn set(&mut self, topic: &str, settings: Value) {
        let settings = serde_json::from_value(settings).unwrap();
        self.rig.admin(AdminOperation::ChangeTopic { topic: topic.to_owned(), settings }).unwrap().result.unwrap();
        self.rig.advance(300).unwrap();
    }

    fn fanout(&mut self, name: &str, topics: &[&str]) {
        let settings = ExchangeSettings { kind: ExchangeType::Fanout, internal: true, ..Default::default() };
        let create =
            ExchangeCommand::Create(ExchangeDefinition { name: name.to_owned(), settings, ..Default::default() });
        let binds = topics.iter().map(|topic| ExchangeCommand::Bind {
            source: name.to_owned(),
            binding: Binding::new(Destination::Topic(topic.to_string()), ""),
            owner: None,
        });

        for command in std::iter::once(create).chain(binds) {
            self.rig.admin(AdminOperation::Catalog(CatalogChange::Exchange(command.into()))).unwrap().result.unwrap();
        }
    }

    fn request(&mut self, request: Request) {
        for reply in self.rig.request(CONNECTION, vec![request]).unwrap() {
            reply.result.unwrap();
        }
    }

    fn publish(&mut self, topic: &str, numbers: Range<u64>) {
        self.request(publish(self.id(topic), 0, numbers, b"key"));
    }

    fn reject_next(&mut self) {
        let delivery = self.rig.take_deliveries().remove(0);
        self.request(settle(1, &delivery, SettleKind::DeadLetter { error: String::new() }));
    }

    fn restart(&mut self) {
        self.rig = Rig::start(&self.rig.disk.clone(), RigOptions { now: self.rig.now, ..RigOptions::DEFAULT }).unwrap();
    }

    fn messages(&mut self, topic: &str) -> Vec<PeekedMessage> {
        let mut messages = Vec::new();
        loop {
            let from = Seq::FIRST.plus(messages.len() as u64);
            let peek = Query::Peek { topic: topic.to_owned(), partition: Partition::ZERO, from, max: 1000 };
            let Ok(QueryResponse::Peek(page)) = self.rig.query(peek).unwrap().result else {
                panic!("no topic {topic}")
            };
            if page.messages.is_empty() {
                return messages;
            }
            messages.extend(page.messages);
        }
    }

    fn numbers(&mut self, topic: &str) -> Vec<u64> {
        self.messages(topic).iter().map(|it| str::from_utf8(&it.value).unwrap().parse().unwrap()).collect()
    }

    /// The number of dead letters that the forwarder has left behind.
    fn staying(&self, source: &str) -> u64 {
        assert!(!self.state().is_forwarding(self.id(source)));
        let topic = &self.state().topics[&self.id(&format!("$dlq.{source}"))];
        self.dead_letters(source).counters(topic.partitions[0].last_seq).depth
    }

    fn dead_letters(&self, source: &str) -> &GroupPartition {
        let topic = &self.state().topics[&self.id(&format!("$dlq.{source}"))];
        &self.state().groups[&topic.groups["default"]].partitions[0]
    }

    fn id(&self, topic: &str) -> TopicIncarnation {
        self.state().topic_by_name(topic).unwrap().0
    }

    fn state(&self) -> &State {
        self.rig.node.shard().check();
        self.rig.node.shard().state()
    }
}

#[test]
fn retry_loop_counts_its_deaths() {
    let mut queues = Queues::new();
    queues.forward("work", "wait", json!({}));
    queues.forward("wait", "work", json!({"ttl_ms": 200}));
    queues.request(subscribe(queues.id("work"), "default", 1, 1, 10));
    queues.publish("work", 7..8);

    for round in 1..=3 {
        queues.reject_next();
        assert_eq!(queues.numbers("wait").len(), round, "a hop waits for no timer");
        queues.rig.advance(300).unwrap();
    }

    let PeekedMessage { key, value, mut headers, .. } = queues.messages("work").remove(3);
    let deaths = Deaths::parse(&headers.pop().unwrap().1).unwrap();
    let found: Vec<_> = deaths.entries().iter().map(|it| (&*it.topic, it.reason, it.count, it.is_first)).collect();
    assert_eq!(found, [("wait", DeathReason::Ttl, 3, false), ("work", DeathReason::Rejected, 3, true)]);
    assert_eq!(headers, [("mortarmq-exchange".into(), "".into()), ("mortarmq-routing-key".into(), "work".into())]);
    assert_eq!((key, value), ("key".into(), "7".into()));
    assert_eq!((queues.staying("work"), queues.staying("wait")), (0, 0));
}

#[test]
fn cycle_skips_only_its_own_topics() {
    let mut queues = Queues::new();
    queues.forward("first", "second", json!({"ttl_ms": 1}));
    queues.declare("second", json!({"ttl_ms": 1, "dead_letter_exchange": "all"}));
    queues.forward("third", "first", json!({"ttl_ms": 1}));
    queues.fanout("all", &["first", "second", "third"]);
    queues.publish("first", 1..2);
    for _ in 0..10 {
        queues.rig.advance(100).unwrap();
    }

    for (topic, staying) in [("first", 0), ("second", 0), ("third", 1)] {
        assert_eq!((queues.numbers(topic), queues.staying(topic)), (vec![1], staying), "{topic}");
    }
}

#[test]
fn routing_key_stays_in_its_vhost() {
    let mut queues = Queues::new();
    queues.declare("@other:a", json!({}));
    queues.declare("@shop:~40other:a", json!({}));
    queues.forward("@shop:source", "@other:a", json!({"max_ready": 0}));
    queues.publish("@shop:source", 1..2);

    assert_eq!((queues.numbers("@shop:~40other:a"), queues.numbers("@other:a")), (vec![1], vec![]));
}

#[test]
fn p4_undeliverable_dead_letters_stay() {
    let mut queues = Queues::new();
    queues.declare("source", json!({"max_ready": 0, "dead_letter_exchange": "late"}));
    queues.declare("target", json!({"max_message_bytes": 3}));
    queues.publish("source", 1..2);
    queues.fanout("late", &[]);
    queues.publish("source", 2..3);
    queues.fanout("late", &["target"]);
    queues.publish("source", 1000..1001);
    queues.publish("source", 3..500);

    assert_eq!((queues.numbers("target"), queues.staying("source")), ((3..500).collect(), 3));
    assert!(queues.dead_letters("source").position() > Seq::new(400), "marks pile up behind those that stay");

    queues.request(subscribe(queues.id("$dlq.source"), "default", 1, 1, 10));
    for seq in 1..=3 {
        let delivery = queues.rig.deliveries.remove(0).2;
        assert_eq!(delivery.seq.get(), seq);
        queues.request(settle(1, &delivery, SettleKind::Ack));
    }
    assert_eq!(queues.staying("source"), 0);
}

#[test]
fn dead_letter_says_why_it_stays() {
    let mut queues = Queues::new();
    queues.declare("tiny", json!({"max_message_bytes": 1}));

    for (source, key, reason) in [("a", "absent", "no route"), ("b", "b", "a cycle"), ("c", "tiny", "\"tiny\" refused")]
    {
        queues.forward(source, key, json!({"max_ready": 0}));
        queues.publish(source, 1000..1001);

        let query =
            Query::DeadLetters { topic: source.to_owned(), partition: Partition::ZERO, from: Seq::FIRST, max: 9 };
        let Ok(QueryResponse::DeadLetters(page)) = queues.rig.query(query).unwrap().result else { panic!("no page") };
        let found = page.dead_letters[0].info.not_forwarded.as_deref().unwrap();
        assert!(found.starts_with(reason), "{found}");
    }
}

#[test]
fn named_group_is_forwarded() {
    let mut queues = Queues::new();
    queues.declare("target", json!({}));
    queues.forward("source", "target", json!({}));
    queues.publish("source", 1..2);

    queues.request(subscribe(queues.id("source"), "senders", 1, 1, 1));
    queues.reject_next();
    assert_eq!((queues.numbers("target"), queues.staying("source")), (vec![1], 0));
}

#[test]
fn p4_no_target_holds_back_a_dead_letter() {
    let mut queues = Queues::new();
    queues.declare("full", json!({"max_ready": 1, "overflow": "reject"}));
    queues.declare("tiny", json!({"max_message_bytes": 1}));
    queues.fanout("failed", &["full", "tiny"]);
    queues.declare("source", json!({"max_ready": 0, "dead_letter_exchange": "failed"}));

    queues.publish("source", 1..6);
    assert_eq!((queues.numbers("full"), queues.staying("source")), (vec![1, 2, 3, 4, 5], 0));
}

#[test]
fn p4_full_target_outlasts_retention_and_restart() {
    let mut queues = Queues::blocked();
    queues.rig.advance(70_000).unwrap();

    let written = queues.rig.journal_bytes;
    queues.rig.advance(3000).unwrap();
    assert_eq!(queues.rig.journal_bytes, written, "waiting writes nothing");

    queues.rig.node.handle_checkpoint_request(queues.rig.now);
    queues.rig.pump().unwrap();
    queues.restart();
    queues.set("target", json!({"max_ready": null}));
    assert_eq!(queues.numbers("target"), [1, 2, 3, 4, 5]);

    let reads = queues.rig.record_reads;
    queues.rig.advance(1000).unwrap();
    assert_eq!(queues.rig.record_reads, reads, "an idle forwarder reads nothing");
}

#[test]
fn unsetting_the_exchange_ends_the_wait() {
    let mut queues = Queues::blocked();
    queues.set("source", json!({"dead_letter_exchange": null, "dead_letter_routing_key": null}));

    assert_eq!(queues.staying("source"), 3);
}

#[test]
fn p11_corrupt_dead_letter_stays() {
    let mut queues = Queues::blocked();
    flip(&queues.rig, queues.id("$dlq.source"), 5);

    queues.publish("source", 6..7);
    queues.set("target", json!({"max_ready": null}));
    assert_eq!((queues.numbers("target"), queues.staying("source")), (vec![1, 2, 3, 4, 6], 1));
}

#[test]
fn deletion_waits_for_a_while() {
    for limit in [2, 5] {
        let mut queues = Queues::blocked();
        queues.rig.begin_admin(AdminOperation::DeleteTopic { name: "source".to_owned() }).unwrap();

        queues.rig.advance(3000).unwrap();
        queues.set("target", json!({"max_ready": limit}));
        assert_eq!(queues.numbers("target").len(), limit);
        assert_eq!(queues.state().topic_by_name("source").is_some(), limit == 2);

        queues.rig.advance(3000).unwrap();
        assert!(queues.state().topic_by_name("source").is_none() && queues.state().forwarding.is_empty());
    }
}

#[test]
fn p4_deletion_waits_for_evictions() {
    let mut queues = Queues::new();
    queues.declare("target", json!({}));
    queues.forward("source", "target", json!({"max_ready": 0, "auto_delete": true}));
    let source = queues.id("source");
    queues.request(subscribe(source, "default", 1, 1, 0));

    // The eviction comes last in their batch.
    let leave = Request::Heartbeat { subscription: 1, leave: true };
    queues.rig.request(CONNECTION, vec![publish(source, 0, 1..4, b""), leave]).unwrap();

    queues.rig.advance(1000).unwrap();
    assert!(queues.state().topic_by_name("source").is_none());
    assert_eq!(queues.numbers("target"), [1, 2, 3]);
}

#[test]
fn p4_automatic_deletion_waits_for_a_delayed_link() {
    for settings in [json!({"auto_delete": true}), json!({"delete_idle_ms": 1000})] {
        let mut queues = Queues::new();
        queues.declare("source", settings);
        queues.declare("child", json!({}));
        queues.rig.admin(attach(queues.id("source"), queues.id("child"), 60_000)).unwrap().result.unwrap();
        queues.request(subscribe(queues.id("source"), "default", 1, 1, 0));
        queues.publish("source", 1..4);
        queues.request(Request::Heartbeat { subscription: 1, leave: true });

        queues.rig.advance(59_000).unwrap();
        assert!(queues.state().topic_by_name("source").is_some());
        queues.rig.advance(3000).unwrap();
        assert!(queues.state().topic_by_name("source").is_none());
        assert_eq!(queues.numbers("child"), [1, 2, 3]);
    }
}

#[test]
fn p4_message_that_expires_in_its_delay_is_forwarded() {
    for keep_settled in [false, true] {
        let mut queues = Queues::new();
        queues.declare("target", json!({}));
        queues.forward("source", "target", json!({}));
        queues.set("source", json!({"keep_settled": keep_settled}));

        let times = Times { delay_ms: 100_000, ttl_ms: 1000 };
        queues.request(publish_timed(queues.id("source"), 0, 1..2, b"", times));
        queues.rig.advance(101_000).unwrap();
        assert_eq!(queues.numbers("target"), [1], "keep_settled: {keep_settled}");
    }
}

#[test]
fn declare_does_not_overtake_deletion() {
    let mut queues = Queues::blocked();
    let delete = Request::Delete { name: "source".to_owned() };
    let declare = Request::Declare { name: "source".to_owned(), partitions: 0, options: String::new() };

    assert_eq!(queues.rig.request(CONNECTION, vec![delete, declare]).unwrap().len(), 2);
    queues.rig.advance(6000).unwrap();
    assert!(queues.state().topic_by_name("source").is_some());
}

#[test]
fn p4_each_hop_happens_once_across_a_crash() {
    for steps in 0..16 {
        let mut queues = Queues::new();
        queues.declare("target", json!({}));
        queues.forward("middle", "target", json!({"max_ready": 0}));
        queues.forward("source", "middle", json!({"max_ready": 0}));

        queues.rig.slow = true;
        queues.publish("source", 1..4);
        queues.rig.finish_journal().unwrap();
        for step in 0..steps {
            queues.rig.pump().unwrap();
            queues.rig.finish_one(step).unwrap();
        }

        queues.restart();
        assert_eq!(queues.numbers("target"), [1, 2, 3], "after {steps} steps");
    }
}

#[test]
#[ignore = "slow"]
fn more_topics_than_turns_are_served() {
    let mut queues = Queues::new();
    queues.declare("target", json!({}));
    for number in 0..300 {
        let name = number.to_string();
        queues.forward(&name, "target", json!({"ttl_ms": 100}));
        let (topic, _) = queues.rig.node.shard().state().topic_by_name(&name).unwrap();
        queues.request(publish(topic, 0, number..number + 1, b""));
    }

    queues.rig.advance(200).unwrap();
    assert_eq!(queues.numbers("target").len(), 300);
}

#[test]
#[ignore = "slow"]
fn forwarding_after_many_staying_dead_letters_adds_no_state() {
    let mut queues = Queues::with_options(RigOptions { apply_version_max: 4, ..RigOptions::DEFAULT });
    queues.forward("source", "target", json!({"max_ready": 0, "dead_letter_retention_ms": 86_400_000}));
    let source = queues.id("source");
    let evict = |queues: &mut Queues, count: u64| {
        for _ in 0..count / 1024 {
            queues.request(publish(source, 0, 0..1024, b""));
        }
        queues.rig.advance(1000).unwrap();

        let mut stored = bytes::BytesMut::new();
        queues.dead_letters("source").snapshot().encode(&mut stored);
        (queues.staying("source"), stored.len())
    };

    // These have no target, and are more than the position of their group can pass.
    let (unroutable, bytes) = evict(&mut queues, 65 * 1024);
    queues.declare("target", json!({}));
    assert_eq!(evict(&mut queues, 1024), (unroutable, bytes + 1024 * 8), "apply version 4 lists each mark");

    queues.restart();
    queues.rig.connect(CONNECTION);
    queues.rig.advance(5000).unwrap();
    assert_eq!(evict(&mut queues, 1024), (unroutable, bytes + 16), "one range holds the old marks and the new");
}
