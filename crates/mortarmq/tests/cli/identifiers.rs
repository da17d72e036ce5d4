//! Goal: a handle or a `MessageId` never names two things. Method: take the same steps in a cluster, in restores of its backup and
//! in an unrelated cluster, so that their counters agree, and then exchange the identifiers.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::client::{Api, Topic, column, handle};
use crate::sqs::{LISTEN, call, try_call};
use crate::support::{Broker, run, wait_for};

#[test]
#[ignore = "slow"]
fn p6_foreign_handles_settle_nothing() {
    exchange_handles(in_one_shard);
    exchange_handles(in_a_further_shard);
}

fn exchange_handles(create: Create) {
    let directory = tempfile::tempdir().unwrap();
    let brokers = similar_clusters(directory.path(), create);
    let leases = brokers.each_ref().map(Leases::take);
    assert_ne!(leases[1].http["delivery_id"], leases[2].http["delivery_id"], "the wire protocol has only this id");

    for (index, broker) in brokers.iter().enumerate() {
        for offset in 1..leases.len() {
            leases[(index + offset) % leases.len()].assert_rejected(broker);
        }
        leases[index].assert_accepted(broker);
    }
}

#[test]
#[ignore = "slow"]
fn p5_live_handles_survive_restores() {
    use_live_handles(in_one_shard);
    use_live_handles(in_a_further_shard);
}

fn use_live_handles(create: Create) {
    let directory = tempfile::tempdir().unwrap();
    let original = create(&directory.path().join("original"));
    let leases = Leases::take(&original);

    let first = restore(&back_up(&original), "first");
    let second = restore(&back_up(&first), "second");

    leases.assert_accepted(&first);
    leases.assert_accepted(&second);
}

#[test]
#[ignore = "slow"]
fn foreign_task_handles_cancel_nothing() {
    exchange_task_handles(in_one_shard);
    exchange_task_handles(in_a_further_shard);
}

fn exchange_task_handles(create: Create) {
    let directory = tempfile::tempdir().unwrap();
    let brokers = similar_clusters(directory.path(), create);
    let tasks = brokers.each_ref().map(|broker| {
        broker.rows(&["pub", "dead", "x", "--count", "600"]);
        let task = json!({"SourceArn": arn("dead"), "DestinationArn": arn("jobs"), "MaxNumberOfMessagesPerSecond": 1});
        call(broker, "StartMessageMoveTask", task)
    });
    let restored = restore(&back_up(&brokers[1]), "running");

    for (broker, foreign) in brokers.iter().zip(tasks.iter().rev()) {
        let (_, body) = try_call(broker, "CancelMessageMoveTask", foreign.clone());
        assert!(body.contains("ResourceNotFoundException"), "{body}");
    }
    call(&restored, "CancelMessageMoveTask", tasks[1].clone());
}

#[test]
#[ignore = "slow"]
fn message_ids_survive_restores() {
    compare_message_ids(in_one_shard);
    compare_message_ids(in_a_further_shard);
}

#[test]
#[ignore = "slow"]
fn pub_prints_the_stored_ids_after_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let original = in_one_shard(&directory.path().join("original"));
    let publish = |broker: &Broker, key| broker.rows(&["pub", "jobs", "x", "--show-id", "--idempotency-key", key]);
    let first = publish(&original, "a");

    let restored = restore(&back_up(&original), "restored");
    assert_eq!(publish(&restored, "a"), first, "a repeat names the same job");

    let row = publish(&restored, "b");
    restored.rows(&["trace", row.trim_end().rsplit('\t').next().unwrap()]);
}

fn compare_message_ids(create: Create) {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = create(&directory.path().join("original"));
    let mut kept = Vec::new();
    let mut undone = Vec::new();
    for name in ["first", "second"] {
        kept.push(send(&broker, "jobs"));
        let backup = back_up(&broker);
        undone.push(send(&broker, "jobs"));
        broker = restore(&backup, name);
    }
    kept.push(send(&broker, "jobs"));

    assert_eq!(kept.iter().chain(&undone).collect::<BTreeSet<_>>().len(), 5, "{kept:?} {undone:?}");
    broker.rows(&["trace", &kept[0]]);
    assert!(broker.run(&["trace", &undone[0]]).stderr.contains("a restore undid"));
    for (ids, status) in [(&kept, 200), (&undone, 404)] {
        for id in ids {
            assert_eq!(broker.get(&format!("/v1/jobs/{id}")).unwrap().0, status, "{id}");
        }
    }
    assert_eq!(column(&receive(&broker, "jobs", 0), "MessageId"), json!(kept));

    // That receive dead-lettered them. They keep their ids without their source, also in a restore of a node's directory.
    call(&broker, "DeleteQueue", json!({"QueueUrl": "jobs"}));
    broker.kill();
    let broker = restore(&broker.data_dir(), "third");
    assert_eq!(column(&receive(&broker, "dead", 600), "MessageId"), json!(kept));
}

/// One new message in each kind of queue, leased.
struct Leases {
    http: Value,
    /// For the standard and the FIFO queue, the input of an action on the handle.
    sqs: [Value; 2],
}

