//! Recovery of one shard in a running cluster, and the restore of a cluster one shard at a time.

use super::shards::assert_fails;
use crate::cluster::LONG;
use crate::cluster::machines::Machines;
use crate::http::client::Api;
use crate::support::{Broker, Done, run, wait_for};

fn restore_shard(source: &str, shard: &str, target: &str, flags: &[&str]) -> Done {
    run(&[&["restore", source, "--shard", shard, "--data-dir", target], flags].concat())
}

fn eventually(broker: &Broker, args: &[&str]) -> String {
    wait_for(LONG, || Some(broker.run(args)).filter(|done| done.code == Some(0))).stdout
}

fn create_in_shard_1(broker: &Broker, topic: &str) {
    broker.rows(&["topics", "create", topic]);
    broker.rows(&["topics", "move", topic, "--shard", "1"]);
    broker.rows(&["pub", topic, "early"]);
}

/// Chooses a node for shard 1, and kills it once it knows.
fn recover_on(machines: &mut Machines, node: usize) {
    eventually(&machines.nodes[0], &["shards", "recover", "1", &node.to_string(), "--force"]);

    let http = machines.http(node);
    wait_for(LONG, || http.get("/readyz").json().to_string().contains("restore --shard 1").then_some(()));
    machines.kill(&[node]);
}

fn wait_for_replicas(machines: &Machines) {
    let is_whole = |row: &str| row.split('\t').nth(2).unwrap().split(',').count() == 3 && row.ends_with("\t0\t\t0");
    wait_for(LONG, || eventually(&machines.nodes[0], &["shards", "list"]).lines().all(is_whole).then_some(()));
}

