//! Turns and limits of keys, on real nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::http::LONG;
use crate::http::client::{Api, Topic, assert_fields, handle};
use crate::sqs;
use crate::support::{Cluster, wait_for};

/// Publishes the numbers below `count` with one key, or with none if it is empty.
pub(super) fn flood(topic: &Topic, key: &str, count: u64) {
    for first in (0..count).step_by(1000) {
        let message =
            |number| if key.is_empty() { json!({"payload": number}) } else { json!({"key": key, "payload": number}) };
        topic.produce_batch(Value::from_iter((first..count.min(first + 1000)).map(message))).expect(202);
    }
}

pub(super) fn set(api: &Api, group: &str, settings: Value) -> Value {
    api.send("PATCH", &format!("/v1/topics/jobs/groups/{group}"), settings.to_string()).expect(200).json()
}

fn key_of(message: &Value) -> &str {
    message["key"].as_str().unwrap_or_default()
}

/// Waits until the group `default` has looked ahead as far as a key.
fn wait_for_key(topic: &Topic, key: &str) {
    let is_listed =
        || topic.get("/groups/default/keys").json()["keys"].as_array().unwrap().iter().any(|row| row["key"] == key);
    wait_for(LONG, || is_listed().then_some(()));
}

fn take_and_ack(topic: &Topic) -> String {
    let message = topic.take("wait=5s");
    topic.settle(&message, "").expect(204);
    key_of(&message).to_owned()
}

#[test]
#[ignore = "slow"]
fn quiet_key_overtakes_a_flood() {
    for (partitions, loud, order) in [(1, "loud", "none"), (4, "loud", "key"), (1, "", "key"), (4, "", "none")] {
        let (mut cluster, api) = Cluster::single();
        let jobs = api.create("jobs", json!({"preset": "jobs", "partitions": partitions, "order": order}));
        // More than the state caches index entries for.
        flood(&jobs, loud, 20_000);
        flood(&jobs, "quiet", 1);
        wait_for_key(&jobs, "quiet");
        cluster.nodes[0].stop();
        cluster.serve(&[0]);

        let first = [take_and_ack(&jobs), take_and_ack(&jobs)];
        assert!(first.contains(&"quiet".to_owned()), "{first:?} with {partitions} partitions");
    }
}

#[test]
#[ignore = "slow"]
fn turning_fairness_on_finds_the_keys_of_a_backlog() {
    let (cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"partitions": 1}));
    flood(&jobs, "loud", 20_000);
    flood(&jobs, "quiet", 1);
    jobs.get("/groups/default/keys").expect_refused(409, "fair=true");
    jobs.take("");

    jobs.patch(json!({"fair": true})).expect(200);
    wait_for_key(&jobs, "quiet");
    assert_eq!(cluster.nodes[0].rows(&["groups", "keys", "jobs/default"]), "loud\t0\t20000\t1\nquiet\t0\t1\t0\n");
    assert_eq!(take_and_ack(&jobs), "quiet");

    jobs.patch(json!({"fair": false})).expect(200);
    assert_eq!(jobs.take("wait=10s")["payload"], 1);
}

#[test]
#[ignore = "slow"]
fn floods_take_turns() {
    for partitions in [1, 4] {
        let (_cluster, api) = Cluster::single();
        let jobs = api.create("jobs", json!({"preset": "jobs", "partitions": partitions}));
        (0..19).for_each(|key| flood(&jobs, &format!("key{key}"), 100));
        flood(&jobs, "", 100);
        flood(&jobs, "last", 101);
        wait_for_key(&jobs, "last");

        let singles: Vec<String> = (0..84).map(|_| take_and_ack(&jobs)).collect();
        for window in singles[21..].windows(21) {
            assert_eq!(BTreeSet::from_iter(window).len(), 21, "{singles:?}");
        }

        let mut leases = BTreeMap::new();
        for message in jobs.take_batch("max=63") {
            *leases.entry(key_of(&message).to_owned()).or_insert(0) += 1;
        }
        assert!(leases.values().all(|count| *count == 3), "{leases:?}");
    }
}

#[test]
#[ignore = "slow"]
fn slow_key_gets_half_of_the_workers() {
    for partitions in [1, 4] {
        let (_cluster, api) = Cluster::single();
        let jobs = api.create("jobs", json!({"preset": "jobs", "partitions": partitions}));
        flood(&jobs, "slow", 100);
        flood(&jobs, "fast", 60);
        wait_for_key(&jobs, "fast");

        // Only the fast jobs end.
        let mut running: Vec<Value> = (0..8).map(|_| jobs.take("")).collect();
        for ended in 1..=60 {
            let fast = running.iter().position(|message| key_of(message) == "fast").expect("a fast job is running");
            jobs.settle(&running.swap_remove(fast), "").expect(204);
            running.push(jobs.take(""));

            let slow = running.iter().filter(|message| key_of(message) == "slow").count();
            assert!(slow <= 5 || ended > 56, "{slow} slow jobs after {ended} fast ones");
        }
        assert!(running.iter().all(|message| key_of(message) == "slow"));
    }
}

