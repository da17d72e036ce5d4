//! Several shards on five nodes, two of which have no replica of shard 0.

use std::panic::{AssertUnwindSafe, catch_unwind};

use mortarmq_node::{
    AdminOperation, Call, CallResponse, ErrorCode, NewPlan, Outcome, Query, QueryResponse, Request, Settings as Values,
    ShardBackup,
};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::placement::plan::Goal;
use mortarmq_sim::fleet::Fleet;
use mortarmq_sim::plan::{FaultKind, Settings, Shape};
use mortarmq_sim::script::Script;
use mortarmq_types::{Mutant, ShardId, TopicIncarnation, mutants};
use mortarmq_util::Rng;
use mortarmq_util::testing::Sample;
use strum::VariantArray as _;

use crate::support::{message, message_with, node_id};

pub(super) fn five_nodes(seed: u64) -> Fleet {
    Fleet::new(Settings { spare_nodes: 2, ..Script::settings(seed) })
}

/// Shard 0 on nodes 0 to 2 and shard 1 on nodes 2 to 4, each with a topic.
pub(super) fn two_shards(seed: u64) -> (Fleet, [TopicIncarnation; 2]) {
    let mut fleet = five_nodes(seed);
    let (_, old) = fleet.declare(3, "old");
    fleet.add_shard(&[2, 3, 4]);

    let (shard, new) = fleet.declare(0, "new");
    assert_eq!(shard, 1);
    (fleet, [old, new])
}

pub(super) fn add_clients(fleet: &mut Fleet, shard: usize, topic: TopicIncarnation) {
    for _ in 0..3 {
        fleet.shard(shard).add_producer(topic, 30_000);
    }
    fleet.shard(shard).add_consumer(topic);
}

pub(super) fn publish(fleet: &mut Fleet, node: usize, topic: TopicIncarnation) -> Result<(), (ErrorCode, Outcome)> {
    fleet.ask(node, Call::Publish(message(topic, 0, 0))).map(drop).map_err(|failure| (failure.code, failure.outcome))
}

fn deletion(name: &str) -> Call {
    Call::Admin(AdminOperation::DeleteTopic { name: name.to_owned() })
}

pub(super) fn replica_move(shard: u32, from: usize, to: usize) -> Call {
    Call::Admin(AdminOperation::MoveReplica {
        shard: ShardId::new(shard),
        from: node_id(from),
        to: node_id(to),
        shards: Vec::new(),
    })
}

pub(super) fn replicas(fleet: &Fleet, shard: u32) -> Vec<u16> {
    fleet.table().shards()[&ShardId::new(shard)].replicas.keys().map(|node| node.get()).collect()
}

fn change_lease(lease_ms: u64) -> Call {
    Call::Admin(AdminOperation::ChangeDefaults {
        values: Values::from_iter([("lease_ms".to_owned(), lease_ms.into())]),
    })
}

#[test]
fn every_node_reaches_every_shard() {
    let (mut fleet, topics) = two_shards(1);

    for node in fleet.nodes() {
        assert_eq!(topics.map(|topic| publish(&mut fleet, node, topic)), [Ok(()), Ok(())]);

        let Ok(CallResponse::Query(response)) = fleet.ask(node, Call::Query(Query::Topics)) else { panic!("no list") };
        let QueryResponse::Topics(list) = *response else { panic!("{response:?}") };
        assert!(list.topics.iter().map(|topic| (&*topic.name, topic.shard)).eq([("old", Some(0)), ("new", Some(1))]));
    }
}

