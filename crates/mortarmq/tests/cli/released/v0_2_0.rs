//! The data directory and the backup of release 0.2.0, as `0.2.0.sh` wrote them.
//!
//! The data holds everything twice. Names with the prefix `checkpoint` are in the checkpoint and the backup. Names with the prefix
//! `journal` were created after both.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::{receipt, restored_backup, unpack_release, verified_data};
use crate::http::client::{Api, assert_fields, column};
use crate::sqs;
use crate::support::{Broker, wait_for};

#[test]
fn data_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&verified_data("0.2.0", directory.path()), &["checkpoint", "journal"]);
}

#[test]
#[ignore = "slow"]
fn backup_restores() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&restored_backup("0.2.0", directory.path()), &["checkpoint"]);
}

#[test]
fn sessions_keep_leases() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(&unpack_release("0.2.0", directory.path()));

    for topic in ["checkpoint-orders", "journal-orders"] {
        let group = Api::new(&broker.http_addr).topic(topic).get("/groups/billing").expect(200).json();
        assert_fields(&group, json!({"state": "active", "in_flight": 1}));
        assert_eq!(column(&group["assignment"]["partitions"], "member"), column(&group["members"], "member"));
    }
}

#[test]
#[ignore = "slow"]
fn groups_keep_settings() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(&unpack_release("0.2.0", directory.path()));
    let settings = |topic| Api::new(&broker.http_addr).topic(topic).get("/groups/default").json()["settings"].take();

    for topic in ["checkpoint-orders", "journal-orders"] {
        broker.rows(&["topics", "set", topic, "max_attempts=9"]);
        let old = json!({"order": "none", "max_attempts": 5, "retry_backoff_max_ms": 0, "max_acked_ahead": 1024});
        assert_fields(&settings(topic), old);
    }

    let report = broker.run(&["doctor"]).stdout;
    let findings: Vec<_> = report.lines().filter(|row| row.starts_with("group_settings\tfinding")).collect();
    assert_eq!(findings.len(), 6, "both parents and their children, but no SQS queue: {report}");
    for finding in findings {
        let (_, command) = finding.rsplit_once("\tmortarmq ").expect("a command");
        broker.rows(&Vec::from_iter(command.split(' ')));
    }

    assert!(!broker.run(&["doctor"]).stdout.contains("group_settings"));
    let repaired = json!({"order": "key", "retry_backoff_base_ms": 1000, "max_acked_ahead": 0});
    assert_fields(&settings("journal-orders"), repaired);
    assert_fields(&settings("journal-audit"), json!({"order": "none", "max_attempts": 0, "max_acked_ahead": 0}));
}

/// Starts a node on `data`, and checks the topics, queues and user of each prefix.
fn assert_contents(data: &Path, prefixes: &[&str]) {
    let mut broker = Broker::start_with(data, &sqs::LISTEN);
    for prefix in prefixes {
        let orders = format!("{prefix}-orders");
        let fifo = format!("{prefix}-jobs.fifo");
        assert_messages(&broker, &orders);
        assert_schemas(&broker, &orders);
        assert_group_continues(&broker, &orders, &receipt(data, &orders));
        assert_links(&broker, prefix);
        assert_standard_queue(&broker, prefix, &receipt(data, &format!("{prefix}-jobs")));
        assert_fifo_queue(&broker, &fifo, &receipt(data, &fifo));
    }
    assert_eq!(broker.stop(), Some(0));

    // Stored users take effect only on a node with a configured credential.
    let broker = Broker::start_with(data, &["--tokens", sqs::TOKENS]);
    for prefix in prefixes {
        assert_user(&broker, prefix);
    }
}

fn assert_messages(broker: &Broker, topic: &str) {
    let balance = format!("{topic}\tbilling\t5\t0\t0\t0\t5\t0\n{topic}\tdefault\t5\t1\t0\t1\t3\t0\n");
    assert_eq!(broker.rows(&["balance", topic]), balance);
    assert_eq!(broker.rows(&["peek", topic]), MESSAGES);
    assert_eq!(broker.rows(&["dlq", "list", topic]), format!("0\t1\trejected\t1\t{topic}/default 0:2\tunpaid\n"));

    let trace = broker.rows(&["trace", topic, "0", "1"]);
    let stages: Vec<_> = trace.lines().filter_map(|row| row.split('\t').nth(3)).collect();
    assert!(stages.starts_with(&["stored", "copied", "stored", "leased", "acked"]), "{trace}");

    let retry = Api::new(&broker.http_addr).topic(topic).with("idempotency-key", "five").produce("", "5");
    assert_eq!(retry.header("mortar-deduplicated"), Some("true"));
}