#[test]
fn scattered_records_are_read_from_disk() {
    let (mut cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs", "partitions": 1}));
    (0..20).for_each(|key| flood(&jobs, &key.to_string(), 50));
    cluster.nodes[0].stop();
    cluster.serve(&[0]);

    let messages = jobs.take_batch("max=100&wait=5s");
    assert_eq!(messages.len(), 100);
    for (turn, message) in messages.iter().enumerate() {
        assert_fields(message, json!({"key": (turn % 20).to_string(), "payload": turn / 20}));
    }
}

#[test]
#[ignore = "slow"]
fn backlog_leaves_memory_for_neighbors() {
    let (cluster, api) = Cluster::single();
    cluster.nodes[0].rows(&["defaults", "set", "state_entries_max=10000"]);
    let (jobs, neighbor) = (api.create("jobs", json!({"preset": "jobs"})), api.create("neighbor", json!({})));

    for first in (0..20_000).step_by(1000) {
        let message = |number: u64| json!({"key": number.to_string(), "payload": number});
        jobs.produce_batch(Value::from_iter((first..first + 1000).map(message))).expect(202);
        neighbor.produce_batch(json!([{"payload": first, "delay_ms": 600_000}])).expect(202);
    }
    assert_eq!(jobs.take_batch("max=100").len(), 100);
}

#[test]
fn limits_are_explained() {
    let (cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"partitions": 1, "max_leases_per_key": 2}));
    flood(&jobs, "a", 30);
    flood(&jobs, "", 3);

    let held = jobs.take_batch("max=100");
    assert_eq!(held.iter().map(key_of).filter(|key| *key == "a").count(), 2);
    assert_eq!(held.len(), 5, "messages without a key have no limit");
    let view = jobs.get("/groups/default").json();
    assert_eq!(view["settings"]["fair"], true);
    assert_fields(
        &view["waiting"][0],
        json!({"reason": "max_leases_per_key", "limit": 2, "sequence": 1, "blocking": false}),
    );
    assert_eq!(jobs.get("/jobs/0/29").json()["reason"], "max_leases_per_key");

    set(&api, "default", json!({"max_leases_per_key": 0, "key_interval_ms": "1h"}));
    assert_eq!(jobs.take_batch("max=100").len(), 1);
    let waiting = &jobs.get("/groups/default").json()["waiting"][0];
    assert_eq!(waiting["reason"], "key_interval");
    assert!(waiting["due_in_ms"].as_u64() > Some(3_500_000), "{waiting}");
    assert!(!cluster.nodes[0].run(&["doctor"]).stdout.contains("jobs/default"));

    set(&api, "default", json!({"key_interval_ms": 300}));
    jobs.take("wait=10s");
}

#[test]
fn settings_for_keys_are_checked() {
    let (_cluster, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 2}));
    jobs.patch(json!({"max_leases_per_key": 1_000_001})).expect_refused(400, "0 to 1000000");
    jobs.patch(json!({"key_interval_ms": "2h"})).expect_refused(400, "0 to 3600000");

    let warning = |settings| set(&api, "default", settings)["warnings"][0].as_str().unwrap().to_owned();
    assert!(warning(json!({"max_leases_per_key": 1})).contains("each priority of a key"));
    assert!(warning(json!({"fair": false})).contains("max_leases_per_key implies fair"));
}

#[test]
fn sqs_and_the_wire_protocol_share_the_rules() {
    let (cluster, api) = Cluster::single_with(&sqs::LISTEN);
    let broker = &cluster.nodes[0];
    broker.rows(&["defaults", "set", "max_leases_per_key=2"]);
    let url = sqs::call(broker, "CreateQueue", json!({"QueueName": "jobs"}))["QueueUrl"].clone();
    let jobs = api.topic("jobs");
    flood(&jobs, "loud", 2000);
    let send =
        |key| sqs::call(broker, "SendMessage", json!({"QueueUrl": url, "MessageBody": key, "MessageGroupId": key}));

    send("quiet");
    wait_for_key(&jobs, "quiet");
    assert!(broker.rows(&["sub", "jobs", "--ack", "--group", "default", "--count", "2"]).contains("quiet"));

    send("calm");
    let input = json!({"QueueUrl": url, "MaxNumberOfMessages": 10, "VisibilityTimeout": 600, "WaitTimeSeconds": 5});
    let received = sqs::call(broker, "ReceiveMessage", input);
    let bodies: Vec<_> = received["Messages"].as_array().unwrap().iter().map(|message| &message["Body"]).collect();
    assert!(bodies.len() <= 3 && bodies.contains(&&json!("calm")), "{bodies:?}");
}

