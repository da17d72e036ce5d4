//! Retention with the real binary and disk: files are deleted, space is freed, and counters balance across a kill and a stop.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mortarmq_admin_api::StatsView;
use mortarmq_util::testing::skip_test;
use serde_json::json;

use crate::alerts::Scrapes;
use crate::http::client::Api;
use crate::sqs;
use crate::support::{Broker, wait_for};

/// Flags that get files deleted early.
const FLAGS: &[&str] = &["--segment-max-bytes", "1MiB", "--snapshot-journal-bytes", "1MiB"];
const KEEP_BYTES: u64 = 2 << 20;
const LONG: Duration = Duration::from_secs(60);

/// The files of a kind, over all partitions, with their sizes.
fn files(data: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    let mut folders = vec![data.join("topics")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("a folder").map(|entry| entry.expect("an entry")) {
            // Retention may delete a file during the scan.
            let Ok(about) = entry.metadata() else { continue };
            if about.is_dir() {
                folders.push(entry.path());
            } else if entry.path().extension().is_some_and(|extension| extension == kind) {
                found.push((entry.path(), about.len()));
            }
        }
    }
    found.sort();
    found
}

/// `first_seq`, `last_seq` and `size_bytes` of the only partition.
fn kept(broker: &Broker) -> (u64, u64, u64) {
    let row: serde_json::Value = serde_json::from_str(&get(broker, "/v1/topics/orders")).expect("JSON");
    let partition = &row["partition_stats"][0];
    let number = |key: &str| partition[key].as_u64().expect("a number");
    (number("first_seq"), number("last_seq"), number("size_bytes"))
}

fn get(broker: &Broker, path: &str) -> String {
    broker.get(path).expect("it responds").1
}

/// A group's `produced`, `delivered`, `dropped`, `dlq` and `depth`. Asserts that they balance.
fn counters(broker: &Broker, group: &str) -> [u64; 5] {
    let rows = broker.rows(&["balance", "orders"]);
    let row = rows.lines().find(|row| row.split('\t').nth(1) == Some(group)).expect("a row");
    let numbers: Vec<u64> = row.split('\t').skip(2).take(5).map(|text| text.parse().expect("a number")).collect();
    let found: [u64; 5] = numbers.try_into().expect("five");
    assert_eq!(found[0], found[1..].iter().sum::<u64>(), "P9: {row}");
    found
}

fn publish(broker: &Broker, count: u64) {
    broker.rows(&["pub", "orders", "order {n}", "--count", &count.to_string(), "--size", "2000"]);
}

#[test]
#[ignore = "slow"]
fn p4_p9_files_of_what_is_beyond_retention_bytes_go_and_the_books_balance_over_a_kill() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let data = dir.path().join("data");
    let mut broker = Broker::start_with(&data, FLAGS);
    let keep = format!("retention_bytes={KEEP_BYTES}");
    broker.rows(&["topics", "create", "orders", "--set", "partitions=1", "--set", &keep]);
    assert!(broker.rows(&["topics", "describe", "orders"]).contains("retention_bytes\t2097152\n"));
    // A group consumes some messages and disconnects.
    publish(&broker, 10);
    assert_eq!(broker.rows(&["sub", "orders", "--ack", "-g", "billing", "--count", "10"]).lines().count(), 10);
    publish(&broker, 6000);
    wait_for(LONG, || (kept(&broker).2 < KEEP_BYTES + (KEEP_BYTES >> 4)).then_some(()));
    publish(&broker, 1000);
    let (first, last, size) =
        wait_for(LONG, || Some(kept(&broker)).filter(|(_, _, size)| *size < KEEP_BYTES * 17 / 16));
    assert!((last, first > 5000, size >= KEEP_BYTES) == (7010, true, true), "{first} to {last}, {size} bytes");
    // Checkpoints are frequent here, and each deletes the files that are no longer needed.
    wait_for(LONG, || {
        publish(&broker, 50);
        let on_disk: u64 = files(&data, "segment").iter().map(|(_, bytes)| bytes).sum();
        (on_disk < KEEP_BYTES + (1 << 20)).then_some(())
    });
    // A segment holds a quarter of the limit.
    assert!(files(&data, "segment").len() <= 7, "{:?}", files(&data, "segment"));
    // Retention runs until the excess is less than one step. After that nothing changes.
    let step = KEEP_BYTES / 64 + 2100;
    wait_for(LONG, || (kept(&broker).2 <= KEEP_BYTES + step).then_some(()));
    let before = (kept(&broker), counters(&broker, "billing"));
    assert_eq!((before.1[1], before.0.0), (10, before.1[2] + 11), "what is not acked is dropped, and no more");
    broker.kill();
    broker.restart_with(FLAGS);
    assert_eq!((kept(&broker), counters(&broker, "billing")), before);
    assert_eq!(broker.stop(), Some(0));
    broker.restart_with(FLAGS);
    assert_eq!((kept(&broker), counters(&broker, "billing")), before);
    let metrics = get(&broker, "/metrics");
    let dropped = format!("reason=\"retention\"}} {}\n", before.1[2]);
    assert!(metrics.contains(&dropped), "no {dropped:?}");
    // All retained messages are delivered. Tracing a removed message explains that retention removed it.
    let (first, last, _) = kept(&broker);
    let rows = broker.rows(&["sub", "orders", "--ack", "-g", "audit", "--count", &(last + 1 - first).to_string()]);
    assert_eq!(rows.lines().count() as u64, last + 1 - first);
    let traced = broker.run(&["trace", "orders", "0", "1"]);
    assert!(traced.stdout.contains("record removed by retention: this partition starts at sequence"), "{traced:?}");
    assert_eq!(counters(&broker, "audit"), [last + 1 - first, last + 1 - first, 0, 0, 0]);
    assert_eq!(broker.stop(), Some(0));
    assert_eq!(crate::support::run(&["verify", data.to_str().expect("text")]).code, Some(0));
}

