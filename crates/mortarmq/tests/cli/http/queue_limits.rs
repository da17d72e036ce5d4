//! The settings of a queue in every tool, and `QUEUE_FULL` on every protocol.

use std::time::Duration;

use serde_json::json;

use super::client::{Api, assert_fields, handle};
use crate::sqs::{LISTEN, call, try_call};
use crate::support::{Broker, broker_with_topic, wait_for};

#[test]
fn p2_full_queue_refuses_every_protocol() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(&directory.path().join("data"), &LISTEN);
    let api = Api::new(&broker.listen.http);
    let jobs = api.create("jobs", json!({"max_ready": 2}));

    let done = broker.run(&["pub", "jobs", "{n}", "--count", "5"]);
    assert!(done.code == Some(4) && done.stderr.contains("max_ready = 2"), "{:?}: {}", done.code, done.stderr);
    assert_eq!(jobs.produce("", "1").expect_refused(429, "is full").header("retry-after"), Some("1"));

    let url = &call(&broker, "GetQueueUrl", json!({"QueueName": "jobs"}))["QueueUrl"];
    let (status, text) = try_call(&broker, "SendMessage", json!({"QueueUrl": url, "MessageBody": "1"}));
    assert!(status == 503 && text.contains("is full"), "{text}");

    let leased = jobs.take("");
    let two = json!([{"payload": 1}, {"payload": 2}]);
    let transaction = json!({"receipt_handles": [handle(&leased)], "topic": "jobs", "messages": two});
    api.post("/v1/topics/jobs/transaction", transaction.clone()).expect_refused(429, "is full");
    jobs.produce_batch(two).expect_refused(429, "is full");
    assert_eq!(jobs.stored(), 2);

    jobs.patch(json!({"overflow": "evict"})).expect(200);
    api.post("/v1/topics/jobs/transaction", transaction).expect_any(&[200, 202]);
    assert_eq!(jobs.drain("").len(), 2);
    assert!(api.get("/metrics").text.contains(r#"{topic="jobs",group="default",reason="overflow"} 1"#));
}

#[test]
#[ignore = "slow"]
fn doctor_finds_work_that_stays() {
    let (_directory, broker) = broker_with_topic(&[]);
    let api = Api::new(&broker.listen.http);
    assert!(!broker.run(&["doctor"]).stdout.contains("queues"));

    api.create("full", json!({"max_ready": 1})).fill(1);
    api.create("lost", json!({"max_ready": 0, "overflow": "evict", "dead_letter_exchange": "missing"})).fill(1);

    let keyed = api.create("keyed", json!({"retry_backoff_base_ms": 3_600_000, "retry_backoff_max_ms": 3_600_000}));
    keyed.produce("key=k", "1").expect(202);
    keyed.settle(&keyed.take("group=billing"), "group=billing&settle=nack").expect(204);
    keyed.produce("key=k", "2").expect(202);
    keyed.consume("group=billing").expect(204);

    let findings =
        ["full/default: it is full", "lost: it keeps 1 dead letter", "has failed 1 times, and its key waits"];
    wait_for(Duration::from_secs(30), || {
        let report = broker.run(&["doctor"]).stdout;
        findings.iter().all(|finding| report.contains(finding)).then_some(())
    });

    for (command, state) in [(&["doctor"][..], "warning"), (&["doctor", "--strict"], "finding")] {
        let done = broker.run(command);
        let mut rows = done.stdout.lines().filter_map(|line| line.strip_prefix("queues\t"));
        assert!(rows.all(|row| row.starts_with(state)), "{done:?}");
        // The machine that runs the test may have findings of its own.
        assert_eq!(done.code, Some(done.stdout.contains("\tfinding\t").into()), "{done:?}");
    }

    let changed = broker.run(&["topics", "set", "keyed", "order=none"]);
    assert!(changed.stderr.contains("existing groups: billing"), "{changed:?}");
}

#[test]
fn settings_pass_through_every_tool() {
    let (_directory, broker) = broker_with_topic(&[]);
    let api = Api::new(&broker.listen.http);
    let orders = api.topic("orders");

    orders.patch(json!({"max_ready_bytes": 1})).expect_refused(400, "only when a topic is created");
    orders.patch(json!({"dead_letter_routing_key": "k"})).expect_refused(400, "needs a dead_letter_exchange");
    orders.patch(json!({"dead_letter_exchange": "a b"})).expect_refused(400, "the name of an exchange");
    orders.patch(json!({"dead_letter_routing_key": "k".repeat(256)})).expect_refused(400, "at most 255 bytes");

    broker.rows(&["topics", "set", "orders", "max_ready=0", "dead_letter_exchange=", "dead_letter_routing_key=1E3"]);
    let expected = json!({"max_ready": 0, "dead_letter_exchange": "", "dead_letter_routing_key": "1E3"});
    assert_fields(&orders.get("").json()["settings"], expected);
    broker.rows(&["topics", "set", "orders", "max_ready=unset"]);
    assert_eq!(orders.get("").json()["settings"].get("max_ready"), None);

    let topology = |command, text: &str| {
        let done = broker.run_with_stdin(&["topology", command, "-"], text.as_bytes());
        assert_eq!(done.code, Some(0), "{command}: {}", done.stderr);
    };
    let file = "[topics.jobs]\npreset = 'amqp'\nmax_ready_bytes = '1KiB'\ndead_letter_exchange = 'Failed'\n\
        groups.default.single_active = true";
    topology("apply", file);
    topology("diff", &broker.rows(&["topology", "export"]));

    let expected =
        json!({"partitions": 1, "overflow": "evict", "max_ready_bytes": 1024, "dead_letter_exchange": "Failed"});
    assert_fields(&api.topic("jobs").get("").json()["settings"], expected);
}
