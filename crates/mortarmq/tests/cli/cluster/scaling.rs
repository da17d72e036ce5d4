//! An operator's tools for several shards: zones, moves, rebalancing and removal.

use serde_json::json;

use super::LONG;
use super::machines::Machines;
use super::resize::assert_refused;
use super::shards::single_with_two_shards;
use crate::http::client::{Api, column, sorted_payloads};
use crate::support::{Cluster, run, wait_for};

#[test]
#[ignore = "slow"]
fn replicas_spread_over_zones() {
    let mut machines = Machines::in_zones(&[0, 1, 2], &["a", "a", "b", "c", "c", "b"]);
    // A follower can be ready before it has heard of the other one's zone.
    let doctor = wait_for(LONG, || {
        Some(machines.nodes[0].run(&["doctor"]).stdout).filter(|it| !it.contains("reported no zone"))
    });
    assert!(doctor.contains("zone a has 2 of the 3 voters of the cluster") && !doctor.contains("shard"), "{doctor}");

    machines.add_without_replica(&[3, 4, 5]);
    assert!(machines.rows(&["shards", "add"]).contains("\t0,3,5\t"));

    machines.rows(&["members", "remove", "5"]);
    assert!(machines.nodes[0].rows(&["shards", "list"]).contains("\t0,2,3\t"), "node 4 is emptier, but in zone c");

    machines.nodes[0].rows(&["shards", "move", "1", "2", "4"]);
    assert!(machines.nodes[0].run(&["doctor"]).stdout.contains("zone c has 2 of the 3 voters of shard 1"));

    assert_eq!(machines.nodes[4].rows(&["shards", "rebalance"]), "replica\t1\t3\t2\t-\n");
    assert!(machines.nodes[0].rows(&["shards", "list"]).contains("\t0,2,4\t"));
}

#[test]
#[ignore = "slow"]
fn invalid_zones_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");

    for zone in ["", "rack 1", &"z".repeat(55)] {
        std::fs::write(&file, format!("zone = {zone:?}")).unwrap();
        let checked = run(&["config", "check", file.to_str().unwrap()]);
        assert!(checked.code != Some(0) && checked.stderr.contains("1 to 54 letters"), "{checked:?}");
    }
}

#[test]
#[ignore = "slow"]
fn p1_rebalance_and_removal_keep_messages_across_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker = single_with_two_shards(&folder, &[]);
    let http = Api::new(&broker.listen.http);
    let listed = |field| column(&http.get("/v1/cluster/shards").json()["shards"], field);

    http.create("jobs", json!({})).fill(3);
    assert!(broker.run(&["topics", "move", "$dlq.jobs", "--shard", "0"]).stderr.contains("move with their topic"));
    assert!(broker.rows(&["topics", "move", "jobs", "--shard", "0"]).starts_with("1\tjobs\t1\t0\tdone\t"));

    let plan = broker.rows(&["shards", "rebalance", "--dry-run"]);
    assert!(plan.starts_with("family\tjobs\t0\t1\t"), "{plan}");
    assert_eq!(listed("topics"), json!([2, 0]));
    assert_eq!(broker.rows(&["shards", "rebalance"]), plan);
    assert_eq!(listed("topics"), json!([1, 1]));

    assert_refused(&broker.run(&["shards", "remove", "0"]), "shard 0 cannot be removed");
    broker.rows(&["shards", "remove", "1", "--no-wait"]);
    broker.kill();
    broker.restart();
    wait_for(LONG, || (!broker.data_dir.join("shards/1").exists()).then_some(()));

    assert_eq!(sorted_payloads(&http.topic("jobs").drain("")), [0, 1, 2]);
    assert_refused(&broker.run(&["shards", "remove", "1"]), "shard 1 does not exist");
    broker.rows(&["shards", "add"]);
    assert_eq!(listed("id"), json!([0, 2]));
}