/// Runs a program 30 days in the future.
const A_MONTH_LATER: &str = "unshare --map-root-user --time --boottime 2592000";

#[test]
#[ignore = "slow, and needs Linux"]
fn p4_unfinished_work_survives_a_month() {
    let probe = Command::new("sh").args(["-c", &format!("{A_MONTH_LATER} true")]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return skip_test("it needs unshare and time namespaces");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut broker = Broker::start_with(&dir.path().join("data"), &sqs::LISTEN);
    leave_work(&broker);

    assert_eq!(broker.stop(), Some(0));
    broker.set_prelude(&format!(r#"exec {A_MONTH_LATER} "$0" "$@""#));
    broker.restart();
    wait_for(LONG, || {
        (nonempty_topics(&broker) == ["$dlq.failed", "delayed", "http", "sqs", "target", "task", "unread", "wire"])
            .then_some(())
    });

    let report = broker.run(&["doctor"]).stdout;
    for holder in ["$dlq.failed/default", "delayed", "http/default", "sqs/default", "target/default", "wire/billing"] {
        assert!(report.contains(&format!("retention\tfinding\t{holder} holds about ")), "{holder}: {report}");
    }
    assert!(report.contains("retention\twarning\ttask/default holds about "), "{report}");
    assert!(report.contains("retention\tfinding\tunread/declared"), "{report}");
    assert!(report.contains("partition 0, sequence 1 is delayed"), "{report}");
    let mut scrapes = Scrapes::default();
    scrapes.add(&broker);
    scrapes.expect_alerts("GroupHoldsRetention", 8);

    broker.rows(&["dlq", "redrive", "failed"]);
    for (topic, group) in [("failed", "default"), ("http", "default"), ("target", "default"), ("wire", "billing")] {
        assert_eq!(broker.rows(&["sub", topic, "--ack", "-g", group, "--count", "1", "--raw"]), "job\n", "{topic}");
    }
    for topic in ["sqs", "task"] {
        broker.rows(&["topics", "set", topic, "retention_ms=7d"]);
    }
    for topic in ["delayed", "unread"] {
        broker.rows(&["topics", "purge", topic]);
    }
    wait_for(LONG, || nonempty_topics(&broker).is_empty().then_some(()));

    assert!(broker.run(&["doctor"]).stdout.contains("retention\tok"));
    scrapes.add(&broker);
    scrapes.expect_alerts("GroupHoldsRetention", 0);
    scrapes.check();
}

/// Leaves one message in each of several topics. Consumers come before it, so only those that fail it ever get a lease.
fn leave_work(broker: &Broker) {
    let api = Api::new(&broker.listen.http);
    for topic in ["wire", "http", "sqs", "unread", "delayed", "failed", "target"] {
        api.create(topic, json!({"partitions": 1, "max_attempts": 1}));
    }
    api.create("task", json!({"preset": "jobs"}));
    api.create("explicit", json!({"retention_ms": 604_800_000}));
    let policy = json!({"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:target", "maxReceiveCount": 1});
    sqs::call(
        broker,
        "CreateQueue",
        json!({"QueueName": "source", "Attributes": {"RedrivePolicy": policy.to_string()}}),
    );
    sqs::call(broker, "CreateQueue", json!({"QueueName": "amazon"}));

    broker.rows(&["sub", "wire", "--ack", "-g", "billing", "--timeout", "100ms"]);
    broker.rows(&["groups", "create", "unread/declared"]);
    for topic in ["http", "explicit"] {
        api.topic(topic).consume("").expect(204);
    }
    for queue in ["sqs", "amazon"] {
        sqs::call(broker, "ReceiveMessage", sqs::call(broker, "GetQueueUrl", json!({"QueueName": queue})));
    }

    for topic in ["wire", "http", "sqs", "unread", "failed", "explicit", "source", "amazon", "task"] {
        broker.rows(&["pub", topic, "job"]);
    }
    broker.rows(&["pub", "delayed", "job", "--delay", "365d"]);
    broker.rows(&["peek", "unread"]);
    for topic in [api.topic("failed"), api.topic("source")] {
        topic.settle(&topic.take(""), "extend=0").expect(204);
    }
}

fn nonempty_topics(broker: &Broker) -> Vec<String> {
    let stats: StatsView = serde_json::from_str(&get(broker, "/stats")).expect("JSON");
    let nonempty =
        stats.topics.into_iter().filter(|topic| topic.partitions.iter().any(|it| it.first_seq <= it.last_seq));

    let mut names: Vec<String> = nonempty.map(|topic| topic.topic).collect();
    names.sort();
    names
}
