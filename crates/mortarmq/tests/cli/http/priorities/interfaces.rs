//! Priorities in the command line, the wire protocol, topology files and SQS.

use serde_json::{Value, json};

use super::{LONG, priorities, produce};
use crate::http::client::{Api, column};
use crate::sqs::{LISTEN, call};
use crate::support::{Broker, Cluster, broker_with_topic, wait_for};

#[test]
#[ignore = "slow"]
fn commands_work_through_a_follower() {
    let cluster = Cluster::serving(3, &[]);
    let broker = &cluster.nodes[cluster.leader_and_followers()[1]];
    wait_for(LONG, || (broker.run(&["topics", "create", "jobs", "--max-priority", "3"]).code == Some(0)).then_some(()));
    broker.rows(&["topics", "create", "plain"]);

    assert_eq!(broker.rows(&["pub", "jobs", "low", "--key", "anna"]), "0\t1\n");
    assert_eq!(broker.rows(&["pub", "jobs", "high", "--priority", "9"]), "3\t1\n");
    for (topic, cause) in [("plain", "created with max_priority"), ("jobs", "conflicts with partition 1")] {
        let done = broker.run(&["pub", topic, "lost", "--priority", "2", "--partition", "1"]);
        assert!(done.code == Some(4) && done.stderr.contains(cause), "{}", done.stderr);
    }

    assert_eq!(broker.rows(&["peek", "jobs"]), "3\t1\t\thigh\n0\t1\tanna\tlow\n");
    for command in
        [&["peek", "jobs", "--json"][..], &["sub", "jobs", "--ack", "--json", "--group", "g", "--count", "2"]]
    {
        let rows: Vec<Value> = broker.rows(command).lines().map(|line| line.parse().expect("JSON")).collect();
        assert_eq!(priorities(&rows), [3, 0]);
    }
}

#[test]
#[ignore = "slow"]
fn topology_file_sets_max_priority() {
    let (_folder, broker) = broker_with_topic(&[]);
    let run = |command, text: &str| broker.run_with_stdin(&["topology", command, "-"], text.as_bytes());
    for command in ["apply", "diff"] {
        let done = run(command, "topics.jobs.max_priority = 3\ntopics.orders.max_priority = 0");
        assert_eq!(done.code, Some(0), "{command}: {}", done.stderr);
    }
    assert!(broker.rows(&["topology", "export"]).contains("max_priority = 3"));

    for (text, cause) in [
        ("topics.jobs.max_priority = 0", "max_priority cannot change"),
        ("topics.orders.max_priority = 3", "max_priority cannot change"),
        ("topics.jobs.partitions = 8", "partitions must be 4"),
        ("topics.jobs.groups.owned.type = 'exclusive'", "cannot be exclusive"),
    ] {
        let done = run("apply", text);
        assert!(done.code == Some(4) && done.stderr.contains(cause), "{text}: {}", done.stderr);
    }
}

#[test]
fn sqs_moves_keep_priority() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(&directory.path().join("data"), &LISTEN);
    let api = Api::new(&broker.listen.http);
    let jobs = api.create("jobs", json!({"max_priority": 3}));
    let dead = api.create("dead", json!({"max_priority": 2}));
    let url = &call(&broker, "GetQueueUrl", json!({"QueueName": "jobs"}))["QueueUrl"];
    let arn = "arn:aws:sqs:us-east-1:000000000000:dead";
    let policy = json!({"deadLetterTargetArn": arn, "maxReceiveCount": 1}).to_string();
    call(&broker, "SetQueueAttributes", json!({"QueueUrl": url, "Attributes": {"RedrivePolicy": policy}}));

    call(&broker, "SendMessage", json!({"QueueUrl": url, "MessageBody": "0"}));
    produce(&jobs, &[1, 3]);
    let received =
        call(&broker, "ReceiveMessage", json!({"QueueUrl": url, "MaxNumberOfMessages": 10, "VisibilityTimeout": 0}));
    assert_eq!(column(&received["Messages"], "Body"), json!(["3", "1", "0"]));
    assert_eq!(dead.high_watermarks(), [1, 1, 1]);

    call(&broker, "StartMessageMoveTask", json!({"SourceArn": arn}));
    wait_for(LONG, || (jobs.stored() == 6).then_some(()));
    assert_eq!(priorities(&jobs.drain("")), [2, 1, 0]);
}
