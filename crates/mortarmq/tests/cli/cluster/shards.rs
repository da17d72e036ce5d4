//! Nodes without a replica, and clusters with several shards.

use std::time::Duration;

use serde_json::{Value, json};

use super::LONG;
use super::load::Load;
use super::machines::Machines;
use super::resize::assert_refused;
use crate::http::client::{Api, assert_fields, column, sorted_payloads};
use crate::http::jobs::declarations::{declare, nightly};
use crate::http::jobs::work::{item, receive, work};
use crate::http::jobs::writes::{produce, write};
use crate::support::{Broker, run, wait_for};
use crate::{released, sqs};

impl Machines {
    /// Starts nodes, and adds them without a replica.
    pub(super) fn add_without_replica(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.launch(&[node], &[0, node], true);
            let listen = &self.nodes[node].listen;
            let addresses = ["--peer", &listen.peer, "--client", &listen.client];
            self.rows(&[&["members", "add", &node.to_string(), "--no-replica"], &addresses[..]].concat());
            self.nodes[node].wait_until_ready();
        }
        self.wait_until_ready(nodes);
    }

    /// Shard 0 with the topic `old` on nodes 0 to 2, and the empty shard 1 on nodes 2 to 4.
    pub(super) fn with_two_shards() -> Self {
        let mut machines = Self::founded_by(&[0, 1, 2]);
        machines.nodes[0].rows(&["topics", "create", "old"]);
        machines.add_without_replica(&[3, 4]);
        machines.rows(&["shards", "add", "--nodes", "2,3,4"]);
        machines
    }

    fn shard_of(&self, topic: &str) -> Value {
        let list = self.http(2).get("/v1/topics").expect(200).json();
        list["topics"].as_array().unwrap().iter().find(|row| row["name"] == topic).unwrap()["shard"].clone()
    }

    pub(super) fn leader_of(&self, shard: usize) -> usize {
        let leader = |node: usize| {
            let list = self.http(node).try_send("GET", "/v1/cluster/shards", b"").ok()?;
            serde_json::from_str::<Value>(&list.text).ok()?["shards"][shard]["leader_id"].as_u64()
        };
        wait_for(LONG, || (0..5).find_map(leader)) as usize
    }
}

/// A single node with the topic `old` in shard 0, and the empty shard 1.
pub(super) fn single_with_two_shards(folder: &tempfile::TempDir, flags: &[&str]) -> Broker {
    // The listeners then take every file descriptor, and must lend some to the new replica.
    let mut broker = Broker::new(&folder.path().join("data"), flags);
    broker.set_prelude("ulimit -n 4096");
    broker.spawn();
    broker.wait_until_ready();

    broker.rows(&["topics", "create", "old"]);
    broker.rows(&["shards", "add"]);
    broker
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_replica_serves_clients_until_it_is_removed() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    machines.add_without_replica(&[3]);
    assert!(machines.rows(&["members", "list"]).lines().last().unwrap().contains("\tno_replica\t"));

    let load = Load::start_on(&machines, &machines.nodes[3].client_addr);
    let jobs = machines.http(3).create("jobs", json!({}));
    jobs.fill(3);
    machines.crash_leader();
    load.go_on();
    machines.restart(3);
    load.go_on();
    load.check(&machines);

    assert_eq!(sorted_payloads(&machines.http(3).topic("jobs").drain("")), [0, 1, 2]);
    assert!(!machines.data(3).join("journal").exists());
    assert!(!machines.http(3).get("/v1/topics").text.contains("shard"), "one shard goes unmentioned");

    machines.rows(&["members", "remove", "3"]);
    machines.wait_until_unready(3, "this node was removed");
}

#[test]
#[ignore = "slow"]
fn rule_4_a_node_without_a_replica_needs_readmission_after_losing_its_directory() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    machines.add_without_replica(&[3]);
    machines.kill(&[3]);
    std::fs::remove_dir_all(machines.data(3)).unwrap();

    machines.nodes[3].spawn();
    machines.wait_until_unready(3, "mortarmq members");
    wait_for(LONG, || (machines.nodes[0].run(&["members", "readmit", "3"]).code == Some(0)).then_some(()));
    machines.nodes[3].wait_until_ready();
    machines.wait_until_ready(&[3]);
    assert!(!machines.data(3).join("journal").exists());
}

