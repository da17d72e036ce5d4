//! The clients of generated plans, whose topics move between three shards while faults hit each stage of the moves.

use std::panic::catch_unwind;

use mortarmq_node::{AdminOperation, Call, NewPlan};
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::plan::{Goal, Step};
use mortarmq_shard::placement::{Decision, Placement};
use mortarmq_sim::draw;
use mortarmq_sim::fleet::{Fleet, MoveStage};
use mortarmq_sim::plan::{Action, Plan, Settings};
use mortarmq_sim::script::Script;
use mortarmq_types::{Mutant, ShardId};
use mortarmq_util::Rng;
use mortarmq_util::testing::Sample;

use super::shards::{assert_catches, inject, replica_move};

#[test]
fn random_moves_keep_guarantees() {
    let seeds: Vec<u64> = match std::env::var("MORTARMQ_MOVE_SEEDS") {
        Ok(range) => {
            range.split_once("..").map(|(from, to)| from.parse().unwrap()..to.parse().unwrap()).unwrap().collect()
        }
        // In 700527, a request for a plan is still on its way when the faults end. In 920151, a shard is removed before it
        // learns that a move is done, and the topic is then deleted.
        Err(_) => Sample::one_in(20).of(1..61).chain([700_527, 920_151]).collect(),
    };

    let mut done = 0;
    let mut removed = 0;
    let mut failed = Vec::new();
    for &seed in &seeds {
        match catch_unwind(|| run(seed)) {
            Ok(table) => {
                done += table.moves().values().filter(|row| row.decision == Some(Decision::Done)).count();
                removed += table.removed().len();
            }
            Err(_) => failed.push(seed),
        }
    }

    assert_eq!(failed, [0; 0], "these seeds fail");
    assert!(done >= 2 * seeds.len(), "only {done} moves were done");
    println!("{} seeds hold, with {done} moves and {removed} removed shards", seeds.len());
}

#[test]
fn p3_windows_keep_their_length_if_topics_return_to_a_shard_whose_clock_stood_still() {
    assert_catches(Mutant::KeyWindowShort, return_after_outage, "Key window ended");
}

/// Shard 0 loses power while shard 1 serves the topics, and then gets them back.
fn return_after_outage() {
    let mut fleet = Fleet::with_workload(&workload(7, &mut Rng::new(7)));
    fleet.add_shard(&[2, 3, 4]);
    move_all(&mut fleet, 1);
    fleet.run_for(WORK_MS);

    (0..3).for_each(|node| fleet.lose_power(node));
    fleet.run_for(3000);
    (0..3).for_each(|node| fleet.start(node));
    fleet.expect_within(10_000, |fleet| fleet.shards()[0].leader().is_some() && fleet.are_hosts_current());

    move_all(&mut fleet, 0);
    fleet.end();
}

#[test]
fn receive_that_outwaits_a_pause_is_refused_and_loses_nothing() {
    let mut plan = workload(7, &mut Rng::new(7));
    plan.settings = Settings { call_consumers: 3, timeout_ms: 1000, ..plan.settings };
    let mut fleet = Fleet::with_workload(&plan);
    fleet.add_shard(&[2, 3, 4]);

    let topic = fleet.table().topics().next().unwrap().permit.id;
    let id = fleet.begin_move(0, topic, 1);
    assert!(fleet.run_to_stage(5000, id, MoveStage::Exported));

    let usual_us = std::mem::replace(&mut fleet.shard(1).settings_mut().sync_us, 600_000);
    fleet.expect_within(5000, |fleet| fleet.shards()[0].reached("receive times out in the pause of a move") > 0);
    fleet.shard(1).settings_mut().sync_us = usual_us;
    fleet.end();
}

fn move_all(fleet: &mut Fleet, to: usize) {
    let elsewhere = |table: &Placement| Some(table.topics().find(|row| row.shard.get() as usize != to)?.permit.id);

    while let Some(topic) = elsewhere(fleet.table()) {
        let id = fleet.begin_move(0, topic, to);
        assert_eq!(fleet.finish_move(id), Decision::Done);
    }
}

