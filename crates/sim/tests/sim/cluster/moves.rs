//! Topics that move between shards. Shard 0 is on nodes 0 to 2, and shard 1 on nodes 2 to 4.

use bytes::BytesMut;
use mortarmq_node::{
    AdminOperation, Call, CallResponse, CatalogChange, ErrorCode, GroupName, MoveCall, Node, Query, QueryResponse,
    Receive, Request, Response, Settlement,
};
use mortarmq_shard::command::{Chunk, Import, PlacementCommand};
use mortarmq_shard::exchange::{Binding, Destination};
use mortarmq_shard::family::{Arrived, Entity, Family, Move};
use mortarmq_shard::placement::Decision;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    ExchangeCommand, LeaseStyle, NewLink, NewRoute, Profile, PublishRun, PublishRunBuilder, RecordSizes, SettleKind,
    State,
};
use mortarmq_sim::fleet::{Fleet, MoveStage};
use mortarmq_types::{ConnectionId, Mutant, Partition, Seq, TopicIncarnation};
use std::assert_matches;

use super::routes::{change, creation};
use super::shards::{add_clients, assert_catches, publish, two_shards};
use crate::support::{corrupt_record, message, message_with, set_disk_low};

pub(super) fn move_to(fleet: &mut Fleet, topic: TopicIncarnation, shard: usize) -> Decision {
    let id = fleet.begin_move(0, topic, shard);
    fleet.finish_move(id)
}

/// Stores about one piece of a move for each four messages.
pub(super) fn fill(fleet: &mut Fleet, topic: TopicIncarnation, messages: usize) {
    for _ in 0..messages {
        fleet.ask(0, Call::Publish(message_with(topic, 0, 0, &[7; 1000]))).unwrap();
    }
}

/// Leases a message, and returns the call that acks it.
fn lease(fleet: &mut Fleet, topic: TopicIncarnation) -> Call {
    let receive = Receive {
        group: GroupName { topic, name: "default".to_owned() },
        holder: fleet.shards()[0].now_us().into(),
        max_messages: 1,
        max_bytes: 0,
        wait_ms: 0,
        lease_ms: None,
        partition: None,
        keeps_order: false,
        style: LeaseStyle::Plain,
        worker: None,
        among: Vec::new(),
        is_one_group: false,
    };
    let Ok(CallResponse::Received(received)) = fleet.ask(0, Call::Receive(receive)) else { panic!("no lease") };
    Call::Settle {
        renewer: None,
        items: vec![(received.group.receipt(&received.messages[0]), SettleKind::Ack)],
        group: received.group,
    }
}

fn settle(fleet: &mut Fleet, ack: &Call) -> Settlement {
    let Ok(CallResponse::Settled(results)) = fleet.ask(1, ack.clone()) else { panic!("no result") };
    results[0]
}

pub(super) fn shard_of(fleet: &Fleet, topic: TopicIncarnation) -> usize {
    fleet.table().shard_of(topic).unwrap().get() as usize
}

pub(super) fn stored(fleet: &Fleet, topic: TopicIncarnation) -> u64 {
    let shard = &fleet.shards()[shard_of(fleet, topic)];
    let state = shard.node(shard.leader().unwrap()).shard().state();
    state.topics[&topic].partitions.iter().map(|partition| partition.last_seq.get()).sum()
}

/// The records, index entries and first history of a topic's partition 0 on node 2.
fn contents(fleet: &mut Fleet, topic: TopicIncarnation) -> String {
    fleet.run_for(200);
    let reader = fleet.shards()[shard_of(fleet, topic)].reader(2);

    let records = reader.read_records(topic, Partition::ZERO, Seq::FIRST, Seq::MAX, usize::MAX);
    let index = reader.read_index(topic, Partition::ZERO, Seq::FIRST, 1000);
    format!("{records:?} {index:?} {:?}", reader.read_ledger(topic, Partition::ZERO, Seq::FIRST))
}

fn has_files(fleet: &Fleet, shard: usize, topic: TopicIncarnation) -> bool {
    fleet.shards()[shard].files(2, "topics", "").iter().any(|path| path.to_string_lossy().contains(&topic.to_hex()))
}

pub(super) fn assert_aborted(decision: &Decision, expected: &str) {
    assert_matches!(decision, Decision::Aborted(reason) if reason.contains(expected));
}

