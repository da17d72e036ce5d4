//! Failover time: how long publishes go unconfirmed after the leader is killed, stops gracefully or has a hung disk (P12).

use super::rig::setup::OPTIONS;
use super::rig::world::World;

/// A cluster under load.
fn loaded(seed: u64) -> World {
    let mut world = World::new(seed, OPTIONS);
    let topic = world.declare("orders", 2);
    for id in 1..=3 {
        world.add_producer(topic, id, 6000);
    }
    world.add_consumer(topic);
    world.run_for(300);
    world
}

/// The longest interval after `from_us` without a confirmed publish.
fn longest_silence_ms(world: &World, from_us: u64) -> u64 {
    let confirmed = world.record.published_us.iter().copied().filter(|at| *at > from_us);
    let moments: Vec<u64> = std::iter::once(from_us).chain(confirmed).chain(std::iter::once(world.now_us)).collect();
    moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0) / 1000
}

fn median(mut values: Vec<u64>) -> (u64, u64) {
    values.sort_unstable();
    (values[values.len() / 2], values[values.len() - 1])
}

#[test]
fn p12_a_killed_leader_is_replaced_within_a_second_mostly_and_two_at_worst() {
    // Goal: measure the time from a kill to the next confirmed publish. Method: kill at random times under load.
    let mut took = Vec::new();
    for seed in 0..6 {
        let mut world = loaded(seed);
        for _ in 0..4 {
            let pause_ms = 100 + world.random.below(600);
            world.run_for(pause_ms);
            let leader = world.wait_for_leader();
            world.kill(leader);
            let killed_us = world.now_us;
            let confirmed = |world: &World| world.record.published_us.last().is_some_and(|last| *last > killed_us);
            assert!(world.run_until(10_000, confirmed), "P12: nothing is confirmed, seed {seed}");
            took.push((world.now_us - killed_us) / 1000);
            world.start(leader);
        }
        world.end();
    }
    let (median_ms, worst_ms) = median(took);
    println!("from a kill to the next confirmed publish: median {median_ms} ms, worst {worst_ms} ms");
    assert!(median_ms < 1000 && worst_ms < 2000, "P12: median {median_ms} ms, worst {worst_ms} ms");
}

#[test]
fn p12_graceful_stop_transfers_in_50_ms() {
    let mut silences = Vec::new();
    for seed in 20..30 {
        let mut world = loaded(seed);
        let leader = world.wait_for_leader();
        let (now, from_us) = (world.now(leader), world.now_us);
        let transferee = world.node_mut(leader).expect("it runs").handle_transfer(now, None).expect("others are heard");
        world.dispatch(leader);
        assert!(world.run_until(1000, |world| world.leader() == Some(usize::from(transferee.get()))), "seed {seed}");
        world.kill(leader);
        world.run_for(300);
        silences.push(longest_silence_ms(&world, from_us));
        world.end();
    }
    let (median_ms, worst_ms) = median(silences);
    println!("longest silence around a graceful stop: median {median_ms} ms, worst {worst_ms} ms");
    assert!(worst_ms <= 50, "median {median_ms} ms, worst {worst_ms} ms");
}

#[test]
fn rule_2_a_leader_whose_disk_hangs_is_replaced() {
    let mut silences = Vec::new();
    for seed in 40..45 {
        let mut world = loaded(seed);
        let leader = world.wait_for_leader();
        world.machines[leader].sync_us = 60_000_000;
        let from_us = world.now_us;
        world.run_for(2500);
        silences.push(longest_silence_ms(&world, from_us));
        assert_ne!(world.leader(), Some(leader), "seed {seed}");
        // A process whose disk hangs is eventually killed.
        world.kill(leader);
        world.end();
    }
    let (median_ms, worst_ms) = median(silences);
    println!("longest silence while the leader's disk hangs: median {median_ms} ms, worst {worst_ms} ms");
    assert!(worst_ms < 2000, "median {median_ms} ms, worst {worst_ms} ms");
}
