//! Schedules across failovers and restores.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use super::{LONG, PATH, assert_no_gap, every_second};
use crate::http::client::Api;
use crate::support::{Broker, Cluster, run, wait_for};

fn wait_for_another_message(api: &Api) {
    let published = || api.get(PATH).json()["published"].as_u64();
    let before = wait_for(LONG, published);
    wait_for(LONG, || published().filter(|count| *count > before));
}

#[test]
#[ignore = "slow"]
fn leader_kills_leave_no_duplicate_or_gap() {
    let kills: u64 = std::env::var("MORTARMQ_KILL_ROUNDS").map_or(2, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::serving(3, &[]);
    let by_cron = json!({"cron": "* * * * * *", "message": {"payload": 1}});
    let schedules = [("cron", by_cron), ("jobs", every_second(json!({"payload": 1})))].map(|(name, body)| {
        let topic = cluster.apis[0].create(name, json!({"partitions": 1}));
        let path = format!("{}/schedules/tick", topic.path);
        let created = wait_for(LONG, || Some(topic.api.put(&path, body.clone())).filter(|it| it.status != 503));
        (topic, path, created.expect(201).json())
    });

    for round in 0..kills {
        let [leader, follower, _] = cluster.leader_and_followers();
        wait_for_another_message(&cluster.apis[follower]);

        // The kills fall around the next occurrence, when its command may be in flight.
        std::thread::sleep(Duration::from_millis(900 + round * 37 % 100));
        cluster.nodes[leader].signal(Signal::KILL);
        cluster.nodes[leader].wait_for_end();
        cluster.serve(&[leader]);
    }
    wait_for_another_message(&cluster.apis[0]);

    for (topic, path, created) in schedules {
        let view = topic.api.get(&path).expect(200).json();
        topic.api.delete(&path).expect(204);
        let messages = topic.drain("");
        let missed = assert_no_gap(&created, &messages);
        assert!(messages.len() as u64 > kills);

        let counted = usize::try_from(view["published"].as_u64().unwrap()).unwrap();
        assert_eq!(view["missed"], assert_no_gap(&created, &messages[..counted]));
        println!("{path}: {kills} kills, {} messages, {missed} reported as missed, no duplicate", messages.len());
    }
}

#[test]
#[ignore = "slow"]
fn restore_continues_the_schedule() {
    let (node, api) = Cluster::single();
    api.create("jobs", json!({"partitions": 1}));
    let created = api.put(PATH, every_second(json!({"payload": 1}))).expect(201).json();
    wait_for_another_message(&api);
    node.rows(&["backup", &node.path("backup")]);

    assert_eq!(run(&["restore", &node.path("backup"), "--data-dir", &node.path("restored")]).code, Some(0));
    let restored = Broker::start(node.path("restored").as_ref());
    let api = Api::new(&restored.listen.http);
    wait_for_another_message(&api);

    let messages = api.topic("jobs").drain("");
    assert!(messages.len() >= 2);
    assert_no_gap(&created, &messages);
}
