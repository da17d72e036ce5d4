//! Changes of the placement: what is checked before one starts, what clients notice, and how a lost shard is recovered.

use std::sync::Arc;

use mortarmq_admin_api::ShardView;
use mortarmq_node::{
    AdminOperation, Call, CallResponse, CatalogChange, NewPlan, NewShards, NodeChange, NodeDisk, NodeEdit, Outcome,
    PeerFindings, Query, QueryResponse, SizeRule,
};
use mortarmq_shard::exchange::{Binding, Destination};
use mortarmq_shard::family::Key;
use mortarmq_shard::idempotency::IdempotencyKey;
use mortarmq_shard::placement::Decision;
use mortarmq_shard::placement::plan::{Goal, Step};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{ExchangeCommand, NodeStatus, PublishExtras, PublishRunBuilder, RecordSizes, Times};
use mortarmq_sim::fleet::{Fleet, MoveStage};
use mortarmq_types::{Partition, ShardId, TopicIncarnation};
use mortarmq_util::Rng;
use mortarmq_util::testing::Sample;

use super::moves::{assert_aborted, fill, move_to, shard_of, stored};
use super::routes::{change, creation};
use super::shards::{five_nodes, publish, replicas, two_shards};
use crate::support::{message, node_id};

fn response(fleet: &mut Fleet, call: Call) -> QueryResponse {
    let Ok(CallResponse::Query(response)) = fleet.ask(0, call) else { panic!("no response") };
    *response
}

fn shards(fleet: &mut Fleet) -> Vec<ShardView> {
    let QueryResponse::Shards(view) = response(fleet, Call::Query(Query::Shards)) else { panic!("no shards") };
    view.shards
}

/// The code of the first objection to an operation, if it has any.
fn objection(fleet: &mut Fleet, operation: AdminOperation) -> Option<String> {
    match response(fleet, Call::Admin(operation)) {
        QueryResponse::Objections(objections) => Some(objections[0].code.clone()),
        _ => None,
    }
}

fn edit(fleet: &mut Fleet, edit: NodeEdit) -> Option<String> {
    let change = NodeChange { edit, configured: Vec::new(), dry_run: false, shards: shards(fleet) };
    objection(fleet, AdminOperation::Nodes(change))
}

fn removal(node: usize) -> NodeEdit {
    NodeEdit::Resize { add: Vec::new(), remove: vec![node_id(node)], sizes: SizeRule::Odd, are_voters: false }
}

/// Has these nodes report this much free space to every replica.
fn report_space(fleet: &mut Fleet, nodes: &[usize], free_bytes: u64) {
    let disks = nodes.iter().map(|node| (node_id(*node), NodeDisk { free_bytes, is_low: free_bytes == 0 }));
    let findings = PeerFindings { disks: Arc::new(disks.collect()), ..PeerFindings::default() };

    for (shard, node) in (0..fleet.shards().len()).flat_map(|shard| (0..5).map(move |node| (shard, node))) {
        if fleet.shards()[shard].is_up(node) {
            fleet.shard(shard).with_node(node, |node, _| node.handle_peer_findings(findings.clone()));
        }
    }
}

/// Publishes delayed messages with these numbers as their keys, and returns how many were new.
fn publish_keys(fleet: &mut Fleet, topic: TopicIncarnation, numbers: std::ops::Range<u64>) -> usize {
    let record =
        NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: &[0; 6] };
    let extras = |number: u64| PublishExtras {
        times: Times { delay_ms: 3_600_000 * (number % 2), ttl_ms: 0 },
        idempotency_key: Some(IdempotencyKey::of(&number.to_be_bytes())),
        ..PublishExtras::default()
    };

    let mut run = PublishRunBuilder::default();
    let records: Vec<_> = numbers.map(|number| (RecordSizes::of_value(0), record, extras(number))).collect();
    run.add_asked_batch(topic, Partition::ANY, 0.into(), records.into_iter());
    let Ok(CallResponse::Published(all)) = fleet.ask(1, Call::Publish(run.take().unwrap())) else {
        panic!("not stored")
    };
    all.iter().filter(|published| !published.deduplicated).count()
}

