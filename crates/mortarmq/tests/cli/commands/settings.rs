//! Tests of presets, and of how groups, topics and cluster defaults combine.

use serde_json::json;

use crate::http::client::{Api, assert_fields};
use crate::support::{Broker, broker_with_topic};

/// Runs a command that must succeed, and returns its stderr.
fn run(broker: &Broker, line: &str) -> String {
    let done = broker.run(&Vec::from_iter(line.split_whitespace()));
    assert_eq!(done.code, Some(0), "{line}: {done:?}");
    done.stderr
}

/// Asserts rows of a group's settings, each given as `KEY VALUE SOURCE`.
#[track_caller]
fn assert_group(broker: &Broker, group: &str, expected: &[&str]) {
    let rows = broker.rows(&["groups", "describe", group, "--settings"]).replace('\t', " ");
    for row in expected {
        assert!(rows.lines().any(|line| line == *row), "{group} lacks {row}:\n{rows}");
    }
}

#[test]
fn p8_explicit_default_value_applies() {
    let (_folder, broker) =
        broker_with_topic(&["--preset=simple", "--set=order=key", "--set=retry_backoff_base_ms=1s"]);
    run(&broker, "pub orders x -n 2 -k anna");

    let orders = Api::new(&broker.http_addr).topic("orders");
    orders.take("");
    orders.consume("").expect(204);

    let expected = ["retry_backoff_base_ms 1000 topic", "retry_backoff_max_ms 30000 preset", "max_attempts 0 preset"];
    assert_group(&broker, "orders/default", &expected);
    let described = broker.rows(&["topics", "describe", "orders"]);
    assert!(described.contains("\npreset\tsimple\n") && described.contains("\nsource.order\ttopic\n"), "{described}");
}

#[test]
fn backoff_base_suffices() {
    let (_folder, broker) = broker_with_topic(&[]);
    let queue = Api::new(&broker.http_addr).create("q", json!({}));
    assert!(run(&broker, "topics set q max_attempts=3").contains("no backoff"));
    run(&broker, "groups set q/default retry_backoff_base_ms=30s");

    queue.fill(1);
    queue.settle(&queue.take(""), "settle=nack").expect(204);
    queue.consume("").expect(204);
}

#[test]
fn cluster_defaults_precede_preset() {
    let folder = tempfile::tempdir().expect("a directory");
    let config = folder.path().join("mortarmq.toml");
    std::fs::write(&config, "order = 'key'\ndelivery_lease_ms = '1m'").expect("writable");
    let broker = Broker::start_with(&folder.path().join("data"), &["--config", config.to_str().expect("text")]);
    let api = Api::new(&broker.http_addr);

    run(&broker, "defaults set max_attempts=5");
    api.create("early", json!({}));
    run(&broker, "defaults set max_attempts=unset order=unset");
    api.create("late", json!({}));

    let expected = ["order key cluster", "max_attempts 5 cluster", "retry_backoff_base_ms 1000 cluster"];
    assert_group(&broker, "early/default", &expected);
    assert_group(&broker, "late/default", &["order none preset", "max_attempts 0 preset", "lease_ms 60000 cluster"]);
}

#[test]
#[ignore = "slow"]
fn groups_follow_topic() {
    let (_folder, mut broker) = broker_with_topic(&[]);
    run(&broker, "groups create orders/default");
    run(&broker, "groups create orders/own --set max_attempts=5");
    assert_eq!(broker.stop(), Some(0));
    broker.restart();

    let warning = run(&broker, "topics set orders max_attempts=3");
    assert!(warning.contains("group own keeps max_attempts=5") && !warning.contains("default keeps"), "{warning}");
    assert!(warning.contains("also applies to these existing groups: default\n"), "{warning}");
    assert_group(&broker, "orders/default", &["max_attempts 3 topic"]);
    assert_group(&broker, "orders/own", &["max_attempts 5 group"]);

    run(&broker, warning.lines().find_map(|line| line.split_once("mortarmq ")).expect("a command").1);
    assert_group(&broker, "orders/own", &["max_attempts 3 topic"]);

    let warning = run(&broker, "topics set orders max_attempts=unset expire_idle_ms=1h");
    assert!(!warning.contains("orders/default expire_idle_ms"), "the backlog must not expire: {warning}");
    assert_group(&broker, "orders/default", &["max_attempts 40 preset", "expire_idle_ms 0 preset"]);
}

#[test]
#[ignore = "slow"]
fn invalid_changes_are_refused() {
    let (_folder, broker) = broker_with_topic(&["--set=retention_ms=0"]);
    run(&broker, "topics create later --parent orders --delay 30d");
    assert_group(&broker, "later/default", &["order key preset"]);

    let api = Api::new(&broker.http_addr);
    let orders = api.topic("orders");
    orders.fill(1);
    orders.settle(&orders.take(""), "settle=dead").expect(204);

    for (line, cause) in [
        ("topics create orders --preset simple", "preset is"),
        ("topics create new --preset fast", "\"standard\", \"simple\", \"amqp\" or \"jobs\""),
        ("topics set orders preset=simple", "fixed at creation"),
        ("topics set orders partitions=unset", "partitions"),
        ("topics set orders retention_ms=unset", "retention"),
        ("topics set $dlq.orders max_attempts=unset", "max_attempts"),
        ("groups create orders/g --set preset=simple", "topic setting"),
    ] {
        let done = broker.run(&Vec::from_iter(line.split(' ')));
        assert!(done.code == Some(4) && done.stderr.contains(cause), "{line}: {done:?}");
    }
    orders.patch(json!({"lease_ms": u64::MAX})).expect_refused(400, "lease_ms");
}

#[test]
fn lease_has_two_names() {
    let (_folder, broker) = broker_with_topic(&[]);
    assert_eq!(broker.rows(&["topics", "set", "orders", "delivery_lease_ms=2m"]), "lease_ms\t120000\n");

    let queue = Api::new(&broker.http_addr).create("q", json!({"delivery_lease_ms": 7000}));
    assert_fields(&queue.get("").json(), json!({"visibility_timeout_ms": 7000}));
    queue.fill(1);
    assert!(queue.take("delivery_lease_ms=600000")["lease_ms"].as_u64() > Some(7000));

    queue.patch(json!({"lease_ms": 2000, "delivery_lease_ms": 3000})).expect_refused(400, "two names");
    queue.consume("lease_ms=2000&delivery_lease_ms=3000").expect_refused(400, "two names");
}

#[test]
#[ignore = "slow"]
fn topology_keeps_sources() {
    let (folder, broker) = broker_with_topic(&["--preset=simple", "--set=order=key"]);
    run(&broker, "groups create orders/g");
    let apply = |broker: &Broker, text: &str| broker.run_with_stdin(&["topology", "apply", "-"], text.as_bytes());

    let pinned = apply(&broker, "[topics.orders.groups.g]\ndelivery_lease_ms = '30s'");
    assert_eq!(pinned.stdout, "update\tgroup\torders/g\tlease_ms: unset -> 30000\n");
    assert!(apply(&broker, "[topics.orders]\npreset = 'standard'").stderr.contains("preset cannot change"));

    let other = Broker::start(&folder.path().join("other"));
    assert_eq!(apply(&other, &broker.rows(&["topology", "export"])).code, Some(0));
    assert_group(&other, "orders/g", &["lease_ms 30000 group", "order key topic", "max_attempts 0 preset"]);
}