#[test]
#[ignore = "slow"]
fn a_worker_serves_two_shards_and_outlasts_one() {
    let mut machines = Machines::with_two_shards();
    let api = machines.http(2);
    let topics = [api.topic("old"), api.create("new", json!({"preset": "jobs"}))];
    assert_eq!([machines.shard_of("old"), machines.shard_of("new")], [0, 1]);
    // An ordered topic would give one job of each key.
    topics[0].patch(json!({"order": "none"})).expect(200);
    topics.iter().for_each(|topic| topic.fill(20));

    let mut held: Vec<Value> = Vec::new();
    for _ in 0..4 {
        let running = |topic: &str| held.iter().filter(|job| job["topic"] == topic).count();
        let terms =
            json!({"topics": ["old", "new"], "max": 2, "running": {"old": running("old"), "new": running("new")}});
        held.extend_from_slice(work(&api, json!({"receive": terms}))["messages"].as_array().unwrap());
    }
    for topic in &topics {
        assert_eq!(
            topic.get("/groups/default").json()["in_flight"],
            4,
            "each shard fills half of the slots, and no more"
        );
    }

    machines.kill(&[3, 4]);
    let acks: Vec<_> = held.iter().map(|job| item(job, "ack", json!({}))).collect();
    let response = work(&api, json!({"settle": acks}));
    for (job, result) in held.iter().zip(response["results"].as_array().unwrap()) {
        assert_eq!(result["status"] == 204, job["topic"] == "old", "{result}");
    }
    let mut rest = Vec::new();
    while rest.len() < 16 {
        let jobs = receive(&api, &["old", "new"], 2);
        assert!(!jobs.is_empty(), "the healthy shard has served only {} of its 16 jobs", rest.len());
        rest.extend(jobs);
    }
    assert_eq!(column(&json!(rest), "topic"), json!(vec!["old"; 16]));
    let results = write(&api, json!([produce("new", 1), produce("old", 1)]));
    assert!(results[0]["status"] != 202 && results[1]["status"] == 202, "{results}");

    machines.restart(3);
    wait_for(LONG, || receive(&api, &["old", "new"], 2).pop().filter(|job| job["topic"] == "new"));
}

#[test]
#[ignore = "slow"]
fn declarations_move_with_their_topic_and_are_removed_in_any_shard() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &[]);
    let api = Api::new(&broker.listen.http);
    let [_, gone] = ["kept", "gone"].map(|name| api.create(name, json!({"preset": "jobs"})));
    let old = json!([{"topic": "kept"}, {"topic": "gone", "schedule": nightly(), "on_dead": true}]);
    let new = json!([{"topic": "kept"}]);
    assert_eq!(column(&api.get("/v1/cluster/shards").json()["shards"], "topics"), json!([2, 1]));
    declare(&api, Some("shop"), "a", "start", &old);

    for (topic, shard) in [("kept", "0"), ("gone", "1")] {
        broker.rows(&["topics", "move", topic, "--shard", shard]);
    }
    gone.fill(1);
    work(&api, json!({"settle": [item(&receive(&api, &["gone"], 1)[0], "dead", json!({}))]}));
    assert_eq!(receive(&api, &["kept", "$dlq.gone"], 1)[0]["dead_letter"]["reason"], "rejected");

    // The new shard has not heard the old worker, so it first waits for any others of that version.
    declare(&api, Some("shop"), "a", "stop", &old);
    declare(&api, Some("shop"), "b", "start", &new);
    gone.get("/schedules/task").expect(200);
    wait_for(Duration::from_secs(60), || {
        declare(&api, Some("shop"), "b", "run", &new).contains("deleted its schedule").then_some(())
    });
    assert_eq!(broker.rows(&["dlq", "list", "gone"]).lines().count(), 1);
}

