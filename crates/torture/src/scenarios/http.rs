//! HTTP scenarios: all producers and consumers use the HTTP API. `run --http` does the same for any other scenario.

use std::time::Duration;

use crate::failure::Outcome;
use crate::ground::{Disks, Ground, Links};
use crate::run::Run;
use crate::scenario::{Class, Scenario};

const HTTP: Scenario = Scenario { is_short: true, ..Scenario::plan(Class::Http, Ground::HTTP) };

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "http-steady",
        what: "HTTP clients use all nodes, without faults",
        holds: "every kind of request succeeds, and expired leases are redelivered",
        steps: steady,
        ..HTTP
    },
    Scenario {
        name: "http-restarts",
        what: "the leader is killed twice, then a follower, then all nodes together; then the leader is stopped",
        holds: "a retried produce is stored once, and a lease can be settled through any node (P1, P3, P5, P6)",
        steps: restarts,
        ..HTTP
    },
    Scenario {
        name: "http-partition-power",
        what: "the leader is partitioned from its peers but not from its HTTP clients; then the next leader is \
            partitioned and loses power; then all nodes lose power",
        holds: "202 and 204 survive, and 503 means that nothing was stored (P1, P2, P6)",
        ground: Ground { disks: Disks::Lossy, links: Links::Spaces, ..Ground::HTTP },
        steps: partition_and_power,
        ..HTTP
    },
];

fn steady(run: &mut Run) -> Outcome {
    run.serves_http()?;
    // Long enough for abandoned leases to expire under load.
    run.lasts(Duration::from_secs(3))?;
    run.serves_http()
}

fn restarts(run: &mut Run) -> Outcome {
    for _ in 0..2 {
        let leader = run.cast()?.leader;
        run.kill(leader)?;
        run.serves_http()?;
        run.back(leader)?;
        run.goes_on()?;
    }
    let follower = run.cast()?.followers[0];
    run.kill(follower)?;
    run.goes_on()?;
    run.back(follower)?;
    [0, 1, 2].into_iter().try_for_each(|node| run.kill(node))?;
    run.back_together(&[0, 1, 2])?;
    run.goes_on()?;
    let leader = run.cast()?.leader;
    run.stop(leader)?;
    run.serves_http()
}

fn partition_and_power(run: &mut Run) -> Outcome {
    let leader = run.cast()?.leader;
    run.isolate(leader)?;
    run.until_other_leads(leader)?;
    run.serves_http()?;
    run.heal()?;
    let (leader, _) = run.until_whole()?;
    run.isolate(leader)?;
    // Let the leader write entries that no follower acknowledges.
    run.lasts(Duration::from_millis(300))?;
    run.lose_power(&[leader])?;
    run.heal()?;
    run.goes_on()?;
    run.back(leader)?;
    run.lose_power_until_lost()?;
    run.serves_http()
}