#[test]
fn p12_a_shard_without_a_majority_stops_only_its_own_topics() {
    for (down, stopped) in [([3, 4], 1), ([0, 1], 0)] {
        let (mut fleet, topics) = two_shards(2);
        fleet.run_for(200);
        for node in [down[0], down[1], 2] {
            fleet.kill(node);
        }

        // A node that starts now has only its own files to find the other shard in.
        fleet.start(2);
        fleet.run_for(3000);

        for node in fleet.nodes().filter(|node| !down.contains(node)) {
            assert_eq!(publish(&mut fleet, node, topics[1 - stopped]), Ok(()));
            assert_eq!(publish(&mut fleet, node, topics[stopped]), Err((ErrorCode::QuorumLost, Outcome::Refused)));
            assert!(fleet.ask(node, Call::SyncTopic(topics[1 - stopped])).is_ok());
            assert!(fleet.ask(node, Call::SyncTopic(topics[stopped])).is_err());
            assert!(fleet.ask(node, Call::Query(Query::Topics)).is_err(), "a list must not lack a shard silently");
        }
        fleet.end();
    }
}

#[test]
fn p12_calls_outlive_the_removal_of_their_shard() {
    for seed in 1..=10 {
        let (mut fleet, [_, topic]) = two_shards(seed);
        let shard = ShardId::new(1);
        let plan = NewPlan::new(Goal::Remove(shard), false);
        fleet.ask(0, Call::Admin(AdminOperation::StartPlan(plan))).unwrap();

        let mut reads = Vec::new();
        let mut backups = Vec::new();
        while fleet.nodes().any(|node| fleet.shards()[1].is_up(node)) {
            let node = backups.len() % 5;
            reads.extend([Call::Query(Query::Topics), Call::SyncTopic(topic)].map(|call| fleet.call(node, call)));
            backups.push(fleet.call(node, Call::Admin(AdminOperation::ShardBackup(shard, ShardBackup::Begin))));
            fleet.run_for(1);
        }
        fleet.run_for(2000);

        let mut error_of =
            |id| fleet.take_reply(id).expect("the call still waits").result.err().map(|error| error.code);
        assert_eq!(reads.into_iter().find_map(&mut error_of), None);
        assert!(backups.into_iter().all(|id| error_of(id) != Some(ErrorCode::QuorumLost)));
    }
}

#[test]
fn one_of_several_concurrent_creations_wins() {
    let (mut fleet, _) = two_shards(3);

    let calls: Vec<u64> = fleet.nodes().map(|node| fleet.call(node, Fleet::creation("raced"))).collect();
    fleet.run_for(1000);
    assert_eq!(calls.into_iter().filter(|id| fleet.take_reply(*id).unwrap().result.is_ok()).count(), 1);
    fleet.end();
}

#[test]
fn a_deleted_name_is_free_at_once_and_its_incarnation_is_not() {
    let (mut fleet, [_, deleted]) = two_shards(4);
    fleet.ask(1, deletion("new")).unwrap();
    fleet.declare(3, "filler");

    let (shard, topic) = fleet.declare(4, "new");
    assert!(shard == 0 && topic > deleted);
    assert_eq!(publish(&mut fleet, 2, deleted), Err((ErrorCode::UnknownTopic, Outcome::Refused)));
    assert_eq!(publish(&mut fleet, 2, topic), Ok(()));
}

#[test]
fn p1_replicas_move_away_and_back_under_load() {
    let (mut fleet, [_, topic]) = two_shards(8);
    add_clients(&mut fleet, 1, topic);

    for (from, to, expected) in [(2, 0, [0, 3, 4]), (3, 1, [0, 1, 4]), (4, 2, [0, 1, 2])] {
        fleet.ask(3, replica_move(1, from, to)).unwrap();
        fleet.expect_within(5000, |fleet| replicas(fleet, 1) == expected && fleet.may_lose_replica(1));
        assert!(fleet.shards()[1].files(from, "", "").is_empty(), "the old replica keeps files");
    }
    fleet.end();
}