/// Sends a request on a connection of shard 0, and waits for its results.
fn exchange(fleet: &mut Fleet, connection: ConnectionId, request: Request) -> Vec<Result<Response, ErrorCode>> {
    let count = request.reply_slots() as usize;
    fleet.shard(0).send(connection, request);
    fleet.expect_within(6000, |fleet| fleet.shards()[0].inbox(connection).replies.len() >= count);

    let replies = fleet.shard(0).replies(connection, count);
    replies.into_iter().map(|reply| reply.result.map_err(|failure| failure.code)).collect()
}

#[test]
fn p1_topic_moves_away_and_back_under_load() {
    let (mut fleet, [topic, _]) = two_shards(1);
    add_clients(&mut fleet, 0, topic);

    for to in [1, 0, 1] {
        fleet.run_for(500);
        let id = fleet.begin_move(3, topic, to);
        assert!(fleet.run_to_stage(1000, id, MoveStage::Exported));
        assert!(fleet.run_to_stage(100, id, MoveStage::Finished), "the pause is short");
        assert_eq!(fleet.finish_move(id), Decision::Done);
    }

    fleet.expect_within(12_000, |fleet| !has_files(fleet, 0, topic));
    assert_eq!(fleet.shards()[0].reached("connection isolated"), 0);
    fleet.end();
}

#[test]
fn p1_files_survive_a_return_a_checkpoint_and_a_power_loss() {
    let schedule = || {
        let (mut fleet, [topic, _]) = two_shards(2);
        fill(&mut fleet, topic, 20);
        lease(&mut fleet, topic);
        let before = contents(&mut fleet, topic);

        for (to, takes_checkpoint) in [(1, false), (0, true)] {
            assert_eq!(move_to(&mut fleet, topic, to), Decision::Done);
            if takes_checkpoint {
                fleet.shard(to).with_node(2, Node::handle_checkpoint_request);
            }
            fleet.run_for(200);
            fleet.lose_power(2);
            fleet.start(2);
            fleet.run_for(2000);
            assert!(contents(&mut fleet, topic) == before, "the files differ in shard {to}");
        }
    };
    assert_catches(Mutant::ImportNotListed, schedule, "the files differ");
    assert_catches(Mutant::DirectoryReused, schedule, "cannot create");
}

#[test]
fn p6_acks_and_receipts_outlast_a_move() {
    let schedule = || {
        let (mut fleet, [topic, _]) = two_shards(3);
        fill(&mut fleet, topic, 40);
        let [early, late] = [(); 2].map(|()| lease(&mut fleet, topic));

        let id = fleet.begin_move(0, topic, 1);
        fleet.run_to_stage(1000, id, MoveStage::Copying);
        assert_eq!(settle(&mut fleet, &early), Settlement::Done);
        assert_eq!(fleet.finish_move(id), Decision::Done);

        assert_eq!(settle(&mut fleet, &early), Settlement::Duplicate, "the ack is forgotten");
        assert_eq!(settle(&mut fleet, &late), Settlement::Done);
    };
    assert_catches(Mutant::ImageBeforeExport, schedule, "the ack is forgotten");
}

/// Makes the next message a retry that waits for an hour.
fn add_retry(fleet: &mut Fleet, topic: TopicIncarnation) {
    fleet.ask(0, Call::Publish(message(topic, 0, 0))).unwrap();
    let mut nack = lease(fleet, topic);
    if let Call::Settle { items, .. } = &mut nack {
        items[0].1 = SettleKind::Nack { delay_ms: 3_600_000, error: String::new() };
    }
    assert_eq!(settle(fleet, &nack), Settlement::Done);
}

fn leader_state(fleet: &Fleet, shard: usize) -> Option<&State> {
    let shard = &fleet.shards()[shard];
    Some(shard.node(shard.leader()?).shard().state())
}

/// What shard 1 has of its move, and its bytes of the image.
fn arrived(fleet: &Fleet) -> (Arrived, u64) {
    match leader_state(fleet, 1).and_then(|state| state.moves.values().next()) {
        Some(Move::Receiving(progress, arrival)) => (arrival.report(), progress.image_bytes),
        _ => Default::default(),
    }
}