#[test]
fn p3_keys_outlast_a_crash_in_each_stage_of_their_move() {
    use MoveStage::{Copying, Decided, Exported, Prepared};

    for (stage, shard) in [Copying, Exported, Prepared, Decided].into_iter().flat_map(|stage| [(stage, 0), (stage, 1)])
    {
        let (mut fleet, [topic, _]) = two_shards(1);
        assert_eq!(publish_keys(&mut fleet, topic, 0..900), 900);

        let id = fleet.begin_move(0, topic, 1);
        assert_eq!(publish_keys(&mut fleet, topic, 900..1000), 100);
        assert!(fleet.run_to_stage(5000, id, stage));
        let leader = fleet.shards()[shard].leader().unwrap();
        fleet.kill(leader);
        fleet.start(leader);

        assert_eq!(fleet.finish_move(id), Decision::Done);
        assert_eq!(publish_keys(&mut fleet, topic, 0..1000), 0, "{stage:?}");
    }
}

#[test]
fn p2_transfer_leaves_no_call_of_a_host_unknown() {
    let (mut fleet, topics) = two_shards(2);
    let mut calls = Vec::new();

    for round in 0..10 {
        let shard = round % 2;
        let leader = fleet.shards()[shard].leader().unwrap();
        let to = node_id(2 * shard + (leader - 2 * shard + 1) % 3);
        let transfer = AdminOperation::TransferShard { shard: ShardId::new(shard as u32), to };
        fleet.call(0, Call::Admin(transfer));

        for _ in 0..100 {
            calls.extend(fleet.nodes().map(|node| fleet.call(node, Call::Publish(message(topics[shard], 0, 0)))));
            fleet.run_for(1);
        }
        fleet.run_for(200);
        assert_ne!(fleet.shards()[shard].leader(), Some(leader));
    }

    let failures: Vec<_> = calls.iter().filter_map(|id| fleet.take_reply(*id).unwrap().result.err()).collect();
    assert_eq!(failures.first(), None, "{} calls have failed", failures.len());
    assert_eq!(topics.map(|topic| stored(&fleet, topic)).iter().sum::<u64>(), calls.len() as u64);
}

#[test]
fn p2_writes_during_the_removal_of_a_shard_have_truthful_outcomes() {
    let (mut fleet, [_, topic]) = two_shards(3);
    fill(&mut fleet, topic, 40);
    fleet.ask(0, Call::Admin(AdminOperation::StartPlan(NewPlan::new(Goal::Remove(ShardId::new(1)), false)))).unwrap();

    let leader = fleet.shards()[1].leader().unwrap();
    let origin = usize::from(leader == 0);
    let mut calls = Vec::new();
    while fleet.table().removed().is_empty() {
        calls.push(fleet.call(origin, Call::Publish(message(topic, 0, 0))));
        fleet.run_for(if calls.len() < 60 { 1 } else { 20 });
        if calls.len() == 55 {
            calls.push(fleet.call(origin, Call::Publish(message(topic, 0, 0))));
            fleet.kill(leader);
            fleet.start(leader);
        }
    }
    fleet.run_for(11_000);

    let outcomes: Vec<_> =
        calls.iter().map(|id| fleet.take_reply(*id).unwrap().result.err().map(|it| it.outcome)).collect();
    let [confirmed, unknown] =
        [None, Some(Outcome::Unknown)].map(|kind| outcomes.iter().filter(|it| **it == kind).count());
    assert!(unknown > 0 && (confirmed..=confirmed + unknown).contains(&(stored(&fleet, topic) as usize - 40)));
}

#[test]
fn new_shard_avoids_nodes_that_are_down_or_full() {
    let add = |nodes: &[usize]| {
        AdminOperation::AddShards(NewShards { count: 1, nodes: nodes.iter().copied().map(node_id).collect() })
    };
    let mut fleet = five_nodes(4);
    fleet.kill(3);
    fleet.run_for(2000);
    report_space(&mut fleet, &[1], 0);

    assert_eq!(objection(&mut fleet, add(&[2, 3, 4])).as_deref(), Some("node_down"));
    assert_eq!(objection(&mut fleet, add(&[0, 1, 2])).as_deref(), Some("no_disk_space"));
    assert_eq!(objection(&mut fleet, add(&[])), None);
    fleet.run_for(100);
    assert_eq!(replicas(&fleet, 1), [0, 2, 4]);
}

