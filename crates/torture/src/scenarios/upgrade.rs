//! The rolling upgrade from an earlier release.

use std::time::Duration;

use crate::cluster::{PATIENCE, Release};
use crate::failure::Outcome;
use crate::ground::{Ground, Protocol, Settings};
use crate::run::{Run, others};
use crate::scenario::{Class, Scenario};
use crate::wait::wait_for;

pub(super) const ALL: &[Scenario] = &[Scenario {
    name: "upgrade-rolling",
    what: "three nodes of `--old-binary` are replaced one by one under wire protocol, HTTP and SQS load, and one is \
        rolled back midway",
    holds: "old and new nodes serve each other's requests, and no protocol pauses for over 2 s",
    steps: rolling,
    ..Scenario::plan(Class::Upgrade, Ground { starts_old: true, settings: Settings::Sqs, ..Ground::HTTP })
}];

fn rolling(run: &mut Run) -> Outcome {
    // The wire protocol workload prefers the low ids.
    let [first, second, last] = [0, 1, 2];
    run.transfer_to(last)?;
    let round_trips = run.parts().1.begin_round_trips(PAUSE_MAX)?;
    run.serves_http()?;

    // The restart moves the wire protocol clients away, so more connect to the new node, which follows the old leader and then leads.
    run.restart_as(first, Release::Current)?;
    run.add_clients(Protocol::Wire)?;
    followers_serve_http(run)?;
    run.transfer_to(first)?;
    followers_serve_http(run)?;

    // A node that has led with the new release is rolled back, and leads again. The last node holds `apply_version` back.
    run.restart_as(second, Release::Current)?;
    run.restart_as(first, Release::Old)?;
    run.transfer_to(first)?;
    followers_serve_http(run)?;
    run.restart_as(first, Release::Current)?;

    // The old node falls so far behind that it must install a checkpoint that a new node wrote.
    run.stop(last)?;
    run.bulk(super::kill::BULK_MESSAGES)?;
    run.back(last)?;
    followers_serve_http(run)?;

    // The old node leads from that checkpoint.
    run.transfer_to(last)?;
    followers_serve_http(run)?;

    run.restart_as(last, Release::Current)?;
    run.parts().0.until_upgraded()?;
    followers_serve_http(run)?;
    run.parts().1.end_round_trips(round_trips)
}

/// Waits until each follower has routed a produce, a consume and an ack to the leader. Clients move to another node after a
/// failure, so their progress alone does not show that.
fn followers_serve_http(run: &mut Run) -> Outcome {
    let (leader, _) = run.until_whole()?;
    for follower in others(leader) {
        for (route, method, status) in [("produce", "POST", 202), ("consume", "GET", 200), ("ack", "POST", 204)] {
            let labels = format!(r#"route="/v1/topics/{{topic}}/{route}",method="{method}",status="{status}""#);
            wait_for_increase(run, follower, &format!("mortarmq_http_requests_total{{{labels}}}"))?;
        }
    }

    run.serves_http()
}

/// Waits until a counter in a node's metrics increases.
fn wait_for_increase(run: &mut Run, node: usize, series: &str) -> Outcome {
    let mut initial = None;
    wait_for(&format!("{series} increases on node {node}"), PATIENCE, || {
        run.check_alive()?;

        let (cluster, _) = run.parts();
        let Some(metrics) = cluster.operator().metrics(&cluster.addresses()[node].admin) else { return Ok(None) };
        let count: u64 = metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).unwrap_or(0);

        Ok((count > *initial.get_or_insert(count)).then_some(()))
    })
}

/// The longest time without a confirmed ack that a rolling upgrade may cause.
const PAUSE_MAX: Duration = Duration::from_secs(2);