#[test]
fn group_that_changes_its_order_during_a_draft_gets_another() {
    let (mut fleet, [topic, _]) = two_shards(4);
    (0..500).for_each(|_| add_retry(&mut fleet, topic));
    let id = fleet.begin_move(0, topic, 1);
    fleet.expect_within(5000, |fleet| arrived(fleet).0.draft_bytes > 0);
    let first = arrived(&fleet).0.draft_id;

    let settings = [("order".to_owned(), "none".into())].into_iter().collect();
    let change = AdminOperation::ChangeGroup { topic: "old".to_owned(), group: "default".to_owned(), settings };
    fleet.ask(0, Call::Admin(change)).unwrap();
    fleet.expect_within(10_000, |fleet| arrived(fleet).0.has_image);

    let (whole, image_bytes) = arrived(&fleet);
    assert!(whole.draft_id != first && image_bytes < whole.draft_bytes, "{image_bytes} bytes follow {whole:?}");
    assert_eq!(fleet.finish_move(id), Decision::Done);
}

#[test]
fn p4_retries_travel_ahead_of_the_pause() {
    // The source's leader is killed never, during the draft, as the pause begins, or once the image has arrived.
    for kill_at in 0..4 {
        let (mut fleet, [topic, _]) = two_shards(4);
        (0..500).for_each(|_| add_retry(&mut fleet, topic));
        let kill = |fleet: &mut Fleet, step| {
            if let Some(leader) = fleet.shards()[0].leader().filter(|_| step == kill_at) {
                fleet.kill(leader);
                fleet.start(leader);
            }
        };

        let id = fleet.begin_move(0, topic, 1);
        fleet.expect_within(5000, |fleet| arrived(fleet).0.draft_bytes > 0);
        add_retry(&mut fleet, topic);
        kill(&mut fleet, 1);
        assert!(fleet.run_to_stage(10_000, id, MoveStage::Exported));
        kill(&mut fleet, 2);
        fleet.expect_within(10_000, |fleet| arrived(fleet).0.has_image);

        let (whole, image_bytes) = arrived(&fleet);
        assert_eq!(image_bytes < whole.draft_bytes, kill_at != 2, "{kill_at}: {image_bytes} bytes follow {whole:?}");
        kill(&mut fleet, 3);
        fleet.expect_within(10_000, |fleet| leader_state(fleet, 1).is_some() && arrived(fleet).0 != whole);
        assert_eq!(arrived(&fleet), Default::default(), "{kill_at}: the image is sent again");
        assert_eq!(fleet.finish_move(id), Decision::Done);

        let state = leader_state(&fleet, 1).unwrap();
        let group = &state.groups[&state.topics[&topic].groups["default"]];
        assert_eq!(group.partitions.made().map(|(_, partition)| partition.scheduled()).sum::<u64>(), 501);
    }
}

#[test]
fn no_call_fails_during_a_move_and_no_list_lacks_its_topic() {
    let schedule = || {
        let (mut fleet, [_, topic]) = two_shards(4);
        fill(&mut fleet, topic, 1);
        let ack = lease(&mut fleet, topic);
        let describe = Call::Query(Query::Topic { name: "new".to_owned() });

        let id = fleet.begin_move(0, topic, 0);
        let mut calls = Vec::new();
        while !fleet.run_to_stage(1, id, MoveStage::Finished) {
            let all = [ack.clone(), describe.clone(), Call::Publish(message(topic, 0, 0)), Call::Query(Query::Topics)];
            calls.extend(all.map(|call| fleet.call(1, call)));
        }
        fleet.run_for(500);

        for call in &calls {
            if let CallResponse::Query(response) = fleet.take_reply(*call).unwrap().result.unwrap()
                && let QueryResponse::Topics(list) = *response
            {
                assert!(list.topics.iter().map(|topic| &topic.name).eq(["old", "new"]), "{list:?}");
            }
        }
        assert_eq!(stored(&fleet, topic), 1 + calls.len() as u64 / 4);
    };
    assert_catches(Mutant::MovedMeansGone, schedule, "UnknownTopic");
}

#[test]
fn p3_streams_store_each_publish_once_during_a_move() {
    let schedule = || {
        let (mut fleet, topics @ [other, topic]) = two_shards(5);
        let id = fleet.begin_move(0, topic, 0);

        // A new connection first tries shard 0.
        let mut connections = Vec::new();
        while !fleet.run_to_stage(1, id, MoveStage::Finished) {
            let connection = fleet.shard(0).connect(1);
            for topic in [other, topic, other] {
                fleet.shard(0).send(connection, Request::Publish(message(topic, 0, 0)));
            }
            connections.push(connection);
        }
        fleet.run_for(500);

        let count = connections.len() as u64;
        assert_eq!(topics.map(|topic| stored(&fleet, topic)), [2 * count, count], "stored messages");
    };
    assert_catches(Mutant::RouteBeforeAdopt, schedule, "stored messages");
    assert_catches(Mutant::CutStreamServed, schedule, "stored messages");
}