#[test]
fn change_that_cannot_fit_is_refused_before_it_copies() {
    let (mut fleet, [_, topic]) = two_shards(5);
    fill(&mut fleet, topic, 100);
    report_space(&mut fleet, &[0, 1], 100_000);

    let [zero, one] = [0, 1].map(ShardId::new);
    let seen = shards(&mut fleet);
    let replica = AdminOperation::MoveReplica { shard: one, from: node_id(4), to: node_id(0), shards: seen };
    let steps = vec![Step::Family { key: Key::Id(topic), from: one, to: zero, bytes: 100_000 }];
    let plan = AdminOperation::StartPlan(NewPlan { steps, ..NewPlan::new(Goal::Remove(one), false) });

    assert_eq!(objection(&mut fleet, replica).as_deref(), Some("no_disk_space"));
    assert_eq!(objection(&mut fleet, plan).as_deref(), Some("no_disk_space"));
    assert_eq!(edit(&mut fleet, removal(4)).as_deref(), Some("no_room_for_replicas"));

    let id = fleet.begin_move(0, topic, 0);
    assert_aborted(&fleet.finish_move(id), "shard 0 has no room for it");
    assert!(
        fleet.shards()[0].files(0, "topics", "").iter().all(|path| !path.to_string_lossy().contains(&topic.to_hex()))
    );

    report_space(&mut fleet, &[0], 100_000);
    assert_eq!(edit(&mut fleet, removal(4)), None);
    fleet.expect_within(10_000, |fleet| replicas(fleet, 1) == [1, 2, 3]);
}

#[test]
fn new_topics_avoid_a_full_shard() {
    let (mut fleet, _) = two_shards(6);
    report_space(&mut fleet, &[3, 4], 0);
    assert_eq!(["a", "b", "c"].map(|name| fleet.declare(0, name).0), [0; 3]);
}

#[test]
fn removal_of_a_node_needs_a_majority_and_can_be_canceled() {
    let (mut fleet, [_, topic]) = two_shards(7);
    [3, 4].into_iter().for_each(|node| fleet.kill(node));
    fleet.run_for(3000);
    assert_eq!(edit(&mut fleet, removal(4)).as_deref(), Some("no_majority"));

    [3, 4].into_iter().for_each(|node| fleet.start(node));
    fleet.expect_within(5000, Fleet::are_hosts_current);
    assert_eq!(edit(&mut fleet, removal(4)), None);

    // The new replica runs out of space, and stops copying.
    fleet.expect_within(1000, |fleet| fleet.shards()[1].is_up(0));
    fleet.shard(1).with_node(0, |node, _| {
        let disks = Arc::new([(node_id(0), NodeDisk { free_bytes: 0, is_low: false })].into());
        node.handle_peer_findings(PeerFindings { disks, ..PeerFindings::default() });
    });
    fleet.run_for(3000);
    assert_eq!(shards(&mut fleet)[1].joining, [0]);

    assert_eq!(edit(&mut fleet, NodeEdit::Keep { node: node_id(4) }), None);
    fleet.expect_within(5000, |fleet| replicas(fleet, 1) == [2, 3, 4]);
    assert_eq!(fleet.host(0).tables().nodes.status(node_id(4)), Some(NodeStatus::NoReplica));
    assert_eq!(publish(&mut fleet, 4, topic), Ok(()));
    fleet.end();
}

#[test]
fn list_shows_missing_replicas() {
    let (mut fleet, _) = two_shards(8);
    let mut missing = |down: Option<usize>| {
        down.into_iter().for_each(|node| fleet.kill(node));
        fleet.run_for(3000);
        shards(&mut fleet).into_iter().map(|it| (it.down, it.missing_replicas, it.quorum_state)).collect::<Vec<_>>()
    };

    assert_eq!(missing(None), [(vec![], 0, 0), (vec![], 0, 0)]);
    assert_eq!(missing(Some(4)), [(vec![], 0, 0), (vec![4], 1, 1)]);
    missing(Some(3));
    assert_eq!(missing(None), [(vec![], 0, 0), (vec![3, 4], 0, 2)]);
}