/// Returns the final table.
fn run(seed: u64) -> Placement {
    use MoveStage::{Begun, Copying, Decided, Exported, Finished, Prepared};

    let mut rng = Rng::new(seed);
    let mut fleet = Fleet::with_workload(&workload(seed, &mut rng));
    fleet.add_shard(&[2, 3, 4]);
    fleet.add_shard(&[0, 1, 4]);

    while fleet.shards()[0].now_us() < WORK_MS * 1000 {
        let rows: Vec<_> = fleet.table().topics().map(|row| (row.permit.id, u64::from(row.shard.get()))).collect();
        let (topic, from) = *rng.pick(&rows);
        let node = rng.below(5) as usize;
        let id = fleet.begin_move(node, topic, (from + 1 + rng.below(2)) as usize % 3);

        if fleet.run_to_stage(100, id, Begun) {
            fleet.run_to_stage(800, id, *rng.pick(&[Begun, Copying, Exported, Exported, Prepared, Decided, Finished]));
        }
        match rng.below(12) {
            0..6 => inject(&mut fleet, &mut rng),
            6 | 7 => _ = fleet.call(node, Call::Admin(AdminOperation::CancelMove(id))),
            8 => _ = fleet.call(node, replica_move(1, rng.below(5) as usize, rng.below(5) as usize)),
            9 => start_plan(&mut fleet, &mut rng, node),
            _ => {}
        }

        fleet.run_for(rng.below(200));
        if !rng.one_in(3) {
            fleet.heal();
            fleet.nodes().for_each(|node| fleet.start(node));
        }
    }

    fleet.end();
    fleet.table().clone()
}

/// Requests a rebalance that sends every topic to a random shard, or the removal of the last shard.
fn start_plan(fleet: &mut Fleet, rng: &mut Rng, node: usize) {
    let mut plan = NewPlan::new(Goal::Remove(ShardId::new(2)), false);
    if !rng.one_in(3) {
        plan.goal = Goal::Balance;
        for row in fleet.table().topics() {
            let to = ShardId::new((row.shard.get() + 1 + rng.below(2) as u32) % 3);
            plan.steps.push(Step::Family { key: Key::Id(row.permit.id), from: row.shard, to, bytes: 0 });
        }
    }
    fleet.call(node, Call::Admin(AdminOperation::StartPlan(plan)));
}

/// A seed's producers and consumers, and its operator's redrives, purges and seeks. Its scrapes and its changes of the catalog are left
/// out, because their checks inspect the state of one shard.
fn workload(seed: u64, rng: &mut Rng) -> Plan {
    let Plan { settings: drawn, mut steps, .. } = draw(seed);
    steps.retain(|step| {
        use Action::{Attach, Change, Delete, Detach, Scrape};
        step.at_us < WORK_MS * 1000
            && !matches!(step.what, Attach { .. } | Change { .. } | Delete { .. } | Detach { .. } | Scrape)
    });

    let settings = Settings {
        spare_nodes: 2,
        work_ms: WORK_MS,
        operations: 0,
        admin_calls: 1,
        move_piece_bytes: *rng.pick(&[4096, 65_536]),
        amqp_clients: *rng.pick(&[0, 0, 1, 2]),
        topics: drawn.topics,
        partitions: drawn.partitions,
        groups: drawn.groups,
        producers: drawn.producers,
        consumers: drawn.consumers,
        call_producers: drawn.call_producers,
        call_consumers: drawn.call_consumers,
        queues: drawn.queues,
        exclusive_groups: drawn.exclusive_groups,
        transactions_percent: drawn.transactions_percent,
        abandon_permille: drawn.abandon_permille,
        dead_permille: drawn.dead_permille,
        retention_bytes: drawn.retention_bytes,
        segment_bytes: drawn.segment_bytes,
        checkpoint_after_bytes: drawn.checkpoint_after_bytes.max(1 << 19),
        peer_lag_bytes: drawn.peer_lag_bytes,
        journal_keep_bytes: drawn.journal_keep_bytes,
        recent_bytes: drawn.recent_bytes,
        read_us: drawn.read_us,
        ..Script::settings(seed)
    };
    Plan { settings, steps, faults: Vec::new() }
}

const WORK_MS: u64 = 7000;