#[test]
fn p1_neither_shard_decides_without_the_table() {
    let schedule = || {
        let (mut fleet, [_, topic]) = two_shards(6);
        fleet.add_shard(&[2, 3, 4]);
        let id = fleet.begin_move(0, topic, 2);
        fleet.run_to_stage(1000, id, MoveStage::Prepared);

        for node in 0..3 {
            fleet.shard(0).pause(node, 3000);
        }
        fleet.finish_move(id);
        assert_eq!(publish(&mut fleet, 0, topic), Ok(()), "the topic is lost");
    };
    assert_catches(Mutant::SourceTimesOut, schedule, "lacks its row");
    assert_catches(Mutant::TargetTimesOut, schedule, "the topic is lost");
}

#[test]
fn late_commands_of_an_earlier_move_change_nothing() {
    let schedule = || {
        let (mut fleet, [topic, _]) = two_shards(7);
        move_to(&mut fleet, topic, 1);
        move_to(&mut fleet, topic, 0);
        let files = |fleet: &mut Fleet| {
            fleet.run_for(300);
            fleet.shards()[1].files(2, "topics", "").len()
        };
        let before = files(&mut fleet);

        let mut piece = BytesMut::new();
        Import { chunks: vec![Chunk { topic, first_seq: Seq::FIRST, ..Chunk::default() }], ..Import::default() }
            .encode(&mut piece);
        let result = PlacementCommand::CommitMove(1.into(), Family([Entity::Topic(topic)].into()));
        let late =
            [AdminOperation::Placement(result), AdminOperation::Move(1.into(), MoveCall::Import(piece.freeze()))];

        for (shard, operation) in late.into_iter().enumerate() {
            let leader = fleet.shards()[shard].leader().unwrap();
            fleet.shard(shard).admin(leader, operation);
        }
        assert_eq!(files(&mut fleet), before, "the piece was stored");
    };
    assert_catches(Mutant::LateResultReroutes, schedule, "lacks its row");
    assert_catches(Mutant::OldImport, schedule, "the piece was stored");
}

#[test]
fn p12_move_aborts_if_its_target_loses_its_majority() {
    for (stage, within_ms) in [(MoveStage::Copying, 33_000), (MoveStage::Exported, 5500)] {
        let (mut fleet, [topic, _]) = two_shards(8);
        fill(&mut fleet, topic, 40);
        let before = contents(&mut fleet, topic);

        let id = fleet.begin_move(0, topic, 1);
        fleet.run_to_stage(1000, id, stage);
        fleet.kill(3);
        fleet.kill(4);
        assert!(fleet.run_to_stage(within_ms, id, MoveStage::Finished));

        assert_aborted(&fleet.finish_move(id), "shard 1 has no leader");
        assert!(contents(&mut fleet, topic) == before);
        assert_eq!(publish(&mut fleet, 0, topic), Ok(()));
        fleet.end();
    }
}

#[test]
fn p11_move_repairs_a_corrupt_record_or_aborts() {
    for is_everywhere in [false, true] {
        let (mut fleet, [topic, _]) = two_shards(9);
        fill(&mut fleet, topic, 10);
        let before = contents(&mut fleet, topic);
        let leader = fleet.shards()[0].leader().unwrap();
        for node in (0..3).filter(|node| is_everywhere || *node == leader) {
            corrupt_record(fleet.shard(0), node, topic, 2);
        }

        let decision = move_to(&mut fleet, topic, 1);
        if is_everywhere {
            assert_aborted(&decision, "is damaged");
        } else {
            assert!(decision == Decision::Done && contents(&mut fleet, topic) == before, "{decision:?}");
        }
    }
}

#[test]
fn publishes_that_outrun_the_copy_are_slowed() {
    let (mut fleet, [topic, _]) = two_shards(10);
    fill(&mut fleet, topic, 100);

    let id = fleet.begin_move(0, topic, 1);
    let mut calls = Vec::new();
    while !fleet.run_to_stage(2, id, MoveStage::Decided) {
        calls.push(fleet.call(0, Call::Publish(message_with(topic, 0, 0, &[7; 2000]))));
        assert!(calls.len() < 15_000, "the copy does not catch up");
    }
    assert_eq!(fleet.finish_move(id), Decision::Done);
    fleet.run_for(500);

    let refused: Vec<_> = calls.iter().filter_map(|call| fleet.take_reply(*call).unwrap().result.err()).collect();
    assert!(!refused.is_empty() && refused.iter().all(|failure| failure.code == ErrorCode::Backpressure));
    assert_eq!(stored(&fleet, topic) as usize, 100 + calls.len() - refused.len());
}

