//! Changes to settings and topics on a full node, while producers publish and consumers hold leases.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::{
    AdminOperation, Delivery, ErrorCode, Outcome, Query, QueryReply, QueryResponse, Request, Response, Settings,
};
use mortarmq_shard::{Setting, SettleCode, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Cause, ConnectionId, Partition, Seq, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe};

fn rig() -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

fn settings(text: &str) -> Settings {
    serde_json::from_str(text).expect("an object")
}

fn set_topic(text: &str) -> AdminOperation {
    AdminOperation::ChangeTopic { topic: "orders".to_owned(), settings: settings(text) }
}

fn set_group(text: &str) -> AdminOperation {
    AdminOperation::ChangeGroup { topic: "orders".to_owned(), group: "billing".to_owned(), settings: settings(text) }
}

fn refused(reply: &QueryReply) -> (ErrorCode, &str) {
    match &reply.result {
        Err(failure) => {
            assert_eq!(failure.outcome, Outcome::Refused);
            (failure.code, &failure.message)
        }
        other => panic!("it is refused, not {other:?}"),
    }
}

fn ack(rig: &mut Rig, connection: ConnectionId, delivery: &Delivery) -> Result<SettleCode, ErrorCode> {
    let replies = rig.request(connection, vec![settle(1, delivery, SettleKind::Ack)]).expect("no crash");
    match &replies[0].result {
        Ok(Response::Settled(codes)) => Ok(codes[0]),
        Err(failure) => Err(failure.code),
        other => panic!("a settle is answered with codes, not {other:?}"),
    }
}

