//! An operator sees the HTTP and SQS workers of a group.

use std::time::Duration;

use serde_json::{Value, json};

use crate::http::client::{Api, assert_fields, column};
use crate::sqs::{LISTEN, call};
use crate::support::{Cluster, wait_for};

const LIMIT: Duration = Duration::from_secs(30);

fn group(api: &Api) -> Value {
    api.get("/v1/topics/jobs/groups/default").expect(200).json()
}

#[test]
#[ignore = "slow"]
fn busy_workers_show_on_every_node() {
    let mut cluster = Cluster::serving(3, &LISTEN);
    let [leader, follower, other] = cluster.leader_and_followers();
    let jobs = cluster.apis[follower].create("jobs", json!({"lease_ms": "1h"}));
    jobs.fill(10);
    assert_fields(&group(&cluster.apis[other]), json!({"consumers": 0, "state": "empty", "workers": null}));

    let mut leased = Vec::new();
    for api in &cluster.apis {
        leased.extend(api.topic("jobs").with("x-narad-client", "mailer host:7").take_batch("max=2"));
    }
    jobs.settle(&leased[0], "").expect(204);
    for _ in 0..2 {
        call(&cluster.nodes[other], "ReceiveMessage", json!({"QueueUrl": "jobs"}));
    }

    for api in &cluster.apis {
        let found = group(api);
        assert_fields(&found, json!({"consumers": 3, "state": "active", "members": []}));
        let named = json!({"protocol": "http", "client": "mailer host:7", "count": 1, "leases": 5, "waiting": 0});
        assert_fields(&found["workers"][0], named);
        assert_fields(
            &found["workers"][1],
            json!({"protocol": "sqs", "address": "127.0.0.1", "count": 2, "leases": 2}),
        );
    }

    let broker = &cluster.nodes[follower];
    for (command, expected) in [
        ("groups list", "default\tjobs\t9\tactive\n"),
        ("groups list --json", r#""state":"active","consumers":3"#),
        ("top -i 1ms --json", r#""state":"active","consumers":3"#),
        ("groups describe jobs/default --counters", "depth\t9\nin_flight\t7\n"),
        ("groups describe jobs/default --workers", "http\t127.0.0.1\t-\t1\t0\t5\t"),
    ] {
        let rows = broker.rows(&command.split(' ').collect::<Vec<_>>());
        assert!(rows.contains(expected), "{command}: {rows}");
    }
    let notes = broker.run(&["groups", "describe", "jobs/default"]).stderr;
    assert!(notes.contains("oldest_leased_s") && notes.contains("mailer host:7"), "{notes}");

    let metric = "mortarmq_group_consumers{topic=\"jobs\",group=\"default\"} 3\n";
    wait_for(LIMIT, || cluster.apis[leader].get("/metrics").text.contains(metric).then_some(()));

    cluster.nodes[leader].stop();
    let successor = cluster.leader_among(&[follower, other]);
    assert_fields(&group(&cluster.apis[successor]), json!({"consumers": 1, "state": "active"}));
}

#[test]
fn waiting_workers_write_nothing() {
    let (_node, api) = Cluster::single_with(&["--http-max-wait-ms", "60000"]);
    api.create("jobs", json!({})).consume("").expect(204);
    assert_fields(&group(&api), json!({"consumers": 1, "state": "active"}));
    let commit_index = || api.get("/stats").json()["commit_index"].clone();
    let before = commit_index();

    let polls = [(); 3].map(|()| api.open("GET", "/v1/topics/jobs/consume?wait=60s", 0));
    wait_for(LIMIT, || (group(&api)["workers"][0]["waiting"] == 3).then_some(()));
    assert_eq!(group(&api)["consumers"], 3);

    drop(polls);
    wait_for(LIMIT, || (group(&api)["consumers"] == 1).then_some(()));
    assert_eq!(commit_index(), before);
}

#[test]
fn only_managers_see_names() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let shop = admin.create_user("shop", json!([{"action": "consume", "patterns": ["jobs"]}]));
    admin.create("jobs", json!({})).fill(1);
    shop.topic("jobs").with("x-narad-client", &"x".repeat(5000)).take("");

    assert_eq!(column(&group(admin)["workers"], "user"), json!(["shop"]));
    assert_eq!(group(admin)["workers"][0]["client"], "x".repeat(128));
    for seen in [group(&shop), shop.put("/v1/topics/jobs/groups/default", json!({})).expect(200).json()] {
        assert_fields(&seen, json!({"consumers": 1, "workers": null}));
    }
}
