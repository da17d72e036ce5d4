//! Backup and restore with real processes: under load, through a failover, with damage, and from one surviving node.

mod recovery;
mod shards;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use mortarmq_testbed::workload::id_of;
use serde_json::json;

use super::LONG;
use super::load::Load;
use super::machines::Machines;
use crate::pages::runbook_commands;
use crate::support::{Broker, Done, broker_with_topic, mortarmq, run, wait_for};

/// The size of a backup, and the bytes that its command downloaded.
fn sizes(row: &str) -> (u64, u64) {
    let cells: Vec<&str> = row.trim_end().split('\t').collect();
    (cells[3].parse().expect("a number"), cells[4].parse().expect("a number"))
}

fn restore(source: &str, target: &str) -> Done {
    run(&["restore", source, "--data-dir", target])
}

/// Only a node with a credential creates a user, so a follower gets one for that time.
fn store_user(machines: &mut Machines) {
    let follower = (machines.leader() + 1) % 3;
    let restart = |machines: &mut Machines, password| {
        machines.nodes[follower].set_env("MORTARMQ_ADMIN_PASSWORD", password);
        machines.nodes[follower].kill();
        machines.nodes[follower].spawn();
        machines.wait_until_ready(&[follower]);
    };

    restart(machines, "a password");
    let grants = json!([{"action": "produce", "patterns": ["orders"]}]);
    machines.http(follower).login("admin", "a password").create_user("ada", grants);
    restart(machines, "none");
}

/// The numbers that the load has published, as a node has them.
fn numbers(broker: &Broker) -> BTreeSet<u64> {
    let rows = broker.rows(&["sub", "load", "--ack", "--group", "audit", "--timeout", "1s"]);
    let number = |row: &str| id_of(row.rsplit('\t').next()?.as_bytes())?.parse().ok();
    rows.lines().map(|row| number(row).expect("a number")).collect()
}

