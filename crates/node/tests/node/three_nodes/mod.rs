//! Goal: a shard on three or five nodes keeps every guarantee across leader changes. Method: real nodes run through `node::drive`
//! on in-memory disks in simulated time, over links that can be cut per direction and can drop, duplicate and delay messages. A
//! model kept outside the broker checks each response and delivery as it arrives, and the states of all nodes are compared at
//! commit indexes that are multiples of 32.

mod apply_version;
mod calls;
mod catch_up;
mod failover;
mod forward;
mod leases;
mod links;
mod quorum;
mod random_run;
mod readmit;
mod rejoin;
mod repair;
mod rig;
mod tasks;
mod transfer;

use mortarmq_util::testing::Sample;
use rig::net::Shape;
use rig::setup::OPTIONS;
use rig::world::World;

#[test]
fn p1_every_node_has_the_same_state_and_the_same_files() {
    let mut world = World::new(1, OPTIONS);
    let topic = world.declare("orders", 2);
    for id in 0..3 {
        world.add_producer(topic, id, 2000);
    }
    world.add_consumer(topic);
    world.add_consumer(topic);
    world.run_for(3000);
    assert!(world.record.published_us.len() > 1000, "{} publishes", world.record.published_us.len());
    world.end();
    assert!(world.record.deliveries() > 1000);
    let leaders: Vec<bool> = (0..3).map(|node| world.node(node).expect("it runs").is_leader()).collect();
    assert_eq!(leaders.iter().filter(|leads| **leads).count(), 1);
}

#[test]
fn p1_partitioned_leaders_entries_are_overwritten() {
    let mut world = World::new(2, OPTIONS);
    let topic = world.declare("orders", 2);
    for id in 0..3 {
        world.add_producer(topic, id, 2000);
    }
    world.add_consumer(topic);
    world.run_for(1000);
    let leader = world.leader().expect("all is well");
    world.net.cut(Shape::Alone(leader));
    world.run_for(3000);
    assert_ne!(world.leader(), Some(leader));
    world.net.heal();
    world.run_for(1000);
    // Replaced journal entries stay replaced after a restart.
    (0..3).for_each(|node| world.kill(node));
    (0..3).for_each(|node| world.start(node));
    world.run_for(2000);
    world.end();
    assert!(world.record.reached.contains_key("publish unknown"), "{:?}", world.record.reached);
}

/// The states that the runs of the full search must reach.
const REACHED: &[&str] = &[
    "the leader is killed",
    "power loss",
    "power loss of all",
    "Alone",
    "Halves",
    "Ring",
    "Bridge",
    "OneWay",
    "Mute",
    "pause",
    "slow disk",
    "hand over",
    "checkpoint",
    "snapshot installed",
    "five nodes",
    "forwarded",
    "publish refused",
    "publish unknown",
    "deduplicated",
    "resumed",
    "too late to resume",
    "sent again",
    "LeaseExpired",
    "Nacked",
    "Released",
    "ConsumerLost",
    "settled before, or too late",
];

/// `MORTARMQ_LIVES=500` does more runs; `MORTARMQ_SEED=N MORTARMQ_LIVES=1` replays one.
#[test]
fn random_runs_keep_guarantees() {
    let (first, runs) = (number("MORTARMQ_SEED", 1), number("MORTARMQ_LIVES", Sample::one_in(5).share(RUNS)));
    let mut reached = std::collections::BTreeMap::<String, u64>::new();
    for seed in first..first + runs {
        let hint = ReplayHint(seed);
        for (what, times) in random_run::run(seed, STEPS) {
            *reached.entry(what).or_default() += times;
        }
        std::mem::forget(hint);
    }
    println!("{runs} lives: {reached:#?}");
    for what in REACHED.iter().filter(|_| runs >= RUNS) {
        assert!(reached.contains_key(*what), "no life met {what:?}: {reached:#?}");
    }
}

const RUNS: u64 = 10;
const STEPS: u64 = 12;

/// Prints how to replay the run if it panics.
struct ReplayHint(u64);

impl Drop for ReplayHint {
    fn drop(&mut self) {
        let replay = "cargo test -p mortarmq-node --test node random_runs_keep_guarantees";
        println!("play this life again: MORTARMQ_SEED={} MORTARMQ_LIVES=1 {replay}", self.0);
    }
}

#[expect(clippy::disallowed_methods, reason = "the seed of a test comes from outside")]
fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}