#[test]
#[ignore = "slow"]
fn canceled_move_reports_its_reason_and_stops_its_plan() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &["--catch-up-bytes-per-s", "16KiB"]);
    broker.rows(&["topics", "create", "large"]);
    broker.rows(&["pub", "large", &"x".repeat(100_000), "--count", "80"]);

    let canceled = |id: &str, command: &[&str]| {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| broker.run(command));
            wait_for(LONG, || broker.metric(&format!(r#"mortarmq_move_copied_bytes{{move="{id}",shard="1"}}"#)));
            assert!(broker.run(&["shards", "list"]).stderr.contains("from shard 1 to shard 0: copying"));

            broker.rows(&["shards", "cancel", id]);
            let done = waiting.join().unwrap();
            assert_eq!(done.code, Some(1), "{done:?}");
            done.stderr
        })
    };
    assert!(canceled("1", &["topics", "move", "large", "--shard", "0"]).contains("aborted: an operator canceled it"));
    assert!(canceled("2", &["shards", "remove", "1"]).contains("shard 1 is incomplete: an operator stopped it"));
    assert_refused(&broker.run(&["shards", "cancel", "9"]), "move 9 does not exist");

    broker.rows(&["shards", "remove", "1", "--no-wait"]);
    assert_refused(&broker.run(&["shards", "rebalance"]), "another rebalance or removal is running");
    broker.rows(&["shards", "cancel", "--plan"]);
    assert_refused(&broker.run(&["shards", "cancel", "--plan"]), "no rebalance or removal is running");

    let described = broker.rows(&["topics", "describe", "large"]);
    assert!(described.contains("\nshard\t1\n") && described.contains("\nfamily\tlarge\n"), "{described}");
}

#[test]
#[ignore = "slow"]
fn topics_that_cannot_join_each_other_are_a_finding() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &["--catch-up-bytes-per-s", "16KiB"]);
    let http = Api::new(&broker.listen.http);
    let findings = || http.get("/v1/findings").expect(200).json()["counts"]["failed_move"].clone();
    broker.rows(&["topics", "create", "new"]);
    for name in ["old", "new"] {
        broker.rows(&["pub", name, &"x".repeat(100_000), "--count", "80"]);
    }

    for (id, topic, beside) in [("1", "new", "old"), ("2", "old", "new")] {
        assert!(findings().is_null(), "the other topic may still be able to move");
        let request = json!({"topic": topic, "beside": beside});
        wait_for(LONG, || (http.post("/v1/cluster/shards/moves", request.clone()).status == 202).then_some(()));
        broker.rows(&["shards", "cancel", id]);
    }
    wait_for(LONG, || (findings() == 1).then_some(()));
    assert!(broker.run(&["doctor"]).stdout.contains("with new, and neither can move: an operator canceled it"));

    http.topic("new").delete();
    wait_for(LONG, || findings().is_null().then_some(()));
}

#[test]
#[ignore = "slow"]
fn moves_need_an_admin_and_hide_other_topics() {
    const MOVES: &str = "/v1/cluster/shards/moves";
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let user = admin.create_user("anna", json!([{"action": "consume", "patterns": ["own"]}]));
    let family = |api: &Api| api.get("/v1/topics/own").expect(200).json()["family"].clone();
    let list = |api: &Api| api.get("/v1/cluster/shards").expect(200).json();

    admin.create("own", json!({}));
    assert!(family(admin).is_null());
    admin.post(MOVES, json!({"topic": "own", "shard": 1})).expect_refused(409, "only one shard");
    admin.post("/v1/cluster/shards", json!({})).expect(202);
    wait_for(LONG, || (list(admin)["shards"][1]["open"] == true).then_some(()));

    admin.create("secret", json!({}));
    admin.post(MOVES, json!({"topic": "own"})).expect_refused(400, "exactly one of shard and beside");
    admin.post(MOVES, json!({"topic": "own", "beside": "typo"})).expect_refused(404, "typo");
    admin.post(MOVES, json!({"topic": "secret", "beside": "own"})).expect(202);
    wait_for(LONG, || (family(admin) == json!(["own", "secret"])).then_some(()));
    assert_eq!([family(&user), list(&user)["moves"][0]["topics"].clone()], [json!(["own"]), json!([])]);

    user.post(MOVES, json!({"topic": "own", "shard": 1})).expect(403);
    user.post("/v1/cluster/shards/rebalance", json!({"dry_run": true})).expect(403);
    for path in ["1", "plan", "moves/1"] {
        user.delete(&format!("/v1/cluster/shards/{path}")).expect(403);
    }

    admin.post(MOVES, json!({"topic": "secret", "shard": 1, "untie": true})).expect(202);
    wait_for(LONG, || (family(admin) == json!(["own"])).then_some(()));
}