#[test]
fn p12_a_shard_that_is_listed_as_healthy_can_lose_its_leader() {
    for seed in 1..5 {
        let (mut fleet, [_, topic]) = two_shards(seed);
        let leader = fleet.shard(1).leader().unwrap();
        let lost = if leader == 4 { 3 } else { 4 };
        let incarnation = |fleet: &Fleet| fleet.table().shards()[&ShardId::new(1)].replicas[&node_id(lost)];
        let old = incarnation(&fleet);

        fleet.lose_replica(1, lost);
        fleet.start(lost);
        fleet.expect_within(5000, |fleet| incarnation(fleet) > old);

        let is_healthy = |_| {
            let Ok(CallResponse::Query(response)) = fleet.ask(0, Call::Query(Query::Shards)) else { return false };
            matches!(*response, QueryResponse::Shards(view) if view.shards[1].quorum_state == 0)
        };
        assert!((0..5000).any(is_healthy));

        fleet.kill(leader);
        fleet.run_for(2000);
        assert_eq!(publish(&mut fleet, 0, topic), Ok(()));
    }
}

#[test]
fn p12_a_replica_stays_until_its_successor_has_caught_up() {
    let (mut fleet, [_, topic]) = two_shards(9);
    fleet.ask(1, replica_move(1, 4, 0)).unwrap();
    fleet.kill(0);
    fleet.run_for(5000);

    fleet.kill(3);
    fleet.run_for(2000);
    assert_eq!(publish(&mut fleet, 1, topic), Ok(()), "nodes 2 and 4 are a majority");

    // Moving the new replica back cancels the move, although its node is still down.
    fleet.ask(1, replica_move(1, 0, 4)).unwrap();
    fleet.expect_within(2000, |fleet| replicas(fleet, 1) == [2, 3, 4]);
    fleet.end();
}

#[test]
fn leaders_spread_after_a_minute_and_pass_over_a_dead_node() {
    let mut fleet = five_nodes(10);
    for shard in 1..=3 {
        fleet.add_shard(&[2, 3, 4]);
        while fleet.table().topic_count(ShardId::new(shard)) == 0 {
            fleet.declare(0, &format!("t{}", fleet.table().topics().count()));
        }
        fleet
            .ask(0, Call::Admin(AdminOperation::TransferShard { shard: ShardId::new(shard), to: node_id(2) }))
            .unwrap();
    }
    fleet.kill(3);

    let led_by = |fleet: &Fleet, node| fleet.shards().iter().filter(|shard| shard.leader() == Some(node)).count();
    assert!(!fleet.run_until(50_000, |fleet| led_by(fleet, 4) > 0), "a new leader is left alone");
    fleet.expect_within(45_000, |fleet| led_by(fleet, 4) > 0 && led_by(fleet, 2) == 2);
}

#[test]
fn random_faults_keep_guarantees_in_every_shard() {
    let first = std::env::var("MORTARMQ_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in Sample::one_in(10).of(first..first + 40) {
        let mut rng = Rng::new(seed);
        let (mut fleet, topics) = two_shards(seed);
        add_clients(&mut fleet, 0, topics[0]);
        add_clients(&mut fleet, 1, topics[1]);

        // This shard is founded under the faults.
        fleet.begin_shard(&[0, 1, 4]);
        for _ in 0..12 {
            inject(&mut fleet, &mut rng);
            for _ in 0..rng.range(1, 12) {
                change_catalog(&mut fleet, &mut rng);
                let most_ms = *rng.pick(&[3, 30, 300]);
                fleet.run_for(rng.below(most_ms));
            }
        }

        fleet.end();
        assert!(fleet.shards()[..2].iter().all(|shard| shard.confirmed() > 20 && shard.deliveries() > 20));
    }
}

fn change_catalog(fleet: &mut Fleet, rng: &mut Rng) {
    let name = *rng.pick(&["a", "A", "b"]);
    let call = match rng.below(9) {
        0..4 => Fleet::creation(name),
        4..6 => deletion(name),
        6..8 => replica_move(rng.range(1, 2) as u32, rng.below(5) as usize, rng.below(5) as usize),
        _ => change_lease(rng.range(20_000, 40_000)),
    };
    fleet.call(rng.below(5) as usize, call);
}

