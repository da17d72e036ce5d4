//! An upgrade that a lost node holds back.

use std::sync::mpsc;

use mortarmq_admin_api::MessageId;
use mortarmq_node::drive::persist_bootstrap;
use mortarmq_server::RealDisk;
use mortarmq_shard::{APPLY_VERSION_MAX, APPLY_VERSION_MIN};
use mortarmq_types::NodeId;
use serde_json::json;

use super::LONG;
use super::machines::Machines;
use crate::http::client::{Api, Topic};
use crate::support::{free_port, wait_for};

/// A cluster at the previous release's apply version, whose node 2 took part in the bootstrap but never reported its version.
fn held_back() -> Machines {
    let mut machines = Machines::idle();
    let ids = [0, 1, 2].map(NodeId::new);
    std::fs::create_dir_all(machines.data(2)).expect("created");
    persist_bootstrap(&RealDisk, &machines.data(2), ids[2], &ids, [7; 16]).expect("written");
    machines.launch(&[2], &[0, 1, 2], false);

    // The others start where node 2 does not look for them.
    for node in [0, 1] {
        machines.nodes[node].listen.peer = format!("127.0.0.1:{}", free_port());
    }
    machines.launch(&[0, 1], &[0, 1, 2], false);
    machines.wait_until_ready(&[0, 1]);
    machines.wipe(2);
    machines
}

#[test]
#[ignore = "slow"]
fn readmission_finishes_upgrade() {
    let mut machines = held_back();
    let follower = 1 - machines.leader();
    let node = &machines.nodes[follower];
    let http = machines.http(follower);

    let blocker = "the upgrade waits for node 2";
    machines.wait_until_degraded(follower, blocker);
    assert!(node.run(&["members", "list"]).stderr.contains(blocker));
    assert!(node.run(&["doctor"]).stdout.contains(&format!("apply_version is {APPLY_VERSION_MIN}")));

    http.post("/v1/topics", json!({"name": "orders"})).expect(201);
    let save = "ack?settle=save&receipt_handle=0:0:1";
    for (route, body) in [
        (save, json!({"drop": ["a"]})),
        (save, json!({"values": {"a": 1}, "advanced": true})),
        (save, json!({"pages": {"a": 1}})),
        ("jobs/0/0/retry", json!({"from_step": "a"})),
    ] {
        let refusal = http.post(&format!("/v1/topics/orders/{route}"), body);
        assert!(refusal.text.contains("upgrade every node"), "{}", refusal.text);
    }

    let (stop, stopped) = mpsc::channel();
    let orders = http.topic("orders");
    let first = orders.produce("", "7").expect(202).header("mortar-id").expect("an id").to_owned();
    let publisher = std::thread::spawn(move || publish_until(&orders, &stopped));

    machines.launch(&[2], &[0, 1, 2], false);
    wait_for(LONG, || (machines.run(&["members", "readmit", "2"]).code == Some(0)).then_some(()));
    wait_for(LONG, || {
        let broker = http.get("/v1/broker").expect(200).json();
        let knows_follower = broker["peers"][1]["link"]["version"] == env!("CARGO_PKG_VERSION");
        (knows_follower && broker["apply_version"] == APPLY_VERSION_MAX).then_some(())
    });
    machines.wait_for_voters(&[0, 1, 2]);

    stop.send(()).expect("it is running");
    let ids = publisher.join().expect("every publish succeeds");
    assert_eq!([&first, &ids[ids.len() - 1]].map(|id| &id[19..20]), ["8", "9"], "only the later ids are sealed");
    assert_ids_last(&http, &ids);
}

/// Returns the job ids, which a follower has computed from its own copy of the catalog.
fn publish_until(topic: &Topic, stopped: &mpsc::Receiver<()>) -> Vec<String> {
    let publish = || topic.produce("partition=0", "7").expect(202).header("mortar-id").expect("an id").to_owned();
    let mut ids = vec![publish()];
    while stopped.try_recv().is_err() {
        ids.push(publish());
    }
    ids.push(publish());
    ids
}

/// Checks the jobs around the upgrade, and that counting on from the last plain id finds none.
fn assert_ids_last(api: &Api, ids: &[String]) {
    let sealed_from = ids.partition_point(|id| &id[19..20] == "8");
    for id in ids.iter().skip(sealed_from.saturating_sub(20)).take(40) {
        assert_eq!(&api.get(&format!("/v1/jobs/{id}")).expect(200).json()["id"], id);
    }

    let last_plain = MessageId::parse(&ids[sealed_from - 1]).expect("an id");
    api.get(&format!("/v1/jobs/{}", MessageId(last_plain.0 + 1))).expect(404);
}