#[test]
#[ignore = "slow"]
fn missing_replicas_and_a_leaderless_shard_are_named() {
    let mut machines = Machines::with_two_shards();
    machines.nodes[0].rows(&["topics", "create", "new"]);
    let doctor = |machines: &Machines| machines.nodes[0].run(&["doctor"]).stdout;
    wait_for(LONG, || doctor(&machines).contains("all 2 shards have their replicas").then_some(()));

    machines.wipe(4);
    machines.launch(&[4], &[0, 4], true);
    let finding = "shard 1 has 2 of 3 replicas: node 4 has lost its data";
    let said = wait_for(LONG, || Some(doctor(&machines)).filter(|said| said.contains(finding)));
    assert!(said.contains("members readmit 4") && !said.contains("start node 4"), "{said}");
    assert!(machines.rows(&["shards", "list"]).ends_with("\t1\t4\t1\n"));
    let leader = &machines.nodes[machines.leader_of(1)];
    assert_eq!(leader.metric(r#"mortarmq_shard_missing_replicas{shard="1"}"#), Some(1));

    machines.kill(&[3]);
    let list = wait_for(LONG, || Some(machines.nodes[0].run(&["topics", "list"])).filter(|list| list.code != Some(0)));
    assert!(list.stderr.contains("shard 1 has no leader") && list.stderr.contains("--partial"), "{list:?}");
    let list = machines.nodes[0].run(&["topics", "list", "--partial"]);
    assert!(list.stdout.starts_with("old\t") && list.stderr.contains("lacks the topics of shard 1"), "{list:?}");
    assert!(
        machines.nodes[0].run(&["shards", "list"]).stdout.ends_with("\t-\n"),
        "only a leader can count its replicas"
    );
    let deletion = machines.nodes[0].run(&["topics", "delete", "new", "--yes"]);
    assert!(deletion.stderr.contains("shard 1 has no leader"), "{deletion:?}");
    assert_refused(&machines.nodes[0].run(&["members", "remove", "3", "--yes"]), "shard 1 has lost its majority");
    assert_refused(&machines.nodes[0].run(&["topics", "move", "old", "--shard", "1"]), "shard 1 has lost its majority");
}

#[test]
#[ignore = "slow"]
fn doctor_replaces_a_node_of_shard_0_with_members_replace() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    machines.rows(&["shards", "add"]);
    machines.kill(&[2]);

    let doctor = || Some(machines.nodes[0].run(&["doctor"]).stdout);
    let said = wait_for(LONG, || doctor().filter(|said| said.contains("shard 0 has 2 of 3 replicas")));
    assert!(said.contains("members replace 2 NODE") && !said.contains("shards move 0"), "{said}");
}

#[test]
#[ignore = "slow"]
fn voters_grow_beside_further_shards() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    machines.rows(&["shards", "add"]);
    machines.launch(&[3, 4], &[0, 1, 2, 3, 4], true);

    let addresses =
        [3, 4].map(|node| &machines.nodes[node].listen).map(|it| ["--peer", &it.peer, "--client", &it.client]);
    machines.rows(&[&["members", "add", "3", "4", "--voter"], addresses.as_flattened()].concat());
    machines.wait_for_voters(&[0, 1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn rebalance_and_doctor_name_a_family_that_cannot_be_split() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &[]);
    broker.rows(&["exchanges", "create", "events", "--type", "fanout"]);
    for name in ["a", "b", "c", "d"] {
        broker.rows(&["topics", "create", name]);
        broker.rows(&["exchanges", "bind", "events", "--topic", name]);
    }

    let expected = r#"its 4 topics are tied by the exchange "events""#;
    assert!(broker.run(&["shards", "rebalance", "--dry-run"]).stderr.contains(expected));
    assert!(broker.run(&["doctor"]).stdout.contains(expected));
}