#[test]
fn tie_moves_the_smaller_family_or_else_the_other() {
    for (full_shards, expected) in [(0..0, Ok(1)), (1..2, Ok(0)), (0..2, Err(ErrorCode::LinkConflict))] {
        let (mut fleet, [small, large]) = two_shards(11);
        fill(&mut fleet, large, 10);
        for shard in full_shards {
            for node in 2 * shard..2 * shard + 3 {
                set_disk_low(fleet.shard(shard), node, true);
            }
        }

        let attach =
            CatalogChange::Attach { child: small, link: NewLink { parent: large, delay_ms: 0, equal_schemas: 0 } };
        let result = fleet.ask(4, Call::Admin(AdminOperation::Catalog(attach))).map_err(|failure| failure.code);
        assert_eq!(result.map(|_| [small, large].map(|topic| shard_of(&fleet, topic))), expected.map(|it| [it; 2]));
    }
}

#[test]
fn target_of_a_redrive_policy_joins_its_source_once_it_exists() {
    let (mut fleet, [_, topic]) = two_shards(12);
    let profile = Some(Profile { dead_letter_topic: Some("later".to_owned()), ..Profile::default() }.into());
    let [settings, queue] = Default::default();
    let policy = CatalogChange::ChangeTopic { topic, settings, queue, schema: None, profile };
    fleet.ask(0, Call::Admin(AdminOperation::Catalog(policy))).unwrap();

    let (shard, later) = fleet.declare(0, "later");
    assert_eq!(shard, 0);
    fleet.expect_within(2000, |fleet| shard_of(fleet, later) == shard_of(fleet, topic));
}

/// Routes of one session, none of which is resolved. Each has its number, its entry and the number of unrelated predecessors.
fn routes(all: &[(u16, &str, &[&[u8]], u16)]) -> PublishRun {
    let mut run = PublishRunBuilder::default();
    for &(number, exchange, keys, unrelated) in all {
        let producer_seq = u64::from(number).into();
        let record = NewRecord { producer_id: 1.into(), producer_seq, key: b"", has_headers: false, body: &[0; 6] };
        run.add_route(&NewRoute {
            unresolved: Some(number - 1),
            unrelated,
            ..NewRoute::new(exchange, keys, record, RecordSizes::of_value(0))
        })
        .unwrap();
    }
    run.take().unwrap()
}

#[test]
fn p3_session_spans_shards_and_its_repeats_follow_a_move() {
    let (mut fleet, topics @ [old, new]) = two_shards(13);
    fill(&mut fleet, new, 1);
    fleet.ask(0, creation()).unwrap();
    let binding = Binding::new(Destination::Topic("new".to_owned()), "key");
    fleet.ask(0, change(ExchangeCommand::Bind { source: "events".to_owned(), binding, owner: None })).unwrap();
    assert_eq!(fleet.table().exchange("events").map(|row| row.shard.get()), Some(1));

    let connection = fleet.shard(0).connect(0);
    let send = |fleet: &mut Fleet, run: &PublishRun| -> Vec<_> {
        let is_repeat = |response| matches!(response, Response::Routed(routed) if routed.deduplicated);
        exchange(fleet, connection, Request::Publish(run.clone())).into_iter().map(|it| it.map(is_repeat)).collect()
    };
    assert_eq!(send(&mut fleet, &routes(&[(3, "", &[b"old"], 1)])), [Err(ErrorCode::SeqGap)]);

    let run = routes(&[
        (1, "", &[b"old"], 0),
        (2, "events", &[b"key"], 1),
        (3, "", &[b"old"], 1),
        (4, "", &[b"absent", b"new"], 3),
    ]);
    assert_eq!(send(&mut fleet, &run), [Ok(false); 4]);

    move_to(&mut fleet, old, 1);
    move_to(&mut fleet, new, 0);
    assert_eq!(send(&mut fleet, &run), [Ok(true); 4]);
    assert_eq!(topics.map(|topic| stored(&fleet, topic)), [2, 3]);

    // The name of an exchange that was deleted in another shard is free again.
    move_to(&mut fleet, new, 1);
    fleet.ask(3, change(ExchangeCommand::Delete { name: "events".to_owned(), owner: None, if_unused: false })).unwrap();
    fleet.ask(1, creation()).unwrap();
    assert_eq!(fleet.table().exchange("events"), None);
}