pub(super) fn inject(fleet: &mut Fleet, rng: &mut Rng) {
    let shard = rng.below(3) as usize;
    let any = rng.below(5) as usize;
    let node = *rng.pick(&[any, fleet.shards()[shard].leader().unwrap_or(any)]);

    match rng.below(10) {
        0 => fleet.kill(node),
        1 => fleet.lose_power(node),
        2 => fleet.cut(*rng.pick(Shape::VARIANTS), node),
        3 => fleet.shard(shard).pause(node, rng.range(50, 2000)),
        4 => fleet.shard(shard).strike(node, FaultKind::HandOver),
        5 if shard > 0 && fleet.may_lose_replica(shard) && fleet.shards()[shard].is_up(node) => {
            fleet.lose_replica(shard, node);
        }
        6 => {
            let settings = fleet.shard(shard).settings_mut();
            settings.peer_lost_permille = *rng.pick(&[0, 50, 200]);
            settings.peer_doubled_permille = *rng.pick(&[0, 50, 200]);
            settings.peer_late_permille = *rng.pick(&[0, 50]);
        }
        _ => {
            fleet.heal();
            fleet.nodes().for_each(|node| fleet.start(node));
        }
    }
}

/// Runs a schedule as it is, and then with a planted bug, which must cause a failure that contains `expected`.
pub(super) fn assert_catches(mutant: Mutant, schedule: fn(), expected: &str) {
    mutants::choose(None);
    schedule();

    mutants::choose(Some(mutant));
    let failure = catch_unwind(AssertUnwindSafe(schedule)).expect_err("the bug goes unnoticed");
    let text = failure.downcast_ref::<String>().unwrap();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn a_former_controllers_late_instruction_changes_nothing() {
    let schedule = || {
        let (mut fleet, _) = two_shards(5);
        fleet.cut(Shape::Alone, 3);
        fleet.cut(Shape::Alone, 4);
        fleet.ask(0, change_lease(7000)).unwrap();
        let row = &fleet.table().shards()[&ShardId::new(1)];
        let late = PlacementCommand::Follow(row.confirmed, row.instructions.clone());

        fleet.heal();
        fleet.ask(0, change_lease(9000)).unwrap();
        fleet.run_for(8000);

        let leader = fleet.shards()[1].leader().unwrap();
        fleet.shard(1).admin(leader, AdminOperation::Placement(late));
        fleet.run_for(100);
        fleet.end();
    };
    assert_catches(Mutant::InstructionTwice, schedule, "other defaults");
}

#[test]
fn p1_a_founder_that_loses_its_data_returns_as_a_learner() {
    let schedule = || {
        let (mut fleet, [_, topic]) = two_shards(6);
        add_clients(&mut fleet, 1, topic);
        fleet.expect_within(5000, |fleet| fleet.may_lose_replica(1) && fleet.shards()[1].confirmed() > 20);

        let (founder, _) = fleet.table().shards()[&ShardId::new(1)].founder.unwrap();
        fleet.lose_replica(1, founder.get().into());
        fleet.end();
    };
    assert_catches(Mutant::FoundedTwice, schedule, "P1");
}

#[test]
fn one_connection_uses_a_slow_shard_and_a_fast_one() {
    let schedule = || {
        let (mut fleet, [fast, slow]) = two_shards(7);
        for node in 2..5 {
            fleet.shard(1).slow_journal(node, 100);
        }

        // The first request shows the pipeline that there are other shards.
        let connection = fleet.shard(0).connect(0);
        fleet.shard(0).send(connection, Request::Metadata { names: Vec::new() });
        fleet.expect_within(1000, |fleet| !fleet.shards()[0].inbox(connection).replies.is_empty());

        let refused = Request::Publish(message_with(fast, 0, 0, &vec![0; 5 << 20]));
        for request in [Request::Publish(message(slow, 0, 0)), refused] {
            fleet.shard(0).send(connection, request);
        }
        fleet.expect_within(1000, |fleet| fleet.shards()[0].inbox(connection).replies.len() > 1);

        let first = &fleet.shards()[0].inbox(connection).replies[1];
        assert!(first.result.is_ok(), "the first publish got the reply to the second: {first:?}");
    };
    assert_catches(Mutant::RepliesByArrival, schedule, "the reply to the second");
}
