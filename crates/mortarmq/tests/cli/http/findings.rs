//! `GET /v1/findings` and the names of workers, across shards and grants. The node's own tests cover the rules that take time.

use serde_json::json;

use super::LONG;
use super::client::{assert_fields, column};
use crate::support::{Cluster, wait_for};

#[test]
#[ignore = "slow"]
fn findings_cover_all_shards_and_only_the_callers_topics() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    admin.post("/v1/cluster/shards", json!({})).expect(202);
    wait_for(LONG, || (admin.get("/v1/cluster/shards").json()["shards"][1]["open"] == true).then_some(()));
    for number in 0..25 {
        admin.create(&format!("t{number}"), json!({})).post("/groups/default/pause", "").expect(200);
    }
    admin.create("mine", json!({"max_ready": 2})).fill(2);

    let all = admin.get("/v1/findings").expect(200).json();
    assert_eq!((&all["counts"], all["findings"].as_array().unwrap().len()), (&json!({"full": 1, "paused": 25}), 21));
    assert_fields(&all["findings"][0], json!({"kind": "full", "topic": "mine", "group": "default", "messages": 2}));

    let anna = admin.create_user("anna", json!([{"action": "produce", "patterns": ["mine"]}]));
    let own = anna.get("/v1/findings").expect(200).json();
    assert_eq!((&own["counts"], column(&own["findings"], "topic")), (&json!({"full": 1}), json!(["mine"])));
}

#[test]
fn leased_job_names_its_worker_to_admins() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    admin.create("jobs", json!({"partitions": 1})).fill(3);
    let anna = admin.create_user("anna", json!([{"action": "consume", "patterns": ["jobs"]}]));
    anna.with("X-Narad-Client", "mailer pid-7").topic("jobs").take("");

    let worker = json!({"protocol": "http", "address": "127.0.0.1", "user": "anna", "client": "mailer pid-7"});
    assert_eq!(admin.topic("jobs").get("/jobs/0/0").json()["worker"], worker);
    assert_eq!(anna.topic("jobs").get("/jobs/0/0").expect(200).json().get("worker"), None);

    let activity = json!({"consumers": 1, "ready": 2, "in_flight": 1, "scheduled": 0, "paused_groups": 0});
    assert_fields(&admin.get("/v1/summary").json()["topics"][0], activity);
}

#[test]
#[ignore = "slow"]
fn cluster_with_one_shard_reports_a_missing_replica() {
    let mut cluster = Cluster::serving(3, &[]);
    let [leader, follower, _] = cluster.leader_and_followers();
    let findings = |cluster: &Cluster| cluster.apis[leader].get("/v1/findings").json()["findings"].take();
    wait_for(LONG, || (findings(&cluster) == json!([])).then_some(()));

    cluster.nodes[follower].stop();
    let found = wait_for(LONG, || findings(&cluster).get(0).cloned());
    assert_fields(&found, json!({"kind": "missing_replicas", "shard": 0}));
    assert!(found["detail"].as_str().unwrap().contains(&format!("node {follower} does not work")), "{found}");
}
