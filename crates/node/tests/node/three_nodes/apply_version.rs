//! Mixed builds: the `apply` version rises once all nodes support it, and a build that is too old stops and reports why (P11).

use mortarmq_replica::{CatchUpBody, CatchUpMessage, Snapshot};

use super::repair::checkpoint_everywhere;
use super::rig::machine::NodeOptions;
use super::rig::setup::OPTIONS;
use super::rig::world::World;

/// A cluster of builds that support only version 1, under load.
fn working(options: NodeOptions) -> World {
    let mut world = World::with_apply_version(61, options, 1);
    let topic = world.declare("orders", 1);
    world.add_producer(topic, 1, 20_000);
    world.add_consumer(topic);
    world
}

/// Restarts a node as a build that supports apply versions up to `apply_version_max`.
fn replace_build(world: &mut World, node: usize, apply_version_max: u32) {
    world.kill(node);
    world.machines[node].apply_version_max = apply_version_max;
    world.start(node);
    world.run_for(2000);
}

/// The active apply version on each running node.
fn active_version(world: &World) -> Vec<u32> {
    (0..3).filter_map(|node| Some(world.node(node)?.shard().state().defaults.as_ref()?.apply_version)).collect()
}

/// Node 2 is down and back on its old build. The others raise the version based on its newer build's last report.
fn left_behind(options: NodeOptions) -> World {
    let mut world = working(options);
    (0..2).for_each(|node| replace_build(&mut world, node, 2));
    world.kill(2);
    world.run_for(2000);
    let leader = world.leader().expect("two are enough");
    let (now, word) = (world.now(leader), CatchUpBody::Supports { apply_version: 2 });
    let [from, to] = [2, leader].map(|node| (node as u64) << 32 | 1);
    let node = world.node_mut(leader).expect("it runs");
    let epoch = node.position().epoch;
    node.handle_catch_up(now, CatchUpMessage { from, to, epoch, snapshot: Snapshot::default(), word });
    assert!(world.run_until(1000, |world| active_version(world) == [2, 2]));
    world
}

#[test]
fn version_rises_once_all_nodes_support_it() {
    let mut world = working(OPTIONS);
    for (node, supported, expected) in [(0, 3, 1), (1, 3, 1), (2, 2, 2), (2, 3, 3)] {
        replace_build(&mut world, node, supported);
        assert_eq!(active_version(&world), [expected; 3], "node {node} supports {supported}");
    }
    world.end();
}

#[test]
fn a_node_that_was_given_its_former_build_again_holds_the_version_back() {
    let mut world = working(OPTIONS);
    (0..2).for_each(|node| replace_build(&mut world, node, 2));
    replace_build(&mut world, 2, 1);
    let other = 1 - world.leader().expect("all is well");
    replace_build(&mut world, other, 1);
    replace_build(&mut world, 2, 2);
    assert_eq!(active_version(&world), [1; 3]);
    world.end();
}

#[test]
fn p11_a_build_that_is_too_old_refuses_journal_and_checkpoint() {
    for has_checkpoint in [false, true] {
        let mut world = working(NodeOptions { checkpoint_after_bytes: 1 << 30, ..OPTIONS });
        (0..3).for_each(|node| replace_build(&mut world, node, 2));
        if has_checkpoint {
            world.wind_down();
            world.run_for(3000);
            checkpoint_everywhere(&mut world);
        }
        world.kill(0);
        let (now_us, options, machine) = (world.now_us, world.options, &mut world.machines[0]);
        machine.apply_version_max = 1;
        let refusal = machine.start(0, now_us, options).expect_err("it is too old");
        assert!(refusal.contains("apply_version 2, and this build supports up to 1"), "{refusal}");
        machine.apply_version_max = 2;
        world.end();
    }
}

#[test]
#[should_panic(expected = "P11: the cluster has apply_version 2")]
fn p11_a_build_that_is_too_old_stops_where_the_log_raises_the_version() {
    let mut world = left_behind(OPTIONS);
    world.start(2);
    world.run_for(3000);
}

#[test]
#[should_panic(expected = "P11: the cluster has apply_version 2")]
fn p11_a_build_that_is_too_old_installs_no_snapshot() {
    let mut world = left_behind(NodeOptions { peer_lag_bytes: 100_000, ..OPTIONS });
    world.run_for(15_000);
    world.start(2);
    world.run_until(5000, |world| world.node(2).is_some_and(|node| node.installed_snapshots() > 0));
}
