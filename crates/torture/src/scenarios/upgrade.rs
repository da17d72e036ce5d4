//! The rolling upgrade from an earlier release.

use std::net::TcpStream;

use crate::cluster::PATIENCE;
use crate::failure::Outcome;
use crate::ground::{Ground, Protocol};
use crate::run::{Cast, Run, others};
use crate::scenario::{Class, Scenario};
use crate::wait::wait_for;

pub(super) const ALL: &[Scenario] = &[Scenario {
    name: "upgrade-rolling",
    what: "three nodes of `--old-binary` are replaced one by one under wire protocol and HTTP load",
    holds: "old and new nodes lead and follow each other, and serve each other's HTTP requests; from 0.1.0, the \
        queue routes return 503 until the last node is upgraded",
    steps: rolling,
    ..Scenario::plan(Class::Upgrade, Ground { starts_old: true, ..Ground::PLAIN })
}];

fn rolling(run: &mut Run) -> Outcome {
    let Cast { leader: last, followers: [first, second] } = run.cast()?;

    // Releases 0.1.0 and 0.2.0 print the same version, but 0.1.0 has no HTTP listener.
    let (cluster, _) = run.parts();
    let old_serves_http = TcpStream::connect(&cluster.addresses()[last].http).is_ok();
    let check_under_leader = |run: &mut Run, leader: usize, upgraded: &[usize]| {
        run.transfer_to(leader)?;
        run.goes_on()?;
        if old_serves_http {
            return followers_serve_http(run, leader);
        }
        for node in upgraded {
            run.refuses_http(*node)?;
        }
        Ok(())
    };

    if old_serves_http {
        run.add_clients(Protocol::Http)?;
        run.serves_http()?;
        run.upgrade(first)?;
    } else {
        run.upgrade(first)?;
        run.add_clients(Protocol::Http)?;
    }

    // An old leader with a new follower, then the reverse.
    for leader in [last, first] {
        check_under_leader(run, leader, &[first])?;
    }

    run.upgrade(second)?;

    // The old node falls so far behind that it must install a checkpoint that a new node wrote.
    run.stop(last)?;
    run.bulk(super::kill::BULK_MESSAGES)?;
    run.back(last)?;
    for leader in [second, last] {
        check_under_leader(run, leader, &[first, second])?;
    }

    run.upgrade(last)?;
    run.serves_http()
}

/// Waits until each follower has routed a produce, a consume and an ack to the leader. Clients move to another node after a
/// failure, so their progress alone does not show that.
fn followers_serve_http(run: &mut Run, leader: usize) -> Outcome {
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
