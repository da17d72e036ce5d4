//! A cluster that grows from three nodes to six and back, while nodes crash during the moves of its topics.

use mortarmq_admin_api::{ShardsView, TopicMoveView};

use crate::cluster::{PATIENCE, Release};
use crate::failure::{Outcome, ensure};
use crate::ground::{Ground, Protocol};
use crate::load::TOPIC;
use crate::network::NODES;
use crate::run::Run;
use crate::scenario::{Class, Scenario};
use crate::wait::wait_for;

const GROUND: Ground = Ground { is_sharded: true, has_children: true, ..Ground::PLAIN };

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "shards-resize",
        what: "three nodes and a shard are added and removed again, and leaders are killed while topics move",
        holds: "every move ends, and the removal continues without its operator",
        steps: resize,
        ..Scenario::plan(Class::Shards, GROUND)
    },
    Scenario {
        name: "shards-resize-old",
        what: "as `shards-resize`, after a rolling upgrade from `--old-binary`",
        holds: "topics that the old release has written move like any other",
        steps: upgrade_and_resize,
        ..Scenario::plan(Class::Shards, Ground { starts_old: true, ..GROUND })
    },
];

fn upgrade_and_resize(run: &mut Run) -> Outcome {
    for node in 0..NODES {
        run.restart_as(node, Release::Current)?;
    }
    resize(run)
}

fn resize(run: &mut Run) -> Outcome {
    run.bulk(BULK_MESSAGES)?;
    run.parts().0.grow()?;

    // The leader of shard 0 also directs the moves.
    let mut hits = 0;
    for victim in [0, 0, 1, 1] {
        let target = 1 - shard_of_topic(run)?;
        move_topic(run, target, " --no-wait")?;
        hits += u32::from(kill_during_move(run, victim)?);
        run.parts().0.until_shards("the move ends", |view| !is_moving(view))?;

        // A crash may abort a move.
        move_topic(run, target, "")?;
        ensure(shard_of_topic(run)? == target, || format!("{TOPIC} has not moved to shard {target}"))?;
        run.goes_on()?;
    }
    ensure(hits > 0, || "every move had ended before its kill".to_owned())?;

    // The children come last, because they multiply the data that each move copies.
    move_topic(run, 1, "")?;
    run.attach_children()?;
    run.add_clients(Protocol::Http)?;
    run.serves_http()?;

    run.parts().0.operate("shards remove 1 --no-wait")?;
    kill_during_move(run, 0)?;
    run.parts().0.until_shards("shard 1 is removed", |view| view.shards.len() == 1)?;

    run.parts().0.shrink()?;
    run.serves_http()
}

fn move_topic(run: &mut Run, shard: u32, flags: &str) -> Outcome {
    run.parts().0.operate(&format!("topics move {TOPIC} --shard {shard}{flags}"))
}

/// Kills the leader of a shard at a random point of a move, and restarts it. Returns whether the move was still running.
fn kill_during_move(run: &mut Run, shard: usize) -> Outcome<bool> {
    run.parts().0.until_shards("a move runs", is_moving)?;

    // Many kills are to hit the short steps after the copy.
    let percent = run.rng().below(150).min(90);
    let is_due = |view: &ShardsView| {
        let mut running = view.moves.iter().filter(|found| found.is_running());
        running.all(|found| found.total_bytes > 0 && 100 * found.copied_bytes >= percent * found.total_bytes)
    };
    let view = run.parts().0.until_shards("the move makes progress", is_due)?;

    let leader = view.shards[shard].leader_id.expect("every shard has a leader").into();
    run.kill(leader)?;
    run.goes_on()?;
    run.back(leader)?;
    Ok(is_moving(&view))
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
