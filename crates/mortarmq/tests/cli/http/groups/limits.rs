//! Pauses, rates and lease limits, on real nodes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::fair::work;
use crate::http::LONG;
use crate::http::client::assert_fields;
use crate::sqs;
use crate::support::{Cluster, wait_for};

#[test]
#[ignore = "slow"]
fn pause_before_first_consumer() {
    let (mut cluster, api) = Cluster::single();
    cluster.nodes[0].rows(&["topics", "create", "jobs", "--partitions", "1"]);
    assert!(cluster.nodes[0].rows(&["groups", "pause", "jobs/default"]).ends_with("default\tjobs\ttrue\t0\t0\n"));
    let jobs = api.topic("jobs");
    jobs.fill(3);

    let file = cluster.path("topology.toml");
    std::fs::write(&file, "[topics.jobs.groups.default]\nrate_limit = 2\nrate_interval_ms = \"1h\"\n").unwrap();
    cluster.nodes[0].rows(&["topology", "apply", &file]);
    assert!(cluster.nodes[0].rows(&["topology", "export"]).contains("rate_limit = 2"));
    cluster.nodes[0].stop();
    cluster.serve(&[0]);
    jobs.consume("").expect(204);

    let broker = &cluster.nodes[0];
    let gauge = |value| format!(r#"mortarmq_group_paused{{topic="jobs",group="default"}} {value}"#);
    assert!(broker.get("/metrics").unwrap().1.contains(&gauge(1)));
    for command in [&["groups", "describe", "jobs/default"][..], &["trace", "jobs", "0", "1"], &["doctor"]] {
        let done = broker.run(command);
        let notes = done.stdout + &done.stderr;
        assert!(notes.contains("mortarmq groups resume jobs/default"), "{command:?}: {notes}");
    }

    broker.rows(&["groups", "resume", "jobs/default"]);
    assert_eq!(jobs.drain("").len(), 2);
    wait_for(LONG, || broker.get("/metrics").unwrap().1.contains(&gauge(0)).then_some(()));
}

#[test]
fn paused_group_settles_and_renews() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    jobs.fill(2);
    let held = jobs.take_batch("max=2");

    for _ in 0..2 {
        assert_fields(
            &jobs.post("/groups/default/pause", "").expect(200).json(),
            json!({"paused": true, "in_flight": 2}),
        );
    }
    jobs.settle(&held[0], "extend=true").expect(204);
    jobs.settle(&held[0], "").expect(204);
    jobs.settle(&held[1], "settle=nack").expect(204);
    jobs.consume("").expect(204);

    assert_eq!(jobs.post("/groups/default/resume", "{}").expect(200).json().get("paused"), None);
    assert_eq!(jobs.take("")["payload"], held[1]["payload"]);
}

#[test]
fn pause_creates_no_queue_beside_a_group() {
    let (cluster, api) = Cluster::single();
    cluster.nodes[0].rows(&["topics", "create", "jobs"]);
    cluster.nodes[0].rows(&["groups", "create", "jobs/workers"]);

    api.topic("jobs").post("/groups/default/pause", "").expect_refused(404, "does not exist");
}