#[test]
#[ignore = "slow"]
fn p1_shard_continues_from_its_survivor() {
    let mut machines = Machines::with_two_shards();
    create_in_shard_1(&machines.nodes[0], "jobs");
    let lease = machines.http(0).topic("jobs").take("lease_ms=600000");

    let recover = ["shards", "recover", "1", "2", "--force"];
    assert_eq!(machines.nodes[0].run(&recover[..4]).code, Some(2));
    for node in &machines.nodes[..5] {
        assert!(node.run(&recover).stderr.contains("needs no recovery"));
    }

    machines.kill(&[3]);
    eventually(&machines.nodes[0], &["pub", "jobs", "late"]);
    machines.kill(&[4]);
    wait_for(LONG, || machines.nodes[0].run(&recover).stderr.contains("may be electing").then_some(()));
    recover_on(&mut machines, 2);
    eventually(&machines.nodes[0], &["pub", "old", "unaffected"]);

    let dir = machines.path("node2");
    assert_fails(&restore_shard(&dir, "1", &machines.path("node3"), &[]), "that waits for shard 1");
    for file in ["identity", "tables"].map(|name| format!("{dir}/{name}")) {
        let intact = std::fs::read(&file).unwrap();
        std::fs::write(&file, &intact[..intact.len() / 2]).unwrap();
        assert_fails(&restore_shard(&dir, "1", &dir, &[]), &file);
        std::fs::write(&file, intact).unwrap();
    }

    let restored = restore_shard(&dir, "1", &dir, &[]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_fails(&restore_shard(&dir, "1", &dir, &[]), "restored already");
    assert_eq!(run(&["verify", &dir]).code, Some(0));

    machines.nodes[2].spawn();
    wait_for_replicas(&machines);
    machines.nodes[0].rows(&["members", "remove", "3", "4"]);

    machines.kill(&[2]);
    eventually(&machines.nodes[0], &["pub", "jobs", "after"]);
    let stored = eventually(&machines.nodes[1], &["peek", "jobs"]);
    assert!(["early", "late", "after"].iter().all(|value| stored.contains(value)), "{stored}");
    machines.http(0).topic("jobs").settle(&lease, "").expect(204);
}

#[test]
#[ignore = "slow"]
fn p1_old_backup_of_a_shard_yields_to_the_table() {
    let mut machines = Machines::with_two_shards();
    let backup = machines.path("backup");
    let first = &machines.nodes[0];
    ["kept", "moved", "deleted"].iter().for_each(|topic| create_in_shard_1(first, topic));
    first.rows(&["backup", &backup]);

    first.rows(&["topics", "move", "moved", "--shard", "0"]);
    first.rows(&["topics", "delete", "deleted"]);
    create_in_shard_1(first, "later");
    let http = machines.http(0);
    let partition = first.rows(&["peek", "kept"])[..1].to_owned();
    let enqueue = || {
        let stored = http.topic("kept").produce(&format!("partition={partition}"), "1").expect(202);
        assert_eq!(stored.header("mortar-offset"), Some("1"));
        stored.header("mortar-id").unwrap().to_owned()
    };
    let kept_job = http.topic("kept").get(&format!("/jobs/{partition}/0")).json()["id"].as_str().unwrap().to_owned();
    let lost_job = enqueue();
    (0..200).for_each(|_| http.topic("kept").fill(1));
    first.rows(&["backup", &machines.path("newer")]);

    // The lost replicas reach a higher epoch than the restored one will have.
    for node in ["2", "3", "4", "3"] {
        eventually(first, &["leader", "transfer", node, "--shard", "1"]);
    }
    machines.kill(&[3, 4]);
    recover_on(&mut machines, 1);

    let dir = machines.path("node1");
    assert_fails(&restore_shard(&machines.path("empty"), "1", &dir, &["--allow-damage"]), "neither a backup");
    assert_fails(&restore_shard(&backup, "1", &dir, &[]), "later is missing");
    let restored = restore_shard(&backup, "1", &dir, &["--allow-damage"]);
    assert!(restored.stderr.contains("left out moved") && restored.stderr.contains("left out deleted"), "{restored:?}");

    // The old majority returns after all.
    [3, 4, 1].into_iter().for_each(|node| machines.nodes[node].spawn());
    wait_for_replicas(&machines);
    assert_fails(&machines.nodes[0].run(&["backup", &machines.path("newer")]), "a later state of shard 1");

    let is_kept = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with("1.abandoned-");
    for node in 2..5 {
        wait_for(LONG, || machines.data(node).join("shards").read_dir().unwrap().flatten().any(is_kept).then_some(()));
    }

    for node in &machines.nodes[..5] {
        assert_eq!(eventually(node, &["peek", "kept"]).lines().count(), 1);
        assert_eq!(eventually(node, &["topics", "list"]).lines().count(), 3);
    }

    // A new message gets the position of a lost one, but not its id, also after a move and a restart.
    let new_job = enqueue();
    for node in &machines.nodes[..5] {
        let row = node.rows(&["pub", "kept", "x", "--show-id"]);
        let id = row.trim_end().rsplit('\t').next().unwrap();
        http.get(&format!("/v1/jobs/{id}")).expect(200);

        let pending = node.rows(&["jobs", "list", "kept", "--state", "pending"]);
        assert!(pending.lines().any(|row| row.starts_with(id) && row.ends_with("\tx")), "{pending}");
    }
    machines.nodes[0].rows(&["topics", "move", "kept", "--shard", "0"]);
    machines.nodes[0].stop();
    machines.nodes[0].spawn();
    eventually(&machines.nodes[0], &["peek", "kept"]);
    for (job, status) in [(kept_job, 200), (lost_job, 404), (new_job, 200)] {
        assert_eq!(
            wait_for(LONG, || Some(http.get(&format!("/v1/jobs/{job}")).status).filter(|status| *status != 503)),
            status,
            "{job}"
        );
    }

    create_in_shard_1(&machines.nodes[0], "later");
    machines.nodes[0].rows(&["topics", "move", "moved", "--shard", "1"]);
    assert!(machines.nodes[0].rows(&["peek", "moved"]).contains("early"));
}

#[test]
#[ignore = "slow"]
fn shard_without_any_data_can_be_given_up() {
    let mut machines = Machines::with_two_shards();
    create_in_shard_1(&machines.nodes[0], "jobs");

    // This leaves node 1 with a replica that never gets any data: it cannot start until its shard has lost the majority.
    let obstacle = machines.data(1).join("shards");
    std::fs::write(&obstacle, "").unwrap();
    machines.nodes[0].rows(&["shards", "move", "1", "3", "1", "--no-wait"]);
    machines.kill(&[3, 4]);
    std::fs::remove_file(obstacle).unwrap();
    wait_for(LONG, || machines.data(1).join("shards/1").exists().then_some(()));

    let on_dead_node = ["shards", "recover", "1", "4", "--force"];
    wait_for(LONG, || machines.nodes[0].run(&on_dead_node).stderr.contains("node 4 is not running").then_some(()));
    recover_on(&mut machines, 1);

    let dir = machines.path("node1");
    assert_fails(&restore_shard(&dir, "1", &dir, &[]), "would lose data");
    assert!(restore_shard(&dir, "1", &dir, &["--allow-damage"]).stderr.contains("warning: topic or exchange jobs"));

    machines.nodes[1].spawn();
    wait_for_replicas(&machines);
    create_in_shard_1(&machines.nodes[0], "jobs");
    assert_eq!(machines.nodes[0].rows(&["peek", "jobs"]).lines().count(), 1);
}

#[test]
#[ignore = "slow"]
fn p1_backup_is_restored_one_shard_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let original = crate::cluster::shards::single_with_two_shards(&folder, &[]);
    create_in_shard_1(&original, "jobs");
    let lease = Api::new(&original.http_addr).topic("jobs").take("lease_ms=600000");

    let mut machines = Machines::idle();
    let backup = machines.path("backup");
    original.rows(&["backup", &backup]);
    create_in_shard_1(&original, "later");
    original.rows(&["backup", &machines.path("newer")]);
    assert_eq!(restore_shard(&backup, "0", &machines.path("node0"), &[]).code, Some(0));
    assert!(!machines.data(0).join("shards").exists());

    machines.launch(&[0, 1, 2], &[0, 1, 2], true);
    eventually(&machines.nodes[0], &["members", "add", "1", "2"]);
    recover_on(&mut machines, 2);
    assert_fails(&restore_shard(&machines.path("newer"), "1", &machines.path("node2"), &[]), "later is newer than");
    assert_eq!(restore_shard(&backup, "1", &machines.path("node2"), &[]).code, Some(0));

    machines.nodes[2].spawn();
    wait_for_replicas(&machines);
    assert_eq!(eventually(&machines.nodes[1], &["peek", "jobs"]), original.rows(&["peek", "jobs"]));
    machines.http(1).topic("jobs").settle(&lease, "").expect(204);
}