fn assert_schemas(broker: &Broker, topic: &str) {
    assert_eq!(broker.rows(&["schemas", "get", topic, "--version", "1"]), "{\"type\":\"integer\"}\n");
    assert_eq!(broker.rows(&["schemas", "get", topic]), "{\"type\":\"number\"}\n");

    let refused = broker.run(&["pub", topic, "true"]);
    assert!(refused.stderr.contains("SCHEMA_REFUSED"), "{refused:?}");
}

fn assert_group_continues(broker: &Broker, topic: &str, leased: &Value) {
    let topic = Api::new(&broker.http_addr).topic(topic);
    let group = topic.get("/groups/default").expect(200).json();
    assert_fields(&group, json!({"in_flight": 1, "scheduled": 1}));

    let received = topic.take("max=10");
    assert_eq!(column(&received["messages"], "payload"), json!([5]), "the others are acked, dead, leased or delayed");
    topic.settle(leased, "").expect(204);
}

fn assert_links(broker: &Broker, prefix: &str) {
    let parent = format!("{prefix}-orders");

    // The delay is a year, so whether its messages have been copied depends on the date.
    let children = broker.rows(&["topics", "children", &parent]);
    assert!(children.starts_with(&format!("{prefix}-audit\t0\t0\n{prefix}-reminders\t31536000000\t")), "{children}");
    let balance = broker.rows(&["balance", "--links"]);
    assert!(balance.contains(&format!("{prefix}-reminders\tattached\t5\t")), "{balance}");

    let child = format!("{prefix}-audit");
    assert_eq!(broker.rows(&["peek", &child]), MESSAGES);
    assert_eq!(broker.rows(&["pub", &parent, "6"]), "0\t6\n");
    wait_for(Duration::from_secs(30), || broker.rows(&["peek", &child]).ends_with("0\t6\t\t6\n").then_some(()));
}

fn assert_standard_queue(broker: &Broker, prefix: &str, leased: &Value) {
    let queue = format!("{prefix}-jobs");
    let dead_queue = format!("{prefix}-dead");
    assert_eq!(sqs::call(broker, "ListQueueTags", json!({"QueueUrl": queue})), json!({"Tags": {"team": "shop"}}));
    let sources = sqs::call(broker, "ListDeadLetterSourceQueues", json!({"QueueUrl": dead_queue}));
    assert_eq!(sources["queueUrls"], json!([format!("{}/000000000000/{queue}", broker.sqs_addr)]));

    assert_eq!(column(&receive(broker, &queue), "Body"), json!(["ready"]));
    let id = leased["Messages"][0]["MessageId"].as_str().expect("an id");
    assert_eq!(broker.rows(&["trace", id]), broker.rows(&["trace", &queue, "0", "2"]));
    delete(broker, &queue, leased);
    assert_eq!(broker.rows(&["balance", &queue]), format!("{queue}\tdefault\t3\t1\t0\t1\t1\t0\n"));

    let dead = receive(broker, &dead_queue);
    assert_eq!(column(&dead, "Body"), json!(["dead"]));
    assert_eq!(dead[0]["MessageAttributes"], json!({"size": {"DataType": "Number", "StringValue": "7"}}));
}

fn assert_fifo_queue(broker: &Broker, queue: &str, leased: &Value) {
    sqs::call(broker, "SendMessage", json!({"QueueUrl": queue, "MessageGroupId": "anna", "MessageBody": "blocked"}));
    assert_eq!(receive(broker, queue), Value::Null, "the lease blocks its message group");

    let repeat = json!({"QueueUrl": queue, "MessageGroupId": "anna", "MessageBody": "leased"});
    assert_eq!(sqs::call(broker, "SendMessage", repeat)["MessageId"], leased["Messages"][0]["MessageId"]);

    delete(broker, queue, leased);
    assert_eq!(column(&receive(broker, queue), "Body"), json!(["blocked"]), "the repeated send is deduplicated");
}

fn assert_user(broker: &Broker, prefix: &str) {
    let api = Api::new(&broker.http_addr);
    let user = format!("{prefix}-user");

    let orders = api.login(&user, "password of the fixture").topic(&format!("{prefix}-orders"));
    orders.get("/peek").expect(200);
    orders.produce("", "7").expect(403);

    api.login(&user, "another password").get("/v1/topics").expect(401);
}

fn receive(broker: &Broker, queue: &str) -> Value {
    let input = json!({"QueueUrl": queue, "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]});
    sqs::call(broker, "ReceiveMessage", input)["Messages"].take()
}

fn delete(broker: &Broker, queue: &str, received: &Value) {
    let handle = &received["Messages"][0]["ReceiptHandle"];
    sqs::call(broker, "DeleteMessage", json!({"QueueUrl": queue, "ReceiptHandle": handle}));
}

/// The output of `peek` for the parent topic and its child.
const MESSAGES: &str = "0\t1\tanna\t1\n0\t2\tanna\t2\n0\t3\tanna\t3\n0\t4\t\t4\n0\t5\t\t5\n";
