//! The routes whose responses need three nodes: leadership transfer, readmission, and queries without a majority.

use serde_json::{Value, json};

use crate::http::client::{Api, column};
use crate::http::{LONG, in_parallel};
use crate::support::{Cluster, wait_for};

#[test]
#[ignore = "slow"]
fn transfer_and_readmit() {
    let mut cluster = Cluster::serving(3, &[]);
    let [old, leader, wiped] = cluster.leader_and_followers();
    let api = Api::new(&cluster.nodes[leader].admin_addr);
    api.create("orders", json!({"partitions": 6}));

    assert_transfer(&api, old, leader);
    for body in ["", "{}"] {
        assert_readmission(&mut cluster, &api, wiped, body);
    }
}

fn assert_transfer(api: &Api, from: usize, to: usize) {
    let before = api.get("/v1/cluster/leader").expect(200).json();
    let with_unknown_field = json!({"to": to, "now": true});
    for body in [json!({}), json!({"to": -1}), json!({"to": 65536}), with_unknown_field, json!({"to": to.to_string()})]
    {
        api.post("/v1/cluster/leader/transfer", body).expect(400);
    }
    assert_eq!(api.get("/v1/cluster/leader").json()["leader_id"], from);

    let expected = format!(r#"{{"commit_index":*,"epoch":*,"leader_id":{to},"leader_epoch":*,"quorum_state":*}}"#);
    let after = api.post("/v1/cluster/leader/transfer", json!({"to": to})).expect_line(200, &expected);
    assert!(after["leader_epoch"].as_u64() > before["leader_epoch"].as_u64(), "{after} after {before}");
}

fn assert_readmission(cluster: &mut Cluster, api: &Api, node: usize, body: &str) {
    cluster.nodes[node].kill();
    std::fs::remove_dir_all(cluster.data(node)).expect("it exists");
    cluster.nodes[node].spawn();
    let incarnation = wait_for(LONG, || asking(api)[0]["incarnation"].as_u64());

    let id = node.to_string();
    for (id, body) in [("two", "{}"), ("65536", "{}"), ("-1", "{}"), (&id, r#"{"now":true}"#)] {
        api.send("POST", &format!("/v1/cluster/members/{id}/readmit"), body).expect(400);
    }
    assert_eq!(column(&asking(api), "id"), json!([node]), "nothing was readmitted");

    // The leader first has to notice that the old incarnation is gone.
    let path = format!("/v1/cluster/members/{node}/readmit");
    let readmitted = wait_for(LONG, || Some(api.send("POST", &path, body)).filter(|response| response.status == 200));
    let learner = format!(r#"{{"id":{node},"incarnation":{incarnation},"role":"learner","leads":false,"reached":"#);
    assert!(readmitted.text.contains(&learner), "{readmitted}");
    readmitted.expect_line(200, r#"{"commit_index":*,"epoch":*,"members":[*,*,*],"asking":[],"partitions":6}"#);

    cluster.nodes[node].wait_until_ready();
    wait_for(LONG, || (api.get("/v1/cluster/members").json()["members"][node]["role"] == "voter").then_some(()));
}

fn asking(api: &Api) -> Value {
    api.get("/v1/cluster/members").expect(200).json()["asking"].take()
}

#[test]
#[ignore = "slow"]
fn p12_queries_without_majority_are_stale() {
    let mut cluster = Cluster::serving(3, &["--publish-timeout-ms", "1000"]);
    let [leader, first, second] = cluster.leader_and_followers();
    let api = Api::new(&cluster.nodes[leader].admin_addr);
    api.create("orders", json!({"partitions": 1})).fill(1);

    for (path, status) in QUERIES {
        assert_eq!(api.get(path).expect(status).json().get("stale"), None, "{path}");
    }

    cluster.nodes[first].kill();
    cluster.nodes[second].kill();
    wait_for(LONG, || (api.get("/readyz").status == 503).then_some(()));
    in_parallel(QUERIES.len(), |index| {
        let (path, status) = QUERIES[index];
        assert_eq!(api.get(path).expect(status).json()["stale"], true, "{path}");
    });
}

const QUERIES: [(&str, u16); 14] = [
    ("/v1/balance", 200),
    ("/v1/topics", 200),
    ("/v1/topics/orders", 200),
    ("/v1/topics/orders?partition=9", 400),
    ("/v1/topics/absent", 404),
    ("/v1/topics/orders/groups", 200),
    ("/v1/topics/orders/groups/default", 200),
    ("/v1/topics/orders/groups/absent", 404),
    ("/v1/topics/orders/peek", 200),
    ("/v1/topics/orders/dlq", 200),
    ("/v1/topics/orders/trace?partition=0&sequence=1", 200),
    ("/v1/cluster/leader", 200),
    ("/v1/cluster/members", 200),
    ("/v1/defaults", 200),
];
