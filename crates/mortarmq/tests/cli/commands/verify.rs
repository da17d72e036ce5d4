//! `verify` on a real node's data directory: while in use, after a kill, after a clean stop, and when corrupt or incomplete.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::support::{Broker, run, wait_for};

/// Every file and directory with its modification time and contents.
fn state(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        let changed = path.metadata().and_then(|metadata| metadata.modified()).expect("a time");
        if path.is_dir() {
            found.extend(state(&path));
            found.insert(path, (changed, Vec::new()));
        } else {
            let bytes = std::fs::read(&path).expect("a file");
            found.insert(path, (changed, bytes));
        }
    }
    found
}

fn file_of(dir: &Path, kind: &str) -> PathBuf {
    let found = state(dir).into_keys().find(|path| path.extension().is_some_and(|found| found == kind));
    found.unwrap_or_else(|| panic!("no {kind}"))
}

fn flip(path: &Path, offset: u64) {
    let file = std::fs::File::options().read(true).write(true).open(path).expect("opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("read");
    file.write_all_at(&[byte[0] ^ 0x10], offset).expect("written");
}

#[test]
#[ignore = "slow"]
fn p11_verify_finds_a_killed_and_a_stopped_folder_sound_and_names_every_flipped_file() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let dir = folder.path().join("data");
    let mut broker = Broker::start(&dir);
    let data_dir = broker.data_dir();
    broker.rows(&["topics", "create", "orders", "--partitions", "1"]);
    broker.rows(&["pub", "orders", "order {n}", "--count", "50"]);
    broker.rows(&["sub", "orders", "--ack", "--group", "g", "--count", "20"]);

    let in_use = run(&["verify", &data_dir]);
    assert_eq!((in_use.code, in_use.stdout.as_str()), (Some(1), ""));
    assert!(in_use.stderr.contains("in use by another process\n  stop the node first"), "{}", in_use.stderr);

    // The ledger is created last. A kill before its first write would leave an empty file, which `verify` notes.
    let ledger = dir.join("topics/0000000000000001/0/0001.ledger");
    wait_for(Duration::from_secs(30), || ledger.metadata().ok().filter(|file| file.len() > 0));
    broker.kill();
    let before = state(&dir);
    let killed = run(&["verify", &data_dir]);
    assert_eq!((killed.code, killed.stdout.as_str()), (Some(0), ""), "{}", killed.stderr);
    assert!(killed.stderr.starts_with("read ") && killed.stderr.contains(": no damage"), "{}", killed.stderr);
    assert!(before == state(&dir), "nothing is changed");

    broker.restart();
    assert_eq!(broker.stop(), Some(0));
    let stopped = run(&["verify", &data_dir]);
    assert_eq!((stopped.code, stopped.stdout.as_str()), (Some(0), ""), "{}", stopped.stderr);

    for (kind, offset) in [("journal", 4_200), ("checkpoint", 20), ("segment", 80), ("index", 40), ("ledger", 60)] {
        let path = file_of(&dir, kind);
        flip(&path, offset);
        let before = state(&dir);
        let damaged = run(&["verify", &data_dir]);
        assert_eq!(damaged.code, Some(1), "{kind}: {}", damaged.stderr);
        let rows: Vec<Vec<&str>> = damaged.stdout.lines().map(|row| row.split('\t').collect()).collect();
        assert_eq!((rows.len(), rows[0].len(), rows[0][0]), (1, 3, path.to_str().expect("text")), "{rows:?}");
        assert!(rows[0][1].parse::<u64>().expect("an offset") <= offset, "{rows:?}");
        assert!(damaged.stderr.ends_with(": 1 problem\n"), "{kind}: {}", damaged.stderr);
        assert!(before == state(&dir), "nothing is changed");
        flip(&path, offset);
    }
    broker.restart();
    assert_eq!(broker.found.split(" in ").next(), Some("recovered 50 messages"), "it starts as if nobody had looked");
}