#[test]
#[ignore = "slow"]
fn p1_p9_a_backup_under_load_restores_everything_and_the_next_copies_only_new_data() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    store_user(&mut machines);
    let leader = machines.leader();
    let follower = (leader + 1) % 3;
    let node = &machines.nodes[follower];
    node.rows(&["topics", "create", "orders", "--partitions", "1", "--set", "max_attempts=7"]);
    assert_eq!(node.run_with_stdin(&["schemas", "set", "orders", "-"], br#"{"type":"string"}"#).code, Some(0));
    node.rows(&["pub", "orders", &format!("\"{}\"", "x".repeat(50_000)), "--count", "60"]);
    node.rows(&["sub", "orders", "--group", "billing", "--count", "1", "--exec", "echo no such customer >&2; exit 65"]);
    node.rows(&["defaults", "set", "lease_ms=12345"]);
    let views: [&[&str]; 6] = [
        &["topics", "describe", "orders"],
        &["schemas", "get", "orders"],
        &["users", "list"],
        &["dlq", "list", "orders"],
        &["defaults", "show"],
        &["balance", "orders"],
    ];
    let mut expected = views.map(|view| node.rows(view));
    let (load, backup) = (Load::start(&machines), machines.path("backup"));

    // The leader dies while the first run is downloading.
    let args = ["backup", &backup, "--max-rate", "1MiB", "--admin", &machines.admins()];
    let running = mortarmq().args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
    wait_for(LONG, || std::fs::read_dir(Path::new(&backup).join("topics")).ok()?.next().map(drop));
    machines.crash_leader();
    let first = Done::of(running.wait_with_output().expect("it ends"));
    assert!(first.code == Some(0) && first.stderr.contains("; continuing"), "{first:?}");
    load.go_on();
    let confirmed = load.confirmed();
    let ((before, _), (after, downloaded)) = (sizes(&first.stdout), sizes(&machines.rows(&["backup", &backup])));
    assert!(before > 3_000_000 && downloaded < after - before + 100_000, "{before}, {after}, {downloaded}");
    load.check(&machines);

    let (target, verified) = (machines.path("restored"), run(&["verify", &backup]));
    let restored = restore(&backup, &target);
    assert!(
        verified.code == Some(0) && restored.code == Some(0) && restored.stderr.contains("(P1, P10)"),
        "{restored:?}"
    );
    let broker = Broker::start(Path::new(&target));
    // The partition's row names its leader, which is now the only node.
    expected[0] = expected[0].replace(&format!("\n0\t{leader}\t"), "\n0\t0\t");
    assert_eq!(views.map(|view| broker.rows(view)), expected);
    assert!(numbers(&broker).is_superset(&(1..=confirmed).collect()));
    assert!(broker.run(&["balance"]).stderr.starts_with("balanced"));
    let other = broker.run(&["backup", &backup]);
    assert!(other.code == Some(1) && other.stderr.contains("a backup of another cluster"), "{other:?}");
}

#[test]
#[ignore = "slow"]
fn p1_the_directory_of_one_survivor_becomes_a_cluster_that_can_grow_again() {
    let mut machines = Machines::founded_by(&[3, 4, 5]);
    let load = Load::start(&machines);
    machines.crash_leader();
    load.go_on();
    let (leader, confirmed) = (machines.leader(), load.confirmed());
    let (survivor, target) = (machines.path(&format!("node{leader}")), machines.path("node0"));
    assert!(restore(&survivor, &target).stderr.contains("is in use"));
    drop(load);
    machines.kill(&[3, 4, 5]);
    let commands = runbook_commands("RB-8-majority-lost");
    let fill_in = |word: &String| word.replace("DATA_DIR", &survivor).replace("NEW_DIR", &target);
    let restored = mortarmq().args(commands[0].iter().map(fill_in)).output().expect("it runs");
    assert!(restored.status.success(), "{restored:?}");
    let epoch = String::from_utf8_lossy(&restored.stdout).trim_end().split('\t').nth(3).and_then(|it| it.parse().ok());
    assert!(epoch >= Some(2_u64), "the log ends after the failover: {restored:?}");
    machines.launch(&[0, 1, 2], &[0, 1, 2], true);
    machines.wait_until_ready(&[0]);
    for command in &commands[1..] {
        let addresses = [("MORTARMQ_SERVER", machines.servers()), ("MORTARMQ_ADMIN", machines.admins())];
        let done = mortarmq().args(command).envs(addresses).output().expect("it runs");
        assert!(done.status.success(), "{command:?}: {done:?}");
    }
    machines.kill(&[0]);
    assert!(numbers(&machines.nodes[machines.leader()]).is_superset(&(1..=confirmed).collect()));
}

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}

#[test]
#[ignore = "slow"]
fn p11_a_damaged_backup_is_refused_by_name_and_no_directory_with_data_is_written() {
    let (folder, mut broker) = broker_with_topic(&[]);
    let path = |name: &str| folder.path().join(name).to_str().expect("text").to_owned();
    let (backup, target) = (path("backup"), path("restored"));
    broker.rows(&["pub", "orders", "first"]);
    broker.rows(&["backup", &backup]);
    for file in files_under(Path::new(&backup)).into_iter().filter(|file| !file.ends_with("lock")) {
        let original = std::fs::read(&file).expect("it is there");
        let flipped: Vec<u8> = original.iter().map(|byte| byte ^ 1).collect();
        for damaged in [Some(&flipped[..]), Some(&original[..original.len() - 1]), None] {
            damaged.map_or_else(|| std::fs::remove_file(&file), |bytes| std::fs::write(&file, bytes)).expect("changed");
            let (refused, name) = (restore(&backup, &target), file.to_str().expect("text"));
            assert!(refused.code == Some(1) && refused.stderr.contains(name), "{name}: {refused:?}");
            assert!(run(&["verify", &backup]).stdout.starts_with(name));
            assert_eq!(files_under(Path::new(&target)), [Path::new(&target).join("lock")]);
        }
        std::fs::write(&file, original).expect("written");
    }

    std::fs::create_dir(path("notes")).and_then(|()| std::fs::write(path("notes/todo"), "")).expect("written");
    for dir in [path("notes"), broker.data_dir()] {
        assert!(broker.run(&["backup", &dir]).stderr.contains("is not empty"));
    }
    broker.kill();
    for dir in [path("notes"), broker.data_dir(), backup.clone()] {
        let (before, refused) = (files_under(Path::new(&dir)), restore(&backup, &dir));
        assert!(refused.code == Some(1) && refused.stderr.contains("is not empty"), "{refused:?}");
        assert_eq!(files_under(Path::new(&dir)), before);
    }
    assert!(restore(&path("notes"), &target).stderr.contains("neither a backup nor the data of a node"));
    let mut of_backup = Broker::spawn_with(Path::new(&backup), &[]);
    assert!(of_backup.wait_for_end() == Some(1) && of_backup.log_since_start().contains("use mortarmq restore"));
    assert_eq!(restore(&backup, &target).code, Some(0));
}