#[test]
fn p4_partitions_are_added_durably_under_load() {
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1000)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..11, b"")]).expect("no crash");
    let reply = rig.admin(set_topic(r#"{"partitions":3,"ttl_ms":60000}"#)).expect("no crash");
    let Ok(QueryResponse::Topic(view)) = &reply.result else { panic!("{reply:?}") };
    assert_eq!((view.summary.partitions, view.partition_stats.len()), (3, 3));
    assert_eq!((&view.settings["partitions"], &view.settings["ttl_ms"]), (&3.into(), &60_000.into()));
    assert_eq!(reply.position, rig.node.position());
    // The same producer continues its sequence numbers, and the same member receives from all partitions.
    rig.request(CONNECTION, vec![publish(topic, 9, 11..41, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    let numbers: BTreeSet<u64> = held.iter().map(number_of).collect();
    assert_eq!(numbers, (1..41).collect());
    let partitions: BTreeSet<Partition> = held.iter().map(|delivery| delivery.partition).collect();
    assert_eq!(partitions.len(), 3);
    for delivery in &held[..20] {
        assert_eq!(ack(&mut rig, CONNECTION, delivery), Ok(SettleCode::Done));
    }
    // A declaration is compared with the current partition count.
    let declare = |partitions| Request::Declare { name: "orders".to_owned(), partitions, options: String::new() };
    let replies = rig.request(CONNECTION, vec![declare(3), declare(1)]).expect("no crash");
    assert!(replies[0].result.is_ok());
    assert_eq!(replies[1].result.as_ref().expect_err("another count").code, ErrorCode::TopicExistsMismatch);
    rig.node.shard().check();
    drop(rig);
    let mut rig = Rig::start(&disk, RigOptions { boot: 2, ..RigOptions::default() }).expect("it recovers");
    let state = rig.node.shard().state();
    assert_eq!(state.topics[&topic].partitions.len(), 3);
    let Ok(QueryResponse::Balance(view)) = rig.query(Query::Balance { topic: None }).expect("no crash").result else {
        panic!("the books are told")
    };
    assert_eq!((view.paths[0].produced, view.paths[0].delivered, view.paths[0].depth), (40, 20, 20), "P9");
}

#[test]
#[ignore = "slow"]
fn p4_a_topic_with_more_groups_than_a_command_has_steps_grows_at_once() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    for group in 0..1100_u16 {
        let request = subscribe(topic, &format!("g{group}"), group + 1, 70 + u64::from(group), 3);
        rig.request(CONNECTION, vec![request]).expect("no crash");
    }
    let before = rig.node.position().commit_index;
    let reply = rig.admin(set_topic(r#"{"partitions":20}"#)).expect("no crash");
    assert_eq!(rig.node.position().commit_index, before.next(), "by one command");
    let Ok(QueryResponse::Topic(view)) = &reply.result else { panic!("{reply:?}") };
    assert_eq!(view.summary.partitions, 20);
    // Every group receives messages from the new partitions.
    rig.request(CONNECTION, vec![publish(topic, 9, 1..21, b"")]).expect("no crash");
    let given = rig.take_deliveries();
    assert_eq!(given.len(), 3 * 1100);
    assert!(given.iter().any(|delivery| delivery.partition.get() > 0), "of the new ones");
    rig.node.shard().check();
}

#[test]
fn windows_sessions_and_limits_of_a_group_follow_its_settings() {
    let mut rig = rig();
    let other = ConnectionId::new(2);
    rig.connect(other);
    let topic = rig.declare("orders", 1).expect("no crash");
    // One member uses the group's window; the other sets its own.
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, u16::MAX)]).expect("no crash");
    rig.request(other, vec![subscribe(topic, "billing", 1, 71, 3)]).expect("no crash");
    let reply = rig.admin(set_group(r#"{"credit_count":5,"session_ms":2000,"max_in_flight":6}"#)).expect("no crash");
    let Ok(QueryResponse::Group(view)) = &reply.result else { panic!("{reply:?}") };
    assert_eq!((&view.settings["credit_count"], view.members.len()), (&5.into(), 2));
    rig.request(CONNECTION, vec![publish(topic, 9, 1..31, b"")]).expect("no crash");
    let held = |rig: &Rig| -> Vec<u32> {
        let group = rig.node.shard().state().groups.values().next().expect("a group");
        group.members.values().map(|member| member.held_messages).collect()
    };
    assert_eq!(held(&rig).iter().sum::<u32>(), 6, "max_in_flight");
    rig.admin(set_group(r#"{"max_in_flight":0}"#)).expect("no crash");
    assert_eq!(held(&rig), [5, 3], "the group's window, and the one that was asked for; nobody had to ask again");
    rig.admin(set_group(r#"{"credit_count":9}"#)).expect("no crash");
    assert_eq!(held(&rig), [9, 3]);
    // The session now expires after two seconds without a heartbeat.
    rig.take_deliveries();
    rig.advance(1900).expect("no crash");
    assert_eq!(held(&rig).len(), 2);
    rig.advance(200).expect("no crash");
    assert_eq!(held(&rig).len(), 0, "both are lost");
}

#[test]
fn invalid_settings_are_rejected() {
    let mut rig = rig();
    let topic = rig.declare("orders", 2).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 0)]).expect("no crash");
    let before = rig.node.shard().state().topics[&topic].settings.clone();
    let invalid = ErrorCode::InvalidTopic;
    for (operation, code, text) in [
        (
            set_topic(r#"{"ttl_ms":5,"leese_ms":1}"#),
            invalid,
            r#"unknown setting "leese_ms" (did you mean "lease_ms"?)"#,
        ),
        (set_topic(r#"{"partitions":1}"#), invalid, "partitions cannot be reduced from 2 to 1"),
        (
            set_topic(r#"{"partitions":2000}"#),
            invalid,
            "invalid value 2000 for partitions: expected an integer from 1 to 1024",
        ),
        (set_topic(r#"{"lease_ms":"1s"}"#), invalid, "invalid value \"1s\" for lease_ms"),
        (set_topic(r#"{"type":"shared"}"#), invalid, "type is fixed at creation"),
        (set_group(r#"{"start":"latest"}"#), invalid, "start is fixed at creation"),
        (set_group(r#"{"partitions":4}"#), invalid, "\"partitions\" is a topic setting"),
        (
            set_group(r#"{"order":"sideways"}"#),
            invalid,
            "invalid value \"sideways\" for order: expected \"none\" or \"key\"",
        ),
    ] {
        let reply = rig.admin(operation.clone()).expect("no crash");
        let (found, message) = refused(&reply);
        assert_eq!(found, code, "{operation:?}");
        assert!(message.starts_with(text), "{operation:?}: {message}");
    }
    assert_eq!(rig.node.shard().state().topics[&topic].settings, before);
    let nowhere = AdminOperation::ChangeTopic { topic: "ordres".to_owned(), settings: Settings::new() };
    assert_eq!(refused(&rig.admin(nowhere).expect("no crash")).0, ErrorCode::UnknownTopic);
    let nobody = AdminOperation::ChangeGroup {
        topic: "orders".to_owned(),
        group: "nobody".to_owned(),
        settings: Settings::new(),
    };
    assert_eq!(refused(&rig.admin(nobody).expect("no crash")).0, ErrorCode::UnknownGroup);
}

#[test]
fn p8_ordering_toggles_with_live_leases() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 3)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"k")]).expect("no crash");
    let held = rig.take_deliveries();
    assert_eq!(held.iter().map(number_of).collect::<Vec<_>>(), [1, 2, 3], "together, in order");
    rig.request(CONNECTION, vec![publish(topic, 9, 4..7, b"k")]).expect("no crash");
    assert_eq!(ack(&mut rig, CONNECTION, &held[2]), Ok(SettleCode::Done));
    assert_eq!(rig.take_deliveries().len(), 0, "the key is out");
    rig.admin(set_group(r#"{"order":"none"}"#)).expect("no crash");
    assert_eq!(rig.take_deliveries().iter().map(number_of).collect::<Vec<_>>(), [4], "nothing waits, and nobody asks");
    rig.admin(set_group(r#"{"order":"key"}"#)).expect("no crash");
    assert_eq!(ack(&mut rig, CONNECTION, &held[1]), Ok(SettleCode::Done));
    assert_eq!(rig.take_deliveries().len(), 0, "5 waits for 1 and 4 from here on");
    assert_eq!(ack(&mut rig, CONNECTION, &held[0]), Ok(SettleCode::Done));
    assert_eq!(rig.take_deliveries().len(), 0, "and for 4");
    rig.node.shard().check();
}

/// Deliveries for one topic name, by incarnation.
type Delivered = BTreeMap<TopicIncarnation, Vec<(Cause, u64)>>;

#[test]
fn p10_recreated_topic_starts_empty() {
    // Goal: a re-created topic inherits nothing that was in flight at the deletion (publishes, deliveries, settles, unwritten
    // records). Method: twenty incarnations of one name. Publishes and settles share a batch with the deletion, the journal and
    // segment writer are slow, and half of the incarnations include a restart.
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, RigOptions { recent_bytes: 200, ..RigOptions::default() }).expect("a fresh disk");
    let mut given = Delivered::new();
    let mut incarnations = Vec::new();
    for round in 1..=20_u64 {
        rig.connect(CONNECTION);
        let topic = rig.declare("orders", 1).expect("no crash");
        assert!(!incarnations.contains(&topic), "an incarnation is never used again");
        incarnations.push(topic);
        rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 100 + round, 50)]).expect("no crash");
        // Sequence numbers restart at 1 in each incarnation. A leftover deduplication window would treat them as retries.
        let first = round * 1000;
        let replies = rig.request(CONNECTION, vec![publish_from(topic, round, first)]).expect("no crash");
        for (number, reply) in (1..).zip(&replies) {
            let Ok(Response::Published(published)) = &reply.result else { panic!("{reply:?}") };
            assert_eq!((published.seq, published.deduplicated), (Seq::new(number), false), "life {round}");
        }
        let held = rig.take_deliveries();
        for delivery in &held {
            assert_eq!(delivery.topic, topic);
            given.entry(topic).or_default().push((delivery.cause, number_of(delivery)));
        }
        rig.slow = round % 3 == 0;
        // Send together: more publishes, a settle, the deletion, then another publish and settle.
        let delete = Request::Delete { name: "orders".to_owned() };
        let nack = |delivery: &Delivery| settle(1, delivery, SettleKind::DeadLetter { error: format!("life {round}") });
        let requests = vec![
            publish_from(topic, 0, first + 100),
            nack(&held[0]),
            delete,
            publish_from(topic, 0, first + 200),
            settle(1, &held[1], SettleKind::Ack),
            subscribe(topic, "billing", 2, 200 + round, 50),
        ];
        if round % 2 == 0 {
            rig.node.handle_requests(rig.now, CONNECTION, requests);
            rig.pump().expect("no crash");
            rig.catch_up().expect("no crash");
        } else {
            rig.request(CONNECTION, requests).expect("no crash");
            let again = AdminOperation::DeleteTopic { name: "orders".to_owned() };
            rig.slow = false;
            rig.catch_up().expect("no crash");
            assert_eq!(refused(&rig.admin(again).expect("no crash")).0, ErrorCode::UnknownTopic, "it is gone already");
        }
        rig.slow = false;
        rig.catch_up().expect("no crash");
        rig.take_deliveries();
        let state = rig.node.shard().state();
        assert!(state.topics.is_empty() && state.groups.is_empty(), "its dead letters went with it");
        rig.node.shard().check();
        if round % 4 == 0 {
            drop(rig);
            let options =
                RigOptions { boot: u8::try_from(round).expect("small"), recent_bytes: 200, ..RigOptions::default() };
            rig = Rig::start(&disk, options).expect("it recovers");
        } else {
            rig.node.handle_disconnected(rig.now, CONNECTION);
            rig.replies.clear();
        }
    }
    for (round, topic) in (1..).zip(&incarnations) {
        let expected: Vec<(Cause, u64)> = (0..5).map(|number| (Cause::First, round * 1000 + number)).collect();
        assert_eq!(given[topic], expected, "life {round}: its own messages, each for the first time");
    }
}

/// Five publishes from a producer (0: anonymous), numbered from 1. The values count up from `first`.
fn publish_from(topic: TopicIncarnation, producer: u64, first: u64) -> Request {
    crate::support::publish_values(topic, producer, 1, first..first + 5)
}

#[test]
fn topic_deletion_removes_dependents() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 5)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..4, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    let dead = settle(1, &held[0], SettleKind::DeadLetter { error: String::new() });
    rig.request(CONNECTION, vec![dead]).expect("no crash");
    let dead_letters = AdminOperation::DeleteTopic { name: "$dlq.orders".to_owned() };
    assert_eq!(refused(&rig.admin(dead_letters).expect("no crash")).0, ErrorCode::InvalidTopic);
    let reply = rig.admin(AdminOperation::DeleteTopic { name: "orders".to_owned() }).expect("no crash");
    assert_matches!(reply.result, Ok(QueryResponse::Done), "{reply:?}");
    assert_eq!(ack(&mut rig, CONNECTION, &held[1]), Err(ErrorCode::UnknownMember), "the subscription ended with it");
    assert!(rig.node.shard().state().topics.is_empty());
    let settings = rig.declare("orders", 4).expect("no crash");
    assert_ne!(settings, topic);
    assert_eq!(rig.node.shard().state().topics[&settings].settings.get(Setting::Partitions), 4);
}

#[test]
fn p4_unused_group_expires_across_restart() {
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 5)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..11, b"")]).expect("no crash");
    rig.admin(set_group(r#"{"expire_idle_ms":60000}"#)).expect("no crash");
    // A silent member's session expires after 10 s. The group is idle from then on.
    rig.advance(65_000).expect("no crash");
    assert_eq!(rig.node.shard().state().groups.len(), 1, "it has been idle for 55 s");
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::start(&disk, RigOptions { now, ..RigOptions::default() }).expect("it recovers");
    assert_eq!((rig.node.shard().state().groups.len(), rig.expired.len()), (1, 0));
    rig.advance(6000).expect("no crash");
    assert_eq!(rig.expired, [("orders".to_owned(), "billing".to_owned(), 10)], "nobody had to ask");
    assert_eq!((rig.node.shard().state().groups.len(), rig.node.shard().state().groups_expired), (0, 1));
    // The trace shows what happened to the message.
    let query = Query::Trace { topic: "orders".to_owned(), partition: Partition::ZERO, seq: Seq::new(9) };
    let Ok(QueryResponse::Trace(view)) = rig.query(query).expect("no crash").result else { panic!("a trace") };
    assert!(view.events.iter().any(|event| event.cause.as_deref() == Some("group_deleted")), "{:?}", view.events);
    rig.node.check();
}

#[test]
fn acked_ahead_limit_pauses_delivery() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 4)]).expect("no crash");
    rig.admin(set_group(r#"{"max_acked_ahead":6}"#)).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..31, b"")]).expect("no crash");
    let mut held: BTreeMap<u64, Delivery> = BTreeMap::new();
    let mut acked = 0;
    loop {
        held.extend(rig.take_deliveries().into_iter().map(|delivery| (number_of(&delivery), delivery)));
        let Some(number) = held.keys().copied().find(|number| *number != 1) else { break };
        let delivery = held.remove(&number).expect("it is held");
        assert_eq!(ack(&mut rig, CONNECTION, &delivery), Ok(SettleCode::Done));
        acked += 1;
    }
    assert_eq!(acked, 8, "six, and what was out by then");
    rig.advance(1000).expect("no crash");
    assert!(rig.take_deliveries().is_empty());
    let first = held.remove(&1).expect("the oldest is held");
    assert_eq!(ack(&mut rig, CONNECTION, &first), Ok(SettleCode::Done));
    assert_eq!(rig.take_deliveries().iter().map(number_of).collect::<Vec<_>>(), [10, 11, 12, 13], "and at once");
}
