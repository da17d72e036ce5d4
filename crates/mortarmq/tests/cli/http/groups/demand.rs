//! A group's demand, on real nodes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::fair::{flood, set, under_faults, work};
use crate::http::LONG;
use crate::http::client::{Api, Topic};
use crate::support::{Cluster, wait_for};

fn demand(topic: &Topic) -> u64 {
    topic.get("/groups/default/demand").expect(200).json()["demand"].as_u64().unwrap()
}

#[test]
fn demand_follows_the_states_and_limits() {
    let (cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    assert_eq!(demand(&jobs), 0);
    jobs.produce_batch(Value::from_iter((0..100).map(|_| json!({"payload": 1, "delay_ms": 600_000})))).expect(202);
    assert_eq!(demand(&jobs), 0);
    jobs.fill(100);
    assert_eq!(demand(&jobs), 100);

    assert_eq!(jobs.take_batch("max=3").len(), 3);
    let view = jobs.get("/groups/default/demand").json();
    assert_eq!(view, json!({"demand": 100, "in_flight": 3, "runnable": 97, "exists": true}));
    assert_eq!(jobs.get("/groups/default").json()["demand"], 100);
    assert_eq!(cluster.nodes[0].metric(r#"mortarmq_group_demand{topic="jobs",group="default"}"#), Some(100));

    for (setting, value, expected) in [("max_leases", 4, 4), ("rate_limit", 10, 13), ("max_in_flight", 5, 20)] {
        set(&api, "default", json!({setting: value}));
        assert_eq!(demand(&jobs), expected, "{setting}");
        set(&api, "default", json!({setting: null}));
    }
    jobs.post("/groups/default/pause", "").expect(200);
    assert_eq!(demand(&jobs), 3);
}

#[test]
fn demand_follows_the_keys() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs", "max_leases_per_key": 30}));
    flood(&jobs, "a", 1000);
    flood(&jobs, "b", 2);
    wait_for(LONG, || (demand(&jobs) == 32).then_some(()));

    set(&api, "default", json!({"key_interval_ms": "1h"}));
    let held = jobs.take_batch("max=100");
    held.iter().for_each(|message| _ = jobs.settle(message, "").expect(204));
    assert_eq!((held.len(), demand(&jobs)), (2, 2), "a key that waits for its interval keeps one handler");
}

#[test]
fn blocked_key_has_no_demand_after_a_poll() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"order": "key"}));
    flood(&jobs, "a", 10_000);
    jobs.settle(&jobs.take(""), "settle=nack&delay_ms=600000").expect(204);

    jobs.consume("wait=1s").expect(204);
    assert_eq!(demand(&jobs), 0);
}

#[test]
#[ignore = "slow"]
fn demand_rises_without_a_consumer() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    let rises = || wait_for(LONG, || (jobs.get("/groups/default/demand").json()["runnable"] == 1).then_some(()));
    // Demand counts a message whose timer is due, a moment before the commit that makes it ready.
    let take = |lease: &str| jobs.take(&format!("wait=10s&lease_ms={lease}"));

    jobs.produce_batch(json!([{"payload": 1, "delay_ms": 300}])).expect(202);
    rises();
    for settle in ["settle=nack&delay_ms=300", "settle=postpone&delay_ms=300"] {
        jobs.settle(&take("1m"), settle).expect(204);
        rises();
    }
    take("1s");
    rises();

    jobs.settle(&take("1m"), "settle=dead").expect(204);
    assert_eq!(demand(&jobs), 0);
    jobs.post("/dlq", r#"{"action":"redrive"}"#).expect(200);
    assert_eq!(demand(&jobs), 1);
}

#[test]
fn missing_group_needs_one_worker() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"default_group": false}));
    assert_eq!(demand(&jobs), 0);
    jobs.fill(50);

    let view = jobs.get("/groups/default/demand").json();
    assert_eq!(view, json!({"demand": 1, "in_flight": 0, "runnable": 1, "exists": false}));
    assert_eq!(jobs.get("/groups").json()["groups"], json!([]));
    jobs.get("/groups/not%20valid/demand").expect(400);
    api.topic("missing").get("/groups/default/demand").expect_refused(404, "missing");
}

#[test]
#[ignore = "slow"]
fn demand_is_never_stale() {
    let mut cluster = Cluster::serving(3, &[]);
    let [leader, followers @ ..] = cluster.leader_and_followers();
    let jobs = cluster.apis[leader].create("jobs", json!({}));
    jobs.fill(5);
    assert_eq!(demand(&cluster.apis[followers[0]].topic("jobs")), 5);

    for node in followers {
        cluster.nodes[node].signal(Signal::KILL);
        cluster.nodes[node].wait_for_end();
    }
    jobs.get("/groups/default/demand").expect(503);
}

#[test]
#[ignore = "slow"]
fn workers_scale_from_zero_and_back_under_faults() {
    let mut cluster = Cluster::serving(3, &[]);
    let topic = cluster.apis[0].create("jobs", json!({"lease_ms": 3000}));
    let (replicas, jobs, idle_polls) = (AtomicU64::new(0), Mutex::new(Vec::new()), Mutex::new(Vec::new()));

    // Each time that it has scaled to zero, it publishes the next burst.
    let scaler = |api: &Api| {
        std::thread::sleep(Duration::from_millis(20));
        let asked = Instant::now();
        let Ok(response) = api.try_send("GET", "/v1/topics/jobs/groups/default/demand", &[]) else { return };
        if response.status == 503 {
            return;
        }
        let demand = response.expect(200).json()["demand"].as_u64().unwrap();
        replicas.store(demand.div_ceil(8), Ordering::Relaxed);

        if demand == 0 {
            idle_polls.lock().unwrap().push(asked..Instant::now());
            let burst = json!({"messages": Value::from_iter((0..12).map(|number| json!({"payload": number})))});
            _ = api.try_send("POST", "/v1/topics/jobs/produce/batch", burst.to_string().as_bytes());
        }
    };
    let worker = |api: &Api, number: u64| {
        if number < replicas.load(Ordering::Relaxed) {
            let job = work(api, Duration::from_millis(80));
            jobs.lock().unwrap().extend(job);
        } else {
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    let clients: [&(dyn Fn(&Api) + Sync); 3] = [&scaler, &|api| worker(api, 0), &|api| worker(api, 1)];
    under_faults(&mut cluster, &clients, || 2 * idle_polls.lock().unwrap().len());

    wait_for(LONG, || {
        work(&cluster.apis[0], Duration::ZERO);
        (demand(&topic) == 0).then_some(())
    });
    let view = topic.get("/groups/default").json();
    assert_eq!(view["delivered"], view["produced"], "{view}");

    let jobs = jobs.into_inner().unwrap();
    for poll in idle_polls.into_inner().unwrap() {
        let is_busy = jobs.iter().any(|job| job.received < poll.start && job.held_until > Some(poll.end));
        assert!(!is_busy, "the last worker was stopped during a job");
    }
}
