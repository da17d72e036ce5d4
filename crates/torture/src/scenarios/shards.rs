//! A cluster that grows from three nodes to six and back, while nodes crash during the moves of its topics.

use mortarmq_admin_api::{MovePhase, ShardsView, TopicMoveView};

use crate::cluster::{PATIENCE, Release};
use crate::failure::{Failure, Outcome, ensure};
use crate::ground::{Ground, Protocol, Settings};
use crate::load::round_trips::RoundTrips;
use crate::load::{HeldMessages, TOPIC};
use crate::network::NODES;
use crate::run::Run;
use crate::scenario::{Class, Scenario};
use crate::wait::wait_for;

const GROUND: Ground = Ground { is_sharded: true, has_children: true, settings: Settings::Sqs, ..Ground::PLAIN };

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "shards-resize",
        what: "three nodes and a shard are added and removed again, under load on every protocol, and leaders are \
            killed in each phase of a move",
        holds: "every move ends, handles and keys stay valid, and the removal continues without its operator",
        steps: |run| resize(run, 0),
        ..Scenario::plan(Class::Shards, GROUND)
    },
    Scenario {
        name: "shards-resize-old",
        what: "as `shards-resize`, after a rolling upgrade from `--old-binary`",
        holds: "topics that the old release has written move like any other",
        steps: |run| resize(run, NODES),
        ..Scenario::plan(Class::Shards, Ground { starts_old: true, ..GROUND })
    },
    Scenario {
        name: "shards-upgrade",
        what: "a cluster of `--old-binary` with two shards is upgraded under load, each node during a move",
        holds: "every move ends, and handles and keys stay valid",
        steps: upgrade_during_moves,
        ..Scenario::plan(Class::Shards, Ground { starts_old: true, ..GROUND })
    },
];

fn upgrade_during_moves(run: &mut Run) -> Outcome {
    let held = HeldMessages::take(run.parts().0.network().of(0))?;
    run.bulk(4 * BULK_MESSAGES)?;
    run.parts().0.until_shards("the cluster lists its shard", |_| true)?;
    run.parts().0.operate("shards add")?;
    let round_trips = run.parts().1.begin_round_trips(PATIENCE)?;
    run.add_clients(Protocol::Amqp)?;
    tie_to_topic(run)?;

    for node in 0..NODES {
        let target = 1 - shard_of_topic(run)?;
        move_topic(run, target, " --no-wait")?;
        run.parts().0.until_shards("a move runs", is_moving)?;
        run.restart_as(node, Release::Current)?;
        run.parts().0.until_shards("the move ends", |view| !is_moving(view))?;
    }
    run.parts().0.until_upgraded()?;

    let target = 1 - shard_of_topic(run)?;
    move_topic(run, target, "")?;
    held.settle(run.parts().0.network().of(1))?;

    run.attach_children()?;
    run.add_clients(Protocol::Http)?;
    run.serves_http()?;
    run.serves_amqp()?;
    run.parts().1.end_round_trips(round_trips)
}

/// Makes one family of all topics that the load uses.
fn tie_to_topic(run: &mut Run) -> Outcome {
    let mut topics = RoundTrips::TOPICS.into_iter().chain(HeldMessages::TOPICS);
    topics.try_for_each(|topic| run.parts().0.operate(&format!("topics move {topic} --beside {TOPIC}")))
}

/// The first `old_nodes` nodes need an upgrade.
fn resize(run: &mut Run, old_nodes: usize) -> Outcome {
    let held = HeldMessages::take(run.parts().0.network().of(0))?;
    run.bulk(BULK_MESSAGES)?;
    for node in 0..old_nodes {
        run.restart_as(node, Release::Current)?;
    }
    run.parts().0.until_upgraded()?;

    let round_trips = run.parts().1.begin_round_trips(PATIENCE)?;
    run.parts().0.grow()?;
    run.add_clients(Protocol::Amqp)?;
    tie_to_topic(run)?;

    // The leader of shard 0 also directs the moves.
    for phase in [MovePhase::Finishing, MovePhase::Paused, MovePhase::Copying] {
        kill_in_phase(run, phase, |found| found.from)?;
        kill_in_phase(run, phase, |found| found.to)?;
    }
    held.settle(run.parts().0.network().of(1))?;

    // The children come last, because they multiply the data that each move copies.
    move_topic(run, 1, "")?;
    ensure(shard_of_topic(run)? == 1, || format!("{TOPIC} has not moved to shard 1"))?;
    run.attach_children()?;
    run.add_clients(Protocol::Http)?;
    run.serves_http()?;

    run.parts().0.operate("shards remove 1 --no-wait")?;
    let view = run.parts().0.until_shards("a move runs", is_moving)?;
    restart_leader(run, &view, 0)?;
    run.parts().0.until_shards("shard 1 is removed", |view| view.shards.len() == 1)?;

    run.parts().0.shrink()?;
    run.serves_http()?;
    run.serves_amqp()?;
    run.parts().1.end_round_trips(round_trips)
}

fn move_topic(run: &mut Run, shard: u32, flags: &str) -> Outcome {
    run.parts().0.operate(&format!("topics move {TOPIC} --shard {shard}{flags}"))
}

/// Kills a shard's leader as soon as a move is listed in a phase. A short phase can be missed, so this may take several moves.
fn kill_in_phase(run: &mut Run, phase: MovePhase, shard_of: fn(&TopicMoveView) -> u32) -> Outcome {
    let is_due =
        |found: &&TopicMoveView| found.phase == phase && (phase != MovePhase::Copying || found.copied_bytes > 0);

    for _ in 0..ATTEMPTS_MAX {
        let target = 1 - shard_of_topic(run)?;
        move_topic(run, target, " --no-wait")?;

        let has_passed = |view: &ShardsView| view.moves.last().filter(is_due).is_some() || !is_moving(view);
        let view = run.parts().0.until_shards("the move makes progress", has_passed)?;
        if let Some(found) = view.moves.last().filter(is_due) {
            restart_leader(run, &view, shard_of(found))?;
            run.parts().0.until_shards("the move ends", |view| !is_moving(view))?;
            return run.serves_amqp();
        }
    }
    Err(Failure::Broken(format!("none of {ATTEMPTS_MAX} moves was seen in the phase {phase:?}")))
}

fn restart_leader(run: &mut Run, view: &ShardsView, shard: u32) -> Outcome {
    let leader = view.shards[shard as usize].leader_id.expect("every shard has a leader").into();
    run.kill(leader)?;
    run.goes_on()?;
    run.back(leader)
}

fn is_moving(view: &ShardsView) -> bool {
    view.moves.iter().any(TopicMoveView::is_running)
}

fn shard_of_topic(run: &mut Run) -> Outcome<u32> {
    let (cluster, _) = run.parts();
    let admin = &cluster.network().of(0).admin;
    wait_for("the topic is described", PATIENCE, || Ok(cluster.operator().topic(admin, TOPIC).and_then(|it| it.shard)))
}

/// Their copy takes about a second.
const BULK_MESSAGES: usize = 10;
const ATTEMPTS_MAX: usize = 20;