#[test]
#[ignore = "slow"]
fn p1_a_second_shard_survives_kills_and_a_lost_replica_under_load() {
    let mut machines = Machines::with_two_shards();
    let load = Load::start_on(&machines, &[0, 3].map(|node| machines.nodes[node].client_addr.clone()).join(","));
    assert_eq!([machines.shard_of("old"), machines.shard_of("load")], [0, 1]);

    for shard in [1, 0, 1] {
        let leader = machines.leader_of(shard);
        machines.restart(leader);
        load.go_on();
        machines.wait_until_ready(&[leader]);
    }

    machines.kill(&[4]);
    std::fs::remove_dir_all(machines.data(4).join("shards/1")).unwrap();
    machines.restart(4);
    load.go_on();
    let is_healthy = |rows: String| rows.lines().all(|row| row.ends_with("\t0\t\t0"));
    wait_for(LONG, || {
        (machines.data(4).join("shards/1/journal").exists() && is_healthy(machines.run(&["shards", "list"]).stdout))
            .then_some(())
    });

    machines.kill(&[3]);
    load.go_on();
    load.check(&machines);

    let verified = run(&["verify", machines.data(3).to_str().unwrap()]);
    assert!(verified.code == Some(0) && !verified.stderr.contains("identity"), "{verified:?}");
}

#[test]
#[ignore = "slow"]
fn p12_a_shard_without_a_majority_stops_only_its_own_topics() {
    let mut machines = Machines::with_two_shards();
    machines.nodes[0].rows(&["topics", "create", "new"]);
    // Without shard 0, a node that restarts knows only the topics that it has saved.
    let has_topic = |tables: Vec<u8>| tables.windows(3).any(|name| name == b"new");
    wait_for(LONG, || std::fs::read(machines.data(3).join("tables")).is_ok_and(has_topic).then_some(()));
    machines.kill(&[3, 4]);
    machines.wait_until_degraded(0, "shard 1 has no leader");
    let has_leader = |shard| machines.nodes[0].metric(&format!(r#"mortarmq_shard_has_leader{{shard="{shard}"}}"#));
    assert_eq!([0, 1].map(has_leader), [Some(1), Some(0)]);

    let http = machines.http(0);
    http.topic("old").fill(1);
    http.topic("new").produce("", "1").expect_refused(503, "shard 1 has no leader");
    http.get("/v1/topics").expect(503);
    assert_eq!(column(&http.get("/v1/topics?partial=true").expect(200).json()["topics"], "name"), json!(["old"]));

    machines.restart(3);
    machines.restart(4);
    machines.kill(&[0, 1]);
    machines.restart(3);
    machines.wait_until_degraded(3, "shard 0 has no leader");
    machines.nodes[3].rows(&["pub", "new", "1"]);
    assert_eq!(sorted_payloads(&machines.http(3).topic("new").drain("")), [1]);
}

#[test]
#[ignore = "slow"]
fn p1_replicas_move_on_request_and_off_removed_nodes() {
    let mut machines = Machines::with_two_shards();
    let load = Load::start_on(&machines, &machines.nodes[0].client_addr);
    assert_refused(&machines.run(&["shards", "move", "1", "3", "4"]), "node 4 has a replica of shard 1");
    assert_refused(&machines.run(&["shards", "move", "0", "1", "4"]), "members replace");

    assert!(machines.rows(&["shards", "move", "1", "2", "0"]).contains("\t0,3,4\t"));
    wait_for(LONG, || (!machines.data(2).join("shards/1").exists()).then_some(()));
    load.go_on();

    machines.kill(&[3]);
    machines.rows(&["members", "remove", "3", "4"]);
    assert!(machines.rows(&["shards", "list"]).lines().all(|row| row.contains("\t0,1,2\t")));
    machines.kill(&[4]);
    load.go_on();

    assert_refused(&machines.run(&["members", "remove", "2", "--force"]), "do not fit on 2 nodes");

    machines.launch(&[5], &[0, 5], true);
    let listen = &machines.nodes[5].listen;
    machines.nodes[2].rows(&["members", "replace", "2", "5", "--peer", &listen.peer, "--client", &listen.client]);
    machines.kill(&[2]);
    assert!(machines.nodes[0].rows(&["shards", "list"]).lines().all(|row| row.contains("\t0,1,5\t")));
    load.check(&machines);
}

#[test]
#[ignore = "slow"]
fn interfaces_share_the_topics_of_another_shard_across_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker = single_with_two_shards(&folder, &sqs::LISTEN);
    let created =
        sqs::call(&broker, "CreateQueue", json!({"QueueName": "jobs", "Attributes": {"VisibilityTimeout": "600"}}));
    let queue = &created["QueueUrl"];

    broker.rows(&["pub", "jobs", "wire"]);
    let received = sqs::call(&broker, "ReceiveMessage", json!({"QueueUrl": queue}))["Messages"][0].clone();
    assert_eq!(received["Body"], "wire");

    broker.restart_with(&sqs::LISTEN);
    wait_for(LONG, || broker.get("/readyz").ok().filter(|(code, text)| *code == 200 && !text.contains("shard")));
    sqs::call(&broker, "DeleteMessage", json!({"QueueUrl": queue, "ReceiptHandle": received["ReceiptHandle"]}));
    sqs::call(&broker, "SendMessage", json!({"QueueUrl": queue, "MessageBody": "7"}));

    let jobs = Api::new(&broker.listen.http).topic("jobs");
    assert_eq!(sorted_payloads(&jobs.drain("")), [7]);
    assert_fields(&jobs.get("/groups/default").json(), json!({"delivered": 2, "depth": 0}));
    assert!(broker.metric(r#"mortarmq_commit_index{shard="1"}"#) > Some(0));
    assert!(broker.data_dir.join("shards/1/topics").exists());
}

#[test]
#[ignore = "slow"]
fn related_topics_start_in_one_shard_or_move_there() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &[]);
    let http = Api::new(&broker.listen.http);

    let jobs = http.create("jobs", json!({"max_attempts": 1}));
    broker.rows(&["topics", "create", "child", "--parent", "jobs"]);
    broker.rows(&["topics", "create", "second-child", "--parent", "jobs"]);
    jobs.fill(1);
    jobs.settle(&jobs.take(""), "extend=0").expect(204);

    wait_for(Duration::from_secs(5), || broker.rows(&["dlq", "list", "jobs"]).lines().next().map(drop));
    assert_eq!(column(&http.get("/v1/cluster/shards").json()["shards"], "topics"), json!([1, 3]));

    broker.rows(&["topics", "attach", "jobs", "old"]);
    wait_for(LONG, || broker.log_since_start().contains("a move is done").then_some(()));

    let forwarding = ["--set", "dead_letter_exchange=", "--set", "dead_letter_routing_key=jobs"];
    broker.rows(&[&["topics", "create", "source"], &forwarding[..]].concat());
    assert_eq!(column(&http.get("/v1/cluster/shards").json()["shards"], "topics"), json!([0, 5]));
}

#[test]
#[ignore = "slow"]
fn a_soak_in_a_further_shard_passes_the_checker() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &[]);
    let history = folder.path().join("history.jsonl");
    let history = history.to_str().unwrap();

    broker.rows(&["soak", "--server", &broker.client_addr, "--seconds", "2", "--rate", "100", "--history", history]);
    assert!(broker.data_dir.join("shards/1/topics").exists());

    let checked = run(&["check", "--sharded", history]);
    assert_eq!(checked.code, Some(0), "{checked:?}");
}