#[test]
fn subscribers_of_a_moved_exchange_need_no_moves() {
    let (mut fleet, [_, topic]) = two_shards(9);
    let bind = |name: &str| {
        let binding = Binding::new(Destination::Topic(name.to_owned()), "key");
        change(ExchangeCommand::Bind { source: "events".to_owned(), binding, owner: None })
    };
    let queue = |name: &str| {
        let mut call = Fleet::creation(name);
        if let Call::Admin(AdminOperation::Catalog(CatalogChange::CreateTopic { is_routed, .. })) = &mut call {
            *is_routed = true;
        }
        call
    };

    fill(&mut fleet, topic, 1);
    for call in [creation(), bind("new")] {
        fleet.ask(0, call).unwrap();
    }
    for name in ["a", "b", "c", "d"] {
        for call in [creation(), queue(name), bind(name)] {
            fleet.ask(3, call).unwrap();
        }
    }
    assert_eq!((fleet.table().moves().len(), fleet.table().topic("d").unwrap().shard.get()), (1, 1));

    // Queues that follow no exchange spread like other topics.
    move_to(&mut fleet, topic, 0);
    fleet.run_for(10_000);
    fleet.ask(3, queue("unbound")).unwrap();
    assert_eq!(fleet.table().topic("unbound").unwrap().shard.get(), 1);
}

#[test]
fn moves_of_a_plan_run_together() {
    let (mut fleet, _) = two_shards(10);
    for number in 0..160 {
        fleet.ask(0, Fleet::creation(&format!("t{number}"))).unwrap();
    }

    fleet.ask(0, Call::Admin(AdminOperation::StartPlan(NewPlan::new(Goal::Remove(ShardId::new(1)), false)))).unwrap();
    fleet.expect_within(1000, |fleet| fleet.table().undecided().count() > 4);
    fleet.expect_within(8000, |fleet| !fleet.table().removed().is_empty());
    assert_eq!((fleet.table().topic_count(ShardId::ZERO), &fleet.table().plan().failure), (162, &None));
}

#[test]
fn leaders_of_new_shards_spread_at_once() {
    let mut fleet = five_nodes(11);
    for shard in 1..=3 {
        fleet.add_shard(&[2, 3, 4]);
        let transfer = AdminOperation::TransferShard { shard: ShardId::new(shard), to: node_id(3) };
        fleet.call(0, Call::Admin(transfer));
    }

    fleet.run_for(4000);
    assert_eq!(fleet.shards().iter().filter(|shard| shard.leader() == Some(3)).count(), 1);
}

/// Shard 1 loses two replicas while a topic moves from or to it, and is recovered from the third.
#[test]
fn p1_recovered_shard_keeps_its_messages_and_keys_during_a_move() {
    use MoveStage::{Begun, Copying, Decided, Exported, Finished, Prepared};

    for seed in Sample::one_in(4).of(1..49) {
        let mut rng = Rng::new(seed);
        let (mut fleet, topics) = two_shards(seed);
        assert_eq!(topics.map(|topic| publish_keys(&mut fleet, topic, 0..200)), [200; 2]);

        // The survivor leads, so it has everything that was committed.
        fleet.ask(0, Call::Admin(AdminOperation::TransferShard { shard: ShardId::new(1), to: node_id(2) })).unwrap();
        let from = rng.below(2) as usize;
        let id = fleet.begin_move(0, topics[from], 1 - from);
        assert!(fleet.run_to_stage(5000, id, *rng.pick(&[Begun, Copying, Exported, Prepared, Decided, Finished])));

        [3, 4].into_iter().for_each(|node| fleet.lose_power(node));
        fleet.recover_shard(1, 2);
        fleet.nodes().for_each(|node| fleet.start(node));
        fleet.expect_within(30_000, |fleet| replicas(fleet, 1).len() == 3 && fleet.may_lose_replica(1));
        fleet.finish_move(id);

        for topic in topics {
            assert_eq!((stored(&fleet, topic), publish_keys(&mut fleet, topic, 0..201)), (200, 1), "seed {seed}");
            let other = 1 - shard_of(&fleet, topic);
            assert_eq!(move_to(&mut fleet, topic, other), Decision::Done);
        }
    }
}
