//! Kill scenarios: nodes in every role are killed, individually and together.

use std::time::Duration;

use crate::failure::Outcome;
use crate::ground::Ground;
use crate::network::NODES;
use crate::run::{Run, others};
use crate::scenario::{Class, Scenario};

const KILL: Scenario = Scenario::plan(Class::Kill, Ground::PLAIN);

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "kill-leader",
        what: "the leader is killed and restarted, three times",
        holds: "the other two nodes keep serving (P1, P5, P6, P12)",
        is_short: true,
        steps: kill_leader,
        ..KILL
    },
    Scenario {
        name: "kill-follower",
        what: "each follower in turn is killed and restarted",
        holds: "the leader keeps serving with the other follower",
        steps: kill_follower,
        ..KILL
    },
    Scenario {
        name: "kill-followers",
        what: "both followers are killed together",
        holds: "nothing is confirmed until one restarts, and nothing is lost (P1, P12)",
        steps: kill_followers,
        ..KILL
    },
    Scenario {
        name: "kill-all",
        what: "all nodes are killed together and restarted, three times",
        holds: "all confirmed publishes, leases and acks survive (P1, P5, P6)",
        steps: kill_all,
        ..KILL
    },
    Scenario {
        name: "kill-rolling",
        what: "each node in turn is killed as soon as the previous one is ready again, for two rounds",
        holds: "the cluster makes progress between kills",
        steps: kill_rolling,
        ..KILL
    },
    Scenario {
        name: "kill-restarting",
        what: "a follower, then the leader, is killed at each stage of its recovery",
        holds: "the other two nodes keep serving, and the node eventually recovers",
        steps: kill_restarting,
        ..KILL
    },
    Scenario {
        name: "kill-catching-up",
        what: "a follower that is too far behind for the leader's log is killed while it fetches a snapshot",
        holds: "it finishes catching up after a restart, and then forms a quorum with one other node",
        steps: kill_catching_up,
        ..KILL
    },
    Scenario {
        name: "stop-rolling",
        what: "each node in turn is stopped with SIGTERM and restarted",
        holds: "leadership is transferred, and the cluster makes progress between stops",
        steps: stop_rolling,
        ..KILL
    },
];

fn kill_leader(run: &mut Run) -> Outcome {
    for _ in 0..3 {
        let leader = run.cast()?.leader;
        run.kill(leader)?;
        run.goes_on()?;
        run.back(leader)?;
        run.goes_on()?;
    }
    Ok(())
}

fn kill_follower(run: &mut Run) -> Outcome {
    for place in [0, 1] {
        let follower = run.cast()?.followers[place];
        run.kill(follower)?;
        run.goes_on()?;
        run.back(follower)?;
        run.goes_on()?;
    }
    Ok(())
}

fn kill_followers(run: &mut Run) -> Outcome {
    let [one, other] = run.cast()?.followers;
    run.kill(one)?;
    run.kill(other)?;
    run.stands_still(Duration::from_secs(2))?;
    run.back(one)?;
    run.goes_on()?;
    run.back(other)
}

fn kill_all(run: &mut Run) -> Outcome {
    for _ in 0..3 {
        run.goes_on()?;
        (0..NODES).try_for_each(|node| run.kill(node))?;
        run.back_together(&[0, 1, 2])?;
    }
    run.goes_on()
}

fn kill_rolling(run: &mut Run) -> Outcome {
    for node in (0..NODES).chain(0..NODES) {
        run.kill(node)?;
        run.goes_on()?;
        run.back(node)?;
    }
    Ok(())
}

fn kill_restarting(run: &mut Run) -> Outcome {
    let cast = run.cast()?;
    for node in [cast.followers[0], cast.leader] {
        run.kill(node)?;
        for stage in ["recovery begun", "replaying the journal", "journal replayed", "connected"] {
            run.start(node)?;
            run.says(node, stage)?;
            run.kill(node)?;
        }
        run.goes_on()?;
        run.back(node)?;
        run.goes_on()?;
    }
    Ok(())
}

fn kill_catching_up(run: &mut Run) -> Outcome {
    let cast = run.cast()?;
    let [away, third] = cast.followers;
    run.kill(away)?;
    run.bulk(BULK_MESSAGES)?;
    for _ in 0..3 {
        run.start(away)?;
        run.says_itself(away, "fetching the leader's checkpoint and files")?;
        let pause = run.rng().ms(0, 150);
        run.lasts(pause)?;
        run.kill(away)?;
    }
    run.back(away)?;
    run.says_itself(away, "installed the leader's checkpoint")?;
    run.kill(third)?;
    run.goes_on()?;
    run.back(third)?;
    run.goes_on()
}

fn stop_rolling(run: &mut Run) -> Outcome {
    let first = run.cast()?.leader;
    let [second, third] = others(first);
    for node in [first, second, third] {
        run.stop(node)?;
        run.goes_on()?;
        run.back(node)?;
    }
    Ok(())
}

/// In total more than the 64 MiB of log that a leader keeps in memory.
pub(super) const BULK_MESSAGES: usize = 100;