#[test]
fn pause_is_checked_and_audited() {
    let cluster = Cluster::secured(1, &[]);
    let api = &cluster.apis[0];
    let jobs = api.create("jobs", json!({}));
    let worker = api.create_user("worker", json!([{"action": "consume", "patterns": ["jobs"]}]));

    for action in ["pause", "resume"] {
        let route = format!("/groups/default/{action}");
        worker.topic("jobs").post(&route, "").expect(403);
        api.topic("missing").post(&route, "").expect_refused(404, "missing");
        jobs.post(&format!("/groups/typo/{action}"), "").expect_refused(404, "typo");
        jobs.post(&route, r#"{"for_ms": 1000}"#).expect_refused(400, "for_ms");

        jobs.post(&route, "").expect(200);
        wait_for(LONG, || cluster.nodes[0].log_since_start().find(&format!("{action} group")));
    }
}

#[test]
fn sqs_shares_the_limits() {
    let (cluster, api) = Cluster::single_with(&sqs::LISTEN);
    let broker = &cluster.nodes[0];
    let queue = sqs::call(broker, "CreateQueue", json!({"QueueName": "jobs"}));
    let jobs = api.topic("jobs");
    jobs.fill(20);
    let receive = || {
        let input = json!({"QueueUrl": queue["QueueUrl"], "MaxNumberOfMessages": 10, "VisibilityTimeout": 600});
        sqs::call(broker, "ReceiveMessage", input)["Messages"].as_array().map_or(0, Vec::len)
    };

    broker.rows(&["topics", "set", "jobs", "max_leases=3", "rate_limit=5", "rate_interval_ms=1h"]);
    jobs.take("lease_ms=600000");
    assert_eq!([receive(), receive()], [2, 0]);

    broker.rows(&["groups", "pause", "jobs/default"]);
    broker.rows(&["topics", "set", "jobs", "max_leases=unset"]);
    assert_eq!(receive(), 0);
    broker.rows(&["groups", "resume", "jobs/default"]);
    assert_eq!([receive(), receive()], [2, 0]);
}

#[test]
fn configured_default_limits_new_groups() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.nodes[0].set_prelude("export MORTARMQ_MAX_LEASES=2");
    cluster.serve(&[0]);
    let jobs = cluster.apis[0].create("jobs", json!({}));
    jobs.fill(5);

    assert_eq!(jobs.take_batch("max=5").len(), 2);
}

const RATE_LIMIT: usize = 40;
/// Longer than a failover, so that a forgotten window shows.
const INTERVAL_MS: u64 = 2000;
const MAX_LEASES: usize = 4;

#[test]
#[ignore = "slow"]
fn limits_hold_across_leader_kills() {
    let kills: usize = std::env::var("MORTARMQ_KILL_ROUNDS").map_or(2, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::serving(3, &[]);
    let apis = cluster.apis.clone();
    let limits =
        json!({"rate_limit": RATE_LIMIT, "rate_interval_ms": INTERVAL_MS, "max_leases": MAX_LEASES, "lease_ms": 2000});
    let topic = apis[0].create("jobs", limits);
    for _ in 0..=kills {
        topic.fill(1000);
    }

    let jobs = Mutex::new(Vec::new());
    let wait_for_jobs = |more| {
        let wanted = jobs.lock().unwrap().len() + more;
        wait_for(LONG, || (jobs.lock().unwrap().len() >= wanted).then_some(()));
    };
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for api in apis.iter().cycle().take(10) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let job = work(api, Duration::from_millis(30));
                    jobs.lock().unwrap().extend(job);
                }
            });
        }

        // On its own thread, so that the workers also stop if it panics.
        let killer = scope.spawn(|| {
            for _ in 0..kills {
                wait_for_jobs(RATE_LIMIT - 7);
                let leader = cluster.leader();
                cluster.nodes[leader].signal(Signal::KILL);
                cluster.nodes[leader].wait_for_end();
                cluster.serve(&[leader]);
            }
            wait_for_jobs(RATE_LIMIT);
        });
        let result = killer.join();
        is_done.store(true, Ordering::Relaxed);
        result.expect("deliveries continue after each kill");
    });

    let jobs = jobs.into_inner().unwrap();
    // The broker's clock counts whole milliseconds.
    let window = Duration::from_millis(INTERVAL_MS - 3);
    let granted_from =
        |start: Instant| jobs.iter().filter(|job| job.asked >= start && job.received < start + window).count();
    let held_at = |time| jobs.iter().filter(|job| job.received <= time && job.held_until > Some(time)).count();
    let peak_rate = jobs.iter().map(|job| granted_from(job.asked)).max().unwrap();
    let peak_leases = jobs.iter().map(|job| held_at(job.received)).max().unwrap();

    println!(
        "{kills} kills, {} deliveries; peaks: {peak_rate} of {RATE_LIMIT} per window, {peak_leases} of {MAX_LEASES} leases",
        jobs.len()
    );
    assert!(peak_rate <= RATE_LIMIT && peak_leases <= MAX_LEASES);
}
