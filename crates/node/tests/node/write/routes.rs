//! The admission of routes and commits: batches, charges, a full disk, the apply version and repeats.

use mortarmq_node::{
    AdminOperation, CatalogChange, Delivery, DiskState, ErrorCode, GroupName, GroupSettles, Query, QueryResponse,
    Request, Response, SingleSettle, fold,
};
use mortarmq_shard::exchange::{Binding, Destination, ExchangeDefinition};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{ExchangeCommand, NewRoute, PublishRun, PublishRunBuilder, RecordSizes, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::TopicIncarnation;

use crate::links::attach;
use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe};

#[test]
fn one_journal_write_covers_copies_and_leases() {
    let (mut rig, topics) = bound(2, RigOptions::DEFAULT);
    let child = rig.declare("child", 1).unwrap();
    rig.admin(attach(topics[1], child, 0)).unwrap().result.unwrap();
    consume(&mut rig, &[topics[0], topics[1], child]);

    rig.slow = true;
    rig.request(CONNECTION, vec![Request::Publish(routes(1..3, 1))]).unwrap();
    assert!(rig.finish_journal().unwrap());
    rig.pump().unwrap();

    assert_eq!(rig.take_deliveries().iter().map(number_of).collect::<Vec<_>>(), [1, 2, 1, 2, 1, 2]);
}

#[test]
fn rule_9_copies_split_a_run_in_order() {
    let (mut rig, topics) = bound(20, RigOptions::DEFAULT);
    rig.slow = true;

    let requests = [routes(1..8, 100_000), routes(8..9, 1)].map(Request::Publish);
    rig.request(CONNECTION, requests.into()).unwrap();
    assert!(rig.node.gauges().pending_bytes > 6_000_000, "every copy is charged");
    assert!(rig.finish_journal().unwrap());
    rig.pump().unwrap();
    assert_eq!(stored(&rig, topics[0]), 3, "the third route fills the batch");

    rig.catch_up().unwrap();
    let results: Vec<_> = rig.replies[&CONNECTION].iter().map(|reply| &reply.result).collect();
    assert_eq!((results.len(), stored(&rig, topics[19])), (8, 8), "{results:?}");
}

#[test]
fn rule_9_lagging_writer_refuses_rest_of_run() {
    let (mut rig, topics) = bound(20, RigOptions { unwritten_bytes_max: 1 << 20, ..RigOptions::DEFAULT });
    rig.slow = true;

    rig.request(CONNECTION, vec![Request::Publish(routes(1..21, 100_000))]).unwrap();
    for _ in 0..5 {
        rig.finish_journal().unwrap();
        rig.advance(300).unwrap();
    }

    let failures = rig.replies[&CONNECTION].iter().filter_map(|reply| reply.result.as_ref().err());
    let refused = failures.filter(|failure| failure.code == ErrorCode::Backpressure).count() as u64;
    assert!(refused > 10, "{refused} were refused");
    assert_eq!(stored(&rig, topics[0]), 20 - refused);
}

#[test]
fn p9_balance_counts_a_repeat_once() {
    let (mut rig, _) = bound(3, RigOptions::DEFAULT);
    for numbers in [1..3, 2..4] {
        send(&mut rig, Request::Publish(routes(numbers, 1))).unwrap();
    }

    let reply = rig.query(Query::Balance { topic: None }).unwrap();
    let Ok(QueryResponse::Balance(view)) = reply.result else { panic!("{reply:?}") };
    let row = &view.exchanges[0];
    assert_eq!((row.bindings, row.counters.received, row.counters.routed, row.counters.copies), (3, 3, 3, 9));
}

#[test]
fn rule_8_full_disk_passes_only_settles() {
    let (mut rig, held) = leased();
    rig.node.handle_disk(rig.now, DiskState { is_low: true, free_bytes: 0, ..DiskState::default() });
    let ack = [(&held[0], SettleKind::Ack)];

    for request in [Request::Publish(routes(2..3, 1)), commit(&ack, Some(routes(2..3, 1)))] {
        assert_eq!(send(&mut rig, request).err(), Some(ErrorCode::StorageHighWatermark));
    }
    send(&mut rig, commit(&ack, None)).unwrap();
    assert_eq!(ended(&rig, held[0].topic), (1, 0));
}