/// Creates a topic `KIND-FAULT` for each way to damage a file, with the messages `m1` to `m3` and their history.
fn create_topics_to_damage(broker: &Broker) -> Vec<String> {
    let mut topics = vec!["all-missing".to_owned()];
    for kind in ["segment", "index", "ledger"] {
        topics.extend(["header", "flipped", "truncated", "missing"].map(|fault| format!("{kind}-{fault}")));
    }

    for topic in &topics {
        broker.rows(&["topics", "create", topic, "--partitions", "1"]);
        broker.rows(&["pub", topic, "m{n}", "--count", "3"]);
        broker.rows(&["sub", topic, "--ack", "--group", "earlier", "--count", "3"]);
    }
    topics
}

fn damage_topics(dir: &str, topics: &[String]) {
    let mut files = files_under(&Path::new(dir).join("topics"));
    files.sort();
    assert_eq!(files.len(), 3 * topics.len());

    for (topic, files) in topics.iter().zip(files.chunks(3)) {
        let (kind, fault) = topic.split_once('-').expect("two parts");
        for file in files.iter().filter(|file| kind == "all" || file.extension() == Some(kind.as_ref())) {
            let mut bytes = std::fs::read(file).expect("read");
            let last = bytes.len() - 1;
            match fault {
                "header" => bytes[0] ^= 1,
                "flipped" => bytes[last] ^= 1,
                _ => bytes.truncate(last - 7),
            }
            if fault == "missing" { std::fs::remove_file(file) } else { std::fs::write(file, bytes) }.expect("damaged");
        }
    }
}

/// Checks that a new group receives every message that was readable, and a new one.
fn assert_salvaged(broker: &Broker, topics: &[String]) {
    for topic in topics {
        let expected: &[&str] = match topic.as_str() {
            "all-missing" | "segment-missing" => &["new"],
            "segment-flipped" | "segment-truncated" => &["m1", "m2", "new"],
            _ => &["m1", "m2", "m3", "new"],
        };
        broker.rows(&["pub", topic, "new"]);

        let rows = broker.rows(&[
            "sub",
            topic,
            "--ack",
            "--group",
            "later",
            "--count",
            &expected.len().to_string(),
            "--timeout",
            "30s",
        ]);
        let mut values: Vec<&str> = rows.lines().filter_map(|row| row.rsplit('\t').next()).collect();
        values.sort_unstable();
        assert_eq!(values, expected, "{topic}");
    }
}