#[test]
#[ignore = "slow"]
fn released_data_gains_a_shard_and_is_then_restored() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(&released::unpack(folder.path()));
    let before = broker.rows(&["peek", "orders"]);

    wait_for(LONG, || (broker.run(&["shards", "add"]).code == Some(0)).then_some(()));
    assert_eq!(broker.rows(&["peek", "orders"]), before);

    let target = folder.path().join("copy");
    let target = target.to_str().unwrap();
    assert_eq!(broker.stop(), Some(0));
    assert_eq!(run(&["restore", &broker.data_dir(), "--data-dir", target]).code, Some(0));
    assert_eq!(Broker::start(target.as_ref()).rows(&["peek", "orders"]), before);
}

#[test]
#[ignore = "slow"]
fn metrics_show_a_silent_replica_of_a_further_shard() {
    let mut machines = Machines::with_two_shards();
    machines.kill(&[4]);

    wait_for(LONG, || {
        let metrics = [2, 3].map(|node| Api::new(&machines.nodes[node].admin_addr).get("/metrics").text).concat();
        let series = r#"mortarmq_replication_silent_seconds{peer="4",shard="1"} "#;
        metrics.lines().filter_map(|line| line.strip_prefix(series)).any(|seconds| seconds != "0").then_some(())
    });
}