/// A delivery as its worker saw it. The lease was granted between `asked` and `received`.
pub(super) struct Job {
    pub(super) message: Value,
    pub(super) asked: Instant,
    pub(super) received: Instant,
    /// When its ack was sent, if that was confirmed. The lease lasted at least until then.
    pub(super) held_until: Option<Instant>,
}

/// Works on one message of the topic `jobs`, if the node has one.
pub(super) fn work(api: &Api, duration: Duration) -> Option<Job> {
    let asked = Instant::now();
    let response = api.try_send("GET", "/v1/topics/jobs/consume?wait=50ms", &[]).ok();
    let received = Instant::now();
    let Some(message) = response.filter(|response| response.status == 200).map(|response| response.json()) else {
        std::thread::sleep(Duration::from_millis(30));
        return None;
    };
    std::thread::sleep(duration);

    let finished = Instant::now();
    let ack = api.try_send("POST", &format!("/v1/topics/jobs/ack?receipt_handle={}", handle(&message)), &[]);
    Some(Job { message, asked, received, held_until: ack.is_ok_and(|ack| ack.status == 204).then_some(finished) })
}

/// Runs each client in a loop while leaders are killed, the topic `jobs` moves and all nodes restart. `progress` must grow by 4
/// between the faults.
pub(super) fn under_faults(
    cluster: &mut Cluster,
    clients: &[&(dyn Fn(&Api) + Sync)],
    progress: impl Fn() -> usize + Sync,
) {
    let kills: usize = std::env::var("MORTARMQ_KILL_ROUNDS").map_or(2, |text| text.parse().expect("a number"));
    let (apis, is_done) = (cluster.apis.clone(), AtomicBool::new(false));
    let wait_for_progress = || {
        let wanted = progress() + 4;
        wait_for(LONG, || (progress() >= wanted).then_some(()));
    };

    std::thread::scope(|scope| {
        for (client, api) in clients.iter().zip(apis.iter().cycle()) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    client(api);
                }
            });
        }

        // On its own thread, so that the clients also stop if it panics.
        let faults = scope.spawn(|| {
            for round in 0..=kills {
                wait_for_progress();
                let victims = if round < kills { vec![cluster.leader()] } else { vec![0, 1, 2] };
                for &node in &victims {
                    cluster.nodes[node].signal(Signal::KILL);
                    cluster.nodes[node].wait_for_end();
                }
                cluster.serve(&victims);
            }
            wait_for(LONG, || cluster.run(&["shards", "add"]).code.is_some_and(|code| code == 0).then_some(()));
            cluster.rows(&["topics", "move", "jobs", "--shard", "1"]);
            wait_for_progress();
        });
        let result = faults.join();
        is_done.store(true, Ordering::Relaxed);
        result.expect("the clients continue after each fault");
    });
}

#[test]
#[ignore = "slow"]
fn limits_of_keys_hold_under_faults() {
    let mut cluster = Cluster::serving(3, &[]);
    let topic =
        cluster.apis[0].create("jobs", json!({"max_leases_per_key": 3, "key_interval_ms": 200, "lease_ms": 3000}));
    flood(&topic, "a", 2000);
    flood(&topic, "b", 2000);

    // A job lasts long enough for five leases, so both limits are reached.
    let jobs = Mutex::new(Vec::new());
    let worker = |api: &Api| {
        let job = work(api, Duration::from_secs(1));
        jobs.lock().unwrap().extend(job);
    };
    under_faults(&mut cluster, &[&worker as &(dyn Fn(&Api) + Sync); 10], || jobs.lock().unwrap().len());

    let jobs = jobs.into_inner().unwrap();
    for job in &jobs {
        let of_key = || jobs.iter().filter(|other| key_of(&other.message) == key_of(&job.message));
        let held = of_key().filter(|other| other.received <= job.received && other.held_until > Some(job.received));
        assert!(held.count() <= 3, "a key has too many leases");

        // The broker's clock counts whole milliseconds.
        let end = job.asked + Duration::from_millis(197);
        assert!(
            of_key().filter(|other| other.asked >= job.asked && other.received < end).count() <= 1,
            "two leases in one interval"
        );
    }
}
