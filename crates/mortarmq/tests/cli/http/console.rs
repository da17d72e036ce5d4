//! The console's files, and the parts of the API that it relies on. The browser tests are in `tests/console`.

use serde_json::{Value, json};

use super::LONG;
use super::client::{Api, assert_fields};
use crate::support::{Cluster, wait_for};

#[test]
fn the_admin_listener_serves_the_files_to_anyone_and_no_data() {
    let node = Cluster::secured(1, &[]);
    let anonymous = Api::new(&node.nodes[0].admin_addr);
    let files = [
        ("/", "text/html"),
        ("/console/main.js", "text/javascript"),
        ("/console/styles/base.css", "text/css"),
        ("/console/runbooks/RB-4-disk-full", "text/html"),
    ];
    for (path, kind) in files {
        let response = anonymous.get(path).expect(200);
        assert!(response.header("content-type").is_some_and(|found| found.starts_with(kind)), "{response}");
        let policy = response.header("content-security-policy").expect("a policy");
        assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
        node.apis[0].get(path).expect(404);
    }
    for path in ["/console/missing.js", "/console/..%2fCargo.toml", "/console/runbooks/README"] {
        anonymous.get(path).expect(404);
    }
    for path in ["/v1/whoami", "/v1/summary", "/unknown"] {
        anonymous.get(path).expect(401);
    }
}

#[test]
fn whoami_names_the_caller_and_its_grants() {
    let whoami = |api: &Api| api.get("/v1/whoami").expect(200).json();
    let (_open, api) = Cluster::single();
    assert_eq!(whoami(&api), json!({"name": null, "admin": true, "grants": []}));
    let node = Cluster::secured(1, &[]);
    let grants = json!([{"action": "consume", "patterns": ["orders*"]}]);
    let shop = node.apis[0].create_user("shop", grants.clone());
    assert_eq!(whoami(&shop), json!({"name": "shop", "admin": false, "grants": grants}));
    assert_fields(&whoami(&node.apis[0]), json!({"name": "admin", "admin": true}));
}

#[test]
fn a_preview_cuts_each_payload_and_gives_its_size() {
    let (_node, api) = Cluster::single();
    let topic = api.create("orders", json!({"partitions": 1}));
    topic.produce("", "123456").expect(202);
    topic.settle(&topic.take(""), "settle=dead").expect(204);
    for (most, payload) in [(0, ""), (3, "MTIz"), (u64::MAX, "MTIzNDU2")] {
        let get = |route: &str| topic.get(&format!("/{route}?max_payload_bytes={most}")).expect(200).json();
        let expected =
            json!({"payload": payload, "payload_encoding": "base64", "payload_bytes": 6, "value_base64": null});
        assert_fields(&get("peek")["messages"][0], expected.clone());
        assert_fields(&get("dlq")["dead_letters"][0]["message"], expected);
    }
    topic.get("/peek?max_payload_bytes=-1").expect_refused(400, "max_payload_bytes");
}

#[test]
#[ignore = "slow"]
fn a_group_has_the_age_of_its_oldest_message_and_lease() {
    let (_node, api) = Cluster::single();
    let topic = api.create("orders", json!({"partitions": 1}));
    let ages = || {
        let group = topic.get("/groups/default").expect(200).json();
        ["oldest_ready_s", "oldest_leased_s"].map(|field| group[field].as_u64().expect("an age"))
    };
    assert_eq!(ages(), [0, 0]);
    topic.fill(2);
    topic.take("");
    wait_for(LONG, || ages().iter().all(|age| *age >= 1).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_follower_knows_the_disk_of_every_node_that_is_up() {
    let mut cluster = Cluster::serving(3, &[]);
    let [_, follower, other] = cluster.leader_and_followers();
    let api = cluster.apis[follower].clone();
    let disks = || {
        let broker = api.get("/v1/broker").expect(200).json();
        let peers = broker["peers"].as_array().expect("a list").iter().map(|peer| &peer["link"]["health"]);
        let is_plausible = |health: &&Value| {
            let (free, total) = (health["disk_free_bytes"].as_u64(), health["disk_total_bytes"].as_u64());
            free > Some(0) && free <= total && health["disk_low"] == false && health["corrupt_ranges"] == 0
        };
        peers.chain([&broker["health"]]).filter(is_plausible).count()
    };
    wait_for(LONG, || (disks() == 3).then_some(()));
    cluster.nodes[other].kill();
    wait_for(LONG, || (disks() == 2).then_some(()));
}