#[test]
fn verify_of_a_folder_without_data_is_an_error_and_makes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for dir in [folder.path().to_path_buf(), folder.path().join("nowhere")] {
        let done = run(&["verify", dir.to_str().expect("text")]);
        assert_eq!((done.code, done.stdout.as_str()), (Some(2), ""), "{}", done.stderr);
        assert!(done.stderr.contains(" contains no MortarMQ data\n  pass the directory"), "{}", done.stderr);
    }
    assert!(state(folder.path()).is_empty());
}

/// Runs a shell script in a directory.
fn shell(dir: &Path, script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(dir).status().expect("a shell").success(), "{script}");
}

#[test]
#[ignore = "slow"]
fn p10_serve_and_verify_reject_missing_and_old_data_alike() {
    const FLAGS: &[&str] = &["--journal-file-bytes", "1MiB", "--disk-reserve-bytes", "0"];
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (root, dir) = (folder.path(), folder.path().join("data"));
    let mut broker = Broker::start_with(&dir, FLAGS);
    broker.rows(&["topics", "create", "orders", "--partitions", "1"]);
    // Two checkpoints, and then three journal files.
    for (copy, count) in [("first", "12"), ("second", "12"), ("third", "25")] {
        broker.rows(&["pub", "orders", "--size", "100000", "--count", count]);
        broker.rows(&["sub", "orders", "--ack", "--group", "g", "--count", "1"]);
        if copy == "third" {
            broker.kill()
        } else {
            assert_eq!(broker.stop(), Some(0))
        }
        shell(root, &format!("cp -a data {copy}"));
        broker.restart_with(FLAGS);
    }
    // Only the ledger proves that the journal is longer than in the third copy.
    let ledger = file_of(&dir, "ledger");
    let ledger_bytes = || ledger.metadata().expect("a ledger").len();
    let before = ledger_bytes();
    broker.rows(&["groups", "seek", "orders/g", "--to", "latest"]);
    wait_for(Duration::from_secs(30), || (ledger_bytes() > before).then_some(()));
    broker.kill();

    let copy = root.join("copy");
    let damage = |script: &str| {
        shell(root, "rm -rf copy; cp -a data copy");
        shell(&copy, &format!("set -- journal/*.journal; newest=$(ls journal/*.journal | tail -1); {script}"));
    };
    for (script, cause) in [
        ("rm $newest", ".journal is missing"),
        // A directory of version 0.1.0 has no marker.
        ("rm $newest newest-journal-*", ".segment holds later data|.ledger holds later data"),
        (": > $newest", "lost its batches"),
        ("cp ../third/$newest $newest", ".ledger holds later data"),
        ("rm $2", ".journal is missing"),
        ("rm $1", "does not continue from a checkpoint"),
        ("rm -r journal", ".journal is missing"),
        ("rm -r journal checkpoints topics", ".journal is missing"),
        ("rm -r journal newest-journal-*; cp -a ../first/journal .", "checkpoints holds later data"),
        ("rm -r journal/* checkpoints newest-journal-*; : > journal/00000001.journal", "holds later data"),
        ("rm -r checkpoints", "does not continue from a checkpoint"),
        ("rm -r checkpoints; cp -a ../first/checkpoints .", "does not continue from a checkpoint"),
        ("rm identity", "no identity file"),
        ("rm topics/*/0/*.segment", ".segment"),
        ("rm topics/*/0/*.index", ".index"),
        ("rm topics/*/0/*.ledger", ".ledger"),
        ("rm -r topics/*", ".segment"),
        ("cp -a ../first/topics .", ".segment"),
        ("echo damaged > repairing", "repairing is damaged"),
    ] {
        damage(script);
        let before = state(&copy);
        let verified = run(&["verify", copy.to_str().expect("text")]);
        assert_eq!(verified.code, Some(1), "{script}: {}", verified.stderr);
        let mut refused = Broker::spawn_with(&copy, FLAGS);
        assert_eq!(refused.wait_for_end(), Some(1), "{script}");
        let log = refused.log_since_start();
        assert!(cause.split('|').any(|cause| log.contains(cause)), "{script}: {log}");
        assert!(before == state(&copy), "{script}: nothing is changed");
    }
    damage("rm newest-journal-*");
    assert_eq!(run(&["verify", copy.to_str().expect("text")]).code, Some(0));
    assert!(Broker::start_with(&copy, FLAGS).found.starts_with("recovered 49 messages"));
}