#[test]
#[ignore = "slow"]
fn rule_8_copies_must_fit_on_the_disk() {
    let (mut rig, topics) = bound(300, RigOptions::DEFAULT);
    rig.node.handle_disk(rig.now, DiskState { is_low: false, free_bytes: 400 << 20, ..DiskState::default() });

    let mut small_and_large = PublishRunBuilder::default();
    for bytes in [100_000, 1 << 20] {
        let value = vec![0; bytes as usize];
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: &value };
        let sizes = RecordSizes::of_value(bytes);
        small_and_large.add_route(&NewRoute::new("events", &[b"key"], record, sizes)).unwrap();
    }
    for request in [Request::Publish(routes(1..2, 1 << 20)), commit(&[], small_and_large.take())] {
        assert_eq!(send(&mut rig, request).err(), Some(ErrorCode::TooLarge));
    }

    send(&mut rig, Request::Publish(routes(1..2, 1))).unwrap();
    assert_eq!(stored(&rig, topics[0]), 1, "a refusal leaves no charge behind");
}

#[test]
fn p3_commit_can_be_repeated_after_a_restart() {
    for (run, messages) in [(Some(routes(2..4, 1)), 3), (None, 1)] {
        let (mut rig, held) = leased();
        let request = commit(&[(&held[0], SettleKind::Ack), (&held[1], REJECT)], run);
        send(&mut rig, request.clone()).unwrap();

        rig = Rig::start(&rig.disk.clone(), RigOptions { now: rig.now, ..RigOptions::DEFAULT }).unwrap();
        rig.connect(CONNECTION);
        send(&mut rig, request).unwrap();

        assert_eq!([ended(&rig, held[0].topic), ended(&rig, held[1].topic)], [(1, 0), (0, 1)]);
        assert_eq!(stored(&rig, held[0].topic), messages);
    }
}

