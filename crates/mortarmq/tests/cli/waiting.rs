//! Goal: postponed jobs hold back no others, and every interface says why messages wait. Method: real nodes, used over HTTP.

use mortarmq_util::testing::is_full_search;
use serde_json::{Value, json};

use crate::http::client::{assert_fields, column, handle};
use crate::support::Cluster;

const HOUR_MS: u64 = 3_600_000;
const MIB: usize = 1 << 20;

/// How every hundredth job is postponed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Postpone {
    Never,
    ByNack,
    ByDelay,
}

#[test]
fn every_interface_names_the_limit() {
    let (cluster, api) = Cluster::single();
    let broker = &cluster.nodes[0];
    let jobs = api.create("jobs", json!({"partitions": 1}));
    broker.rows(&["groups", "set", "jobs/default", "max_acked_ahead=10"]);
    jobs.fill(300);
    jobs.take("lease_ms=600000");
    let finished = jobs.drain("").len();

    let expected = json!({"reason": "max_acked_ahead", "blocking": true, "limit": 10, "partition": 0, "sequence": 1});
    assert_fields(&jobs.get("/groups/default").expect(200).json()["waiting"][0], expected);

    let (_, metrics) = broker.get("/metrics").expect("the node runs");
    let row = r#"mortarmq_group_waiting_partitions{topic="jobs",group="default",reason="max_acked_ahead"} 1"#;
    assert!(metrics.contains(row), "{metrics}");

    let remedy = ["groups", "set", "jobs/default", "max_acked_ahead=0"];
    for command in [&["groups", "describe", "jobs/default"][..], &["trace", "jobs", "0", "300"], &["doctor"]] {
        let done = broker.run(command);
        let notes = done.stdout + &done.stderr;
        for part in ["max_acked_ahead: the limit of 10", "message 1 of partition 0 is leased", &remedy.join(" ")] {
            assert!(notes.contains(part), "{command:?}: {notes}");
        }
    }

    broker.rows(&remedy);
    assert_eq!(finished + jobs.drain("").len(), 299);
}

#[test]
#[ignore = "slow"]
fn p4_postponed_jobs_hold_back_no_others() {
    let count = if is_full_search() { 1_000_000 } else { 8000 };

    for partitions in [1, 4] {
        let baseline_mib = run_jobs(count, partitions, Postpone::Never);
        for postpone in [Postpone::ByNack, Postpone::ByDelay] {
            let peak_mib = run_jobs(count, partitions, postpone);
            assert!(peak_mib <= baseline_mib + 64, "{postpone:?}: {peak_mib} MiB against {baseline_mib} MiB");
        }
    }
}

/// Publishes jobs to a new node, finishes all that are not postponed, and returns the node's peak memory in MiB.
fn run_jobs(count: u64, partitions: u16, postpone: Postpone) -> usize {
    let (cluster, api) = Cluster::single();
    let broker = &cluster.nodes[0];
    broker.rows(&["topics", "create", "jobs", "--partitions", &partitions.to_string()]);
    let jobs = api.topic("jobs");

    let is_postponed = |number: u64, how| postpone == how && number.is_multiple_of(100);
    let job = |number| {
        let delay_ms = if is_postponed(number, Postpone::ByDelay) { HOUR_MS } else { 0 };
        json!({"payload": number, "delay_ms": delay_ms})
    };
    for first in (0..count).step_by(1000) {
        jobs.produce_batch((first..first + 1000).map(job).collect::<Value>()).expect(202);
    }
    let published_mib = broker.memory_bytes("VmRSS") / MIB;

    let postponed = if postpone == Postpone::Never { 0 } else { count / 100 };
    let mut left = if postpone == Postpone::ByDelay { count - postponed } else { count };
    while left > 0 {
        let batch = jobs.take_batch("max=100&wait=10s");
        left -= batch.len() as u64;

        let mut acks = Vec::new();
        for message in &batch {
            if is_postponed(message["payload"].as_u64().expect("a number"), Postpone::ByNack) {
                jobs.settle(message, &format!("settle=nack&delay_ms={HOUR_MS}")).expect(204);
            } else {
                acks.push(handle(message));
            }
        }
        if !acks.is_empty() {
            jobs.settle_batch(&acks, "").expect(200);
        }
    }

    let group = jobs.get("/groups/default").expect(200).json();
    assert_fields(&group, json!({"delivered": count - postponed, "scheduled": postponed, "depth": postponed}));
    match postpone {
        Postpone::Never => assert_eq!(group.get("waiting"), None),
        Postpone::ByNack => assert_eq!(column(&group["waiting"], "reason"), json!(["backoff"])),
        Postpone::ByDelay => assert_eq!(column(&group["waiting"], "reason"), json!(["delayed"])),
    }

    let peak_mib = broker.memory_bytes("VmHWM") / MIB;
    println!("{count} jobs, {partitions} partitions, {postpone:?}: {published_mib} MiB published, {peak_mib} MiB peak");
    peak_mib
}
