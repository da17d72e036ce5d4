//! Backup and restore of a cluster with several shards.

use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Weak};

use serde_json::json;

use super::{files_under, numbers, restore, sizes};
use crate::cluster::LONG;
use crate::cluster::load::Load;
use crate::cluster::machines::Machines;
use crate::cluster::shards::single_with_two_shards;
use crate::http::client::{Api, column};
use crate::support::{Broker, Done, mortarmq, run, wait_for};

pub(super) fn assert_fails(done: &Done, reason: &str) {
    assert!(done.code == Some(1) && done.stderr.contains(reason), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn p1_restored_shards_grow_again() {
    let mut original = Machines::with_two_shards();
    let load = Load::start_on(&original, &original.nodes[0].client_addr);
    original.nodes[0].rows(&["pub", "old", &"x".repeat(50_000), "--count", "60"]);
    let backup = original.path("backup");

    // Shard 1 loses its pin while shard 0 is downloaded.
    let args = ["backup", &backup, "--max-rate", "1MiB", "--admin", &original.nodes[0].admin_addr];
    let running = mortarmq().args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for(LONG, || Path::new(&backup).join("topics").exists().then_some(()));
    original.restart(original.leader_of(1));
    let first = Done::of(running.wait_with_output().unwrap());
    assert!(first.code == Some(0) && first.stderr.contains("; continuing"), "{first:?}");

    load.go_on();
    let confirmed = load.confirmed();
    let update = original.nodes[3].rows(&["backup", &backup]);
    let rows: Vec<&str> = update.lines().collect();
    assert!(rows[0].ends_with("\t0") && rows[1].ends_with("\t1") && sizes(rows[0]).1 < 100_000, "{update}");
    drop(load);
    original.kill(&[0, 1, 2, 3, 4]);

    let mut machines = Machines::idle();
    let restored = restore(&backup, &machines.path("node0"));
    assert!(restored.code == Some(0) && restored.stdout.lines().count() == 2, "{restored:?}");
    assert_eq!(run(&["verify", &machines.path("node0")]).code, Some(0));

    machines.launch(&[0, 1, 2], &[0, 1, 2], true);
    machines.wait_until_ready(&[0]);
    machines.nodes[0].rows(&["members", "add", "1", "2"]);
    wait_for(LONG, || (machines.run(&["shards", "list"]).stdout.matches("\t0,1,2\t").count() == 2).then_some(()));

    machines.kill(&[0]);
    let survivor = &machines.nodes[machines.leader()];
    wait_for(LONG, || (survivor.run(&["balance"]).code == Some(0)).then_some(()));
    assert!(numbers(survivor).is_superset(&(1..=confirmed).collect()));
    for topic in ["new-in-0", "new-in-1"] {
        survivor.rows(&["topics", "create", topic]);
    }
}

#[test]
#[ignore = "slow"]
fn p1_survivors_of_different_shards_are_restored_together() {
    let mut machines = Machines::with_two_shards();
    machines.kill(&[2]);
    wait_for(LONG, || (machines.nodes[0].run(&["topics", "list"]).code == Some(0)).then_some(()));
    machines.nodes[0].rows(&["topics", "create", "new"]);
    machines.nodes[0].rows(&["pub", "new", "confirmed"]);
    machines.kill(&[0, 1, 3, 4]);

    let source = machines.path("node0");
    assert_fails(&restore(&source, &machines.path("first")), "the source lacks shard 1");
    assert_fails(&restore(&machines.path("node3"), &machines.path("second")), "lacks shard 0");

    let shards = |node| machines.data(node).join("shards");
    std::fs::rename(shards(2), shards(0)).unwrap();
    assert_fails(&restore(&source, &machines.path("third")), "are from different times");

    std::fs::remove_dir_all(shards(0)).unwrap();
    std::fs::rename(shards(3), shards(0)).unwrap();
    let restored = restore(&source, &machines.path("whole"));
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert!(Broker::start(machines.path("whole").as_ref()).rows(&["peek", "new"]).contains("confirmed"));
}

#[test]
#[ignore = "slow"]
fn p11_partial_backups_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &[]);
    let http = Api::new(&broker.admin_addr);
    http.create("jobs", json!({"partitions": 1})).fill(1);

    // More requests than a leader has pins.
    for _ in 0..9 {
        http.post("/v1/backups", json!({})).expect_refused(400, "this client would save only one");
    }
    http.delete("/v1/backups/1-1?shard=7").expect_refused(400, "shard 7");

    let [backup, target] = ["backup", "restored"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    broker.rows(&["backup", &backup]);
    let files = files_under(&Path::new(&backup).join("shards/1"));
    assert!(files.len() >= 3, "{files:?}");

    for file in files {
        let contents = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        assert!(run(&["verify", &backup]).stdout.starts_with(file.to_str().unwrap()));
        assert_fails(&restore(&backup, &target), file.to_str().unwrap());
        std::fs::write(&file, contents).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn p11_verify_reports_a_lost_replica() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker = single_with_two_shards(&folder, &[]);
    broker.stop();
    let verify = || run(&["verify", broker.data_dir.to_str().unwrap()]);
    assert_eq!(verify().code, Some(0));

    let replica = broker.data_dir.join("shards/1");
    std::fs::remove_dir_all(&replica).unwrap();
    let without_directory = verify();
    std::fs::create_dir(&replica).unwrap();

    for done in [without_directory, verify()] {
        assert!(done.code == Some(1) && done.stdout.contains("replica of shard 1 is missing"), "{done:?}");
    }
}

#[test]
#[ignore = "slow"]
fn backups_succeed_while_instructions_keep_coming() {
    let folder = tempfile::tempdir().unwrap();
    let broker = single_with_two_shards(&folder, &[]);
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();

    let change_defaults = |running: Weak<()>| {
        let http = Api::new(&broker.admin_addr);
        for lease_ms in (10_000..).take_while(|_| running.strong_count() > 0) {
            http.send("PATCH", "/v1/defaults", json!({"lease_ms": lease_ms}).to_string()).expect(200);
        }
    };

    std::thread::scope(|scope| {
        let running = Arc::new(());
        for _ in 0..4 {
            let running = Arc::downgrade(&running);
            scope.spawn(|| change_defaults(running));
        }

        for round in 0..20 {
            broker.rows(&["backup", &path("backup")]);
            let restored = restore(&path("backup"), &path("restored"));
            assert_eq!(restored.code, Some(0), "round {round}: {restored:?}");
            std::fs::remove_dir_all(path("restored")).unwrap();
        }
    });
}

#[test]
#[ignore = "slow"]
fn p1_restore_aborts_a_move_that_can_then_be_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let original = single_with_two_shards(&folder, &["--catch-up-bytes-per-s", "200KiB"]);
    let topics = ["new", "old"];
    original.rows(&["topics", "create", "new"]);
    let leases = topics.map(|topic| {
        original.rows(&["pub", topic, &"x".repeat(50_000), "--count", "240"]);
        Api::new(&original.http_addr).topic(topic).take("lease_ms=600000")
    });

    let attach = ["topics", "attach", "old", "new"];
    let shards = |broker: &Broker| Api::new(&broker.admin_addr).get("/v1/cluster/shards").json();
    assert_ne!(original.run(&attach).code, Some(0), "the copy outlasts the request");
    wait_for(LONG, || shards(&original)["moves"][0]["copied_bytes"].as_u64().filter(|bytes| *bytes > 0));

    let first = restored_copy(&original, "first");
    wait_for(LONG, || shards(&first).to_string().contains("the cluster was restored").then_some(()));
    assert_eq!(column(&shards(&first)["shards"], "topics"), json!([1, 1]));
    wait_for(LONG, || (first.run(&attach).code == Some(0)).then_some(()));

    let second = restored_copy(&first, "second");
    for (topic, lease) in topics.into_iter().zip(&leases) {
        assert!(second.rows(&["peek", topic]) == original.rows(&["peek", topic]), "{topic} differs");
        Api::new(&second.http_addr).topic(topic).settle(lease, "").expect(204);
    }
}

#[test]
#[ignore = "slow"]
fn p1_backups_span_the_removal_of_a_shard() {
    let folder = tempfile::tempdir().unwrap();
    let original = single_with_two_shards(&folder, &["--disk-reserve-bytes", "0"]);
    original.rows(&["shards", "add"]);
    let topics: Vec<String> = (0..24).map(|number| format!("jobs-{number}")).collect();
    for topic in &topics {
        Api::new(&original.http_addr).create(topic, json!({"partitions": 1})).fill(2);
    }

    // Restores are slow, so they wait until the removal is over.
    original.rows(&["shards", "remove", "1", "--no-wait"]);
    let mut backups = Vec::new();
    wait_for(LONG, || {
        let backup = format!("{}-{}", original.data_dir(), backups.len());
        let shards = original.rows(&["backup", &backup]).lines().count();
        backups.push(backup);
        (shards == 2).then_some(())
    });

    for backup in backups.iter().rev().step_by(backups.len().div_ceil(4)) {
        let target = format!("{backup}-restored");
        let done = restore(backup, &target);
        assert_eq!(done.code, Some(0), "{done:?}");

        let restored = Broker::start_with(target.as_ref(), &["--disk-reserve-bytes", "0"]);
        assert_eq!(restored.rows(&["topics", "list"]).lines().count(), topics.len() + 1);
        for topic in &topics {
            assert_eq!(restored.rows(&["peek", topic]).lines().count(), 2, "{topic} in {backup}");
        }
    }
}

fn restored_copy(broker: &Broker, name: &str) -> Broker {
    let backup = format!("{}-backup", broker.data_dir());
    broker.rows(&["backup", &backup]);

    let target = broker.data_dir.with_file_name(name);
    let restored = restore(&backup, target.to_str().unwrap());
    assert_eq!(restored.code, Some(0), "{restored:?}");
    Broker::start_with(&target, &["--disk-reserve-bytes", "0"])
}