#[test]
fn p2_refused_commit_changes_nothing() {
    let (mut rig, held) = leased();
    let acks = [(&held[0], SettleKind::Ack), (&held[1], SettleKind::Ack)];
    send(&mut rig, settle(2, &held[1], SettleKind::Ack)).unwrap();
    let full = rig.declare_with("full", 1, r#"{"max_ready":1}"#).unwrap();
    bind(&mut rig, "full");

    for (request, code) in [
        (commit(&acks, Some(routes(2..3, 1))), ErrorCode::StaleOwner),
        (commit(&acks[..1], Some(routes(2..4, 1))), ErrorCode::QueueFull),
        (commit(&acks[..1], Some(routes(2..1026, 1))), ErrorCode::TooLarge),
    ] {
        assert_eq!(send(&mut rig, request).err(), Some(code));
        assert_eq!((ended(&rig, held[0].topic), stored(&rig, held[0].topic), stored(&rig, full)), ((0, 0), 1, 0));
    }

    send(&mut rig, commit(&acks[..1], Some(routes(2..3, 1)))).expect("no sequence number was used");
    assert_eq!(stored(&rig, full), 1);
}

#[test]
fn commit_skips_a_deleted_topic() {
    let (mut rig, held) = leased();
    send(&mut rig, Request::Delete { name: "t1".into() }).unwrap();

    send(&mut rig, commit(&[(&held[0], SettleKind::Ack), (&held[1], SettleKind::Ack)], None)).unwrap();
    assert_eq!(ended(&rig, held[0].topic), (1, 0));
}

#[test]
fn p6_reject_does_not_void_a_later_ack_of_its_key() {
    let (mut rig, topics) = bound(1, RigOptions::DEFAULT);
    send(&mut rig, publish(topics[0], 0, 1..3, b"key")).unwrap();
    consume(&mut rig, &topics);
    let held = rig.take_deliveries();

    send(&mut rig, commit(&[(&held[0], REJECT), (&held[1], SettleKind::Ack)], None)).unwrap();
    assert_eq!(ended(&rig, topics[0]), (1, 1));
}

/// A node with an exchange that routes to this many topics.
fn bound(count: usize, options: RigOptions) -> (Rig, Vec<TopicIncarnation>) {
    let mut rig = Rig::start(&MemoryDisk::new(), options).unwrap();
    rig.connect(CONNECTION);
    rig.admin(creation()).unwrap().result.unwrap();

    let mut topics = Vec::new();
    for number in 0..count {
        let name = format!("t{number}");
        topics.push(rig.declare(&name, 1).unwrap());
        bind(&mut rig, &name);
    }
    (rig, topics)
}

/// A node on which the first route is leased in two topics.
fn leased() -> (Rig, Vec<Delivery>) {
    let (mut rig, topics) = bound(2, RigOptions::DEFAULT);
    consume(&mut rig, &topics);
    send(&mut rig, Request::Publish(routes(1..2, 1))).unwrap();

    let held = rig.take_deliveries();
    (rig, held)
}

fn creation() -> AdminOperation {
    let definition = ExchangeDefinition { name: "events".into(), ..ExchangeDefinition::default() };
    AdminOperation::Catalog(CatalogChange::Exchange(ExchangeCommand::Create(definition).into()))
}

fn bind(rig: &mut Rig, topic: &str) {
    let binding = Binding::new(Destination::Topic(topic.into()), "key");
    let command = ExchangeCommand::Bind { source: "events".into(), binding, owner: None };
    rig.admin(AdminOperation::Catalog(CatalogChange::Exchange(command.into()))).unwrap().result.unwrap();
}

fn consume(rig: &mut Rig, topics: &[TopicIncarnation]) {
    for (id, topic) in (1..).zip(topics) {
        send(rig, subscribe(*topic, GROUP, id, id.into(), 10)).unwrap();
    }
}

/// Routes of one session. Each value is its sequence number, after some zeros.
fn routes(numbers: std::ops::Range<u64>, zeros: usize) -> PublishRun {
    let mut run = PublishRunBuilder::default();
    for number in numbers {
        let value = format!("{}{number}", "0".repeat(zeros));
        let size = value.len() as u32;
        let body = [&[0, 0][..], &size.to_be_bytes(), value.as_bytes()].concat();

        let record =
            NewRecord { producer_id: 7.into(), producer_seq: number.into(), key: b"", has_headers: false, body: &body };
        run.add_route(&NewRoute {
            unresolved: Some(9),
            ..NewRoute::new("events", &[b"key"], record, RecordSizes::of_value(size))
        })
        .unwrap();
    }
    run.take().unwrap()
}

fn commit(settles: &[(&Delivery, SettleKind)], run: Option<PublishRun>) -> Request {
    let settle = |(delivery, kind): &(&Delivery, SettleKind)| {
        let Delivery { topic, partition, seq, delivery_id, .. } = **delivery;
        let items = fold([SingleSettle { partition, seq, delivery_id, kind: kind.clone() }]);
        GroupSettles { group: GroupName { topic, name: GROUP.into() }, items }
    };
    Request::Commit { settles: settles.iter().map(settle).collect(), run }
}

/// Returns the request's last result.
fn send(rig: &mut Rig, request: Request) -> Result<Response, ErrorCode> {
    rig.request(CONNECTION, vec![request]).unwrap().pop().unwrap().result.map_err(|failure| failure.code)
}

fn stored(rig: &Rig, topic: TopicIncarnation) -> u64 {
    rig.node.shard().state().topics[&topic].partitions[0].last_seq.get()
}

/// The numbers of acks and dead letters.
fn ended(rig: &Rig, topic: TopicIncarnation) -> (u64, u64) {
    let state = rig.node.shard().state();
    let counters = state.counters(&state.groups[&state.topics[&topic].groups[GROUP]]);
    (counters.delivered, counters.dlq)
}

const GROUP: &str = "billing";
const REJECT: SettleKind = SettleKind::DeadLetter { error: String::new() };