#[test]
#[ignore = "slow"]
fn p11_damaged_partitions_are_salvaged() {
    let mut machines = Machines::idle();
    let [data, earlier, partial] = ["single", "earlier", "partial"].map(|name| machines.path(name));
    let mut broker = Broker::start_with(data.as_ref(), &["--disk-reserve-bytes", "0"]);
    let topics = create_topics_to_damage(&broker);
    broker.rows(&["backup", &earlier]);
    damage_topics(&data, &topics);

    let loss =
        "(topic segment-flipped, partition 0) is damaged or missing: unreadable messages among sequences 1 to 3: 1";
    let saved = broker.run(&["backup", &partial]);
    assert!(saved.code == Some(1) && saved.stderr.contains(loss), "{saved:?}");
    assert_eq!(run(&["verify", &partial]).stdout.matches("already damaged on the node").count(), 12);
    broker.rows(&["backup", &earlier]);
    assert_eq!(run(&["verify", &earlier]).code, Some(0), "an update keeps its intact copies");
    broker.kill();

    damage_topics(&earlier, &topics);
    let sources: [(&[&str], &str); 3] =
        [(&[&partial], "first"), (&[&earlier, "--allow-damage"], "second"), (&[&data], "node0")];
    for (source, target) in sources {
        let restored = run(&[&["restore", "--data-dir", &machines.path(target)], source].concat());
        assert!(restored.code == Some(0) && restored.stderr.contains(loss), "{restored:?}");
        assert!(
            restored.stderr.contains("index-missing, partition 0) is damaged or missing: it was rebuilt without loss")
        );
    }
    for target in ["first", "second"] {
        assert_salvaged(&Broker::start_with(machines.path(target).as_ref(), &["--disk-reserve-bytes", "0"]), &topics);
    }

    // Other nodes can catch up from salvaged files.
    machines.launch(&[0, 1, 2], &[0, 1, 2], true);
    machines.wait_until_ready(&[0]);
    machines.nodes[0].rows(&["members", "add", "1", "2"]);
    machines.kill(&[0]);
    assert_salvaged(&machines.nodes[machines.leader()], &topics);
}

#[test]
#[ignore = "slow"]
fn p1_rebuilding_survivor_is_restored() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    let survivor = machines.leader();
    let leader = &machines.nodes[survivor];
    leader.rows(&["topics", "create", "orders", "--partitions", "1"]);
    leader.rows(&["pub", "orders", "checkpointed"]);
    leader.rows(&["backup", &machines.path("backup")]);
    leader.rows(&["pub", "orders", "journaled"]);
    machines.kill(&[0, 1, 2]);

    let data = machines.data(survivor);
    let index = files_under(&data).into_iter().find(|file| file.extension() == Some("index".as_ref()));
    std::fs::remove_file(index.expect("an index")).expect("removed");
    machines.nodes[survivor].spawn();
    wait_for(LONG, || {
        (data.join("repairing").exists() && machines.nodes[survivor].get("/readyz").is_ok()).then_some(())
    });
    machines.kill(&[survivor]);

    let target = machines.path("restored");
    let restored = restore(&machines.nodes[survivor].data_dir(), &target);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    let rows = Broker::start_with(target.as_ref(), &["--disk-reserve-bytes", "0"]).rows(&["peek", "orders"]);
    assert!(rows.contains("checkpointed") && rows.contains("journaled"), "{rows}");
}

#[test]
#[ignore = "slow"]
fn the_backup_routes_serve_only_pinned_data_within_bounds() {
    let (_folder, broker) = broker_with_topic(&[]);
    let http = crate::http::client::Api::new(&broker.admin_addr);
    let backup = http.post("/v1/backups", json!({})).expect(201).json();
    let route = format!("/v1/backups/{}", backup["id"].as_str().expect("an id"));
    let read = |file: &str, bytes: u64| http.get(&format!("{route}/data?file={file}&offset=0&bytes={bytes}"));
    let checkpoint = format!("checkpoints/{:020}.checkpoint", backup["log_index"].as_u64().expect("a number"));
    assert_eq!(read(&checkpoint, 3).expect(200).text, "MMQ");
    read(&checkpoint, 1 << 21).expect_refused(400, "at most 1048576 bytes");
    for file in ["identity", "../data/identity", "checkpoints/../identity", "/etc/hostname", "topics/../lock"] {
        read(file, 1).expect_refused(410, "not found");
    }
    (1..8).for_each(|_| drop(http.post("/v1/backups", json!({})).expect(201)));
    http.post("/v1/backups", json!({})).expect_refused(429, "8 backups are in progress");
    http.delete(&route).expect(204);
    read(&checkpoint, 3).expect_refused(404, "the backup has ended");
}