impl Leases {
    fn take(broker: &Broker) -> Self {
        let sqs = ["jobs", "jobs.fifo"].map(|queue| {
            send(broker, queue);
            let message = &receive(broker, queue, 600)[0];
            json!({"QueueUrl": queue, "ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": 600})
        });

        orders(broker).fill(1);
        Self { http: orders(broker).take("lease_ms=600000"), sqs }
    }

    fn assert_rejected(&self, broker: &Broker) {
        for query in ["", "extend=0", "extend=true", "settle=dead"] {
            orders(broker).settle(&self.http, query).expect(410);
        }
        let commit = json!({"receipt_handles": [handle(&self.http)], "topic": "orders", "messages": [{"payload": 1}]});
        orders(broker).post("/transaction", commit.to_string()).expect(410);

        for (input, status) in self.sqs.iter().zip([404, 400]) {
            assert_eq!(try_call(broker, "ChangeMessageVisibility", input.clone()).0, 400, "{input}");
            assert_eq!(try_call(broker, "DeleteMessage", input.clone()).0, status, "{input}");
        }
    }

    fn assert_accepted(&self, broker: &Broker) {
        orders(broker).settle(&self.http, "").expect(204);
        for input in &self.sqs {
            call(broker, "ChangeMessageVisibility", input.clone());
            call(broker, "DeleteMessage", input.clone());
        }

        for topic in ["orders", "jobs", "jobs.fifo"] {
            assert_eq!(broker.rows(&["balance", topic]), format!("{topic}\tdefault\t1\t1\t0\t0\t0\t0\n"));
        }
    }
}

/// A cluster, two restores of its backup, and an unrelated cluster.
fn similar_clusters(directory: &Path, create: Create) -> [Broker; 4] {
    let original = create(&directory.join("original"));
    let backup = back_up(&original);
    [original, restore(&backup, "first"), restore(&backup, "second"), create(&directory.join("unrelated"))]
}

/// Starts a cluster with the queues of these tests.
type Create = fn(&Path) -> Broker;

fn in_one_shard(data: &Path) -> Broker {
    with_queues(Broker::start_with(data, &LISTEN))
}

/// Shard 0 has more topics, so the queues start in shard 1. Its counters are also further ahead.
fn in_a_further_shard(data: &Path) -> Broker {
    let broker = Broker::start_with(data, &LISTEN);
    for name in ["a", "b", "c", "d"] {
        broker.rows(&["topics", "create", name, "--partitions", "1"]);
    }
    broker.rows(&["pub", "a", "x", "--count", "1000"]);
    broker.rows(&["sub", "a", "--ack", "--group", "g", "--count", "100"]);

    broker.rows(&["shards", "add"]);
    let broker = with_queues(broker);
    assert_eq!(Api::new(&broker.http_addr).get("/v1/cluster/shards").json()["shards"][1]["topics"], 4);
    broker
}

fn with_queues(broker: Broker) -> Broker {
    Api::new(&broker.http_addr).create("orders", json!({"partitions": 1}));

    let policy = json!({"deadLetterTargetArn": arn("dead"), "maxReceiveCount": 1});
    for (name, attributes) in [
        ("dead", json!({})),
        ("jobs", json!({"RedrivePolicy": policy.to_string()})),
        ("jobs.fifo", json!({"FifoQueue": "true", "ContentBasedDeduplication": "true"})),
    ] {
        call(&broker, "CreateQueue", json!({"QueueName": name, "Attributes": attributes}));
    }
    broker
}

fn back_up(broker: &Broker) -> String {
    let backup = format!("{}-backup", broker.data_dir());
    broker.rows(&["backup", &backup]);
    backup
}

fn restore(source: &str, name: &str) -> Broker {
    let data = Path::new(source).with_file_name(name);
    let done = run(&["restore", source, "--data-dir", data.to_str().expect("text")]);
    assert_eq!(done.code, Some(0), "{done:?}");
    let broker = Broker::start_with(&data, &LISTEN);

    // A node is ready before its further shards have elected their leaders.
    let queue = json!({"QueueUrl": "dead", "AttributeNames": ["All"]});
    wait_for(Duration::from_secs(30), || {
        (try_call(&broker, "GetQueueAttributes", queue.clone()).0 == 200).then_some(())
    });
    broker
}

fn orders(broker: &Broker) -> Topic {
    Api::new(&broker.http_addr).topic("orders")
}

fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:000000000000:{queue}")
}

/// Sends a message, and returns its id.
fn send(broker: &Broker, queue: &str) -> String {
    let sent = call(broker, "SendMessage", json!({"QueueUrl": queue, "MessageBody": "x", "MessageGroupId": "g"}));
    sent["MessageId"].as_str().expect("an id").to_owned()
}

fn receive(broker: &Broker, queue: &str, timeout_s: u32) -> Value {
    let input = json!({"QueueUrl": queue, "MaxNumberOfMessages": 10, "VisibilityTimeout": timeout_s});
    call(broker, "ReceiveMessage", input)["Messages"].take()
}
