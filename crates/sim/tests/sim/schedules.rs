//! Goal: any bug that the simulator has found is caught if it returns. Method: replay every saved schedule and check that all
//! guarantees hold; in a build with planted bugs, also check that each schedule detects the bug named on its first line.

use std::path::Path;

use mortarmq_sim::plan::Anchor;
use mortarmq_sim::{Keep, play, schedule};
use mortarmq_types::{Mutant, mutants};

#[test]
fn what_was_found_once_holds_and_would_be_found_again() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("schedules");
    let mut files: Vec<_> =
        std::fs::read_dir(folder).expect("it is there").map(|entry| entry.expect("readable").path()).collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).expect("readable");
        let plan = schedule::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let outcome = play(&plan, Keep::default());
        assert_eq!(outcome.failure, None, "{}", file.display());
        let is_anchored = |anchor: Anchor| matches!(anchor, Anchor::Nth { .. });
        let missed = outcome.unreached.iter().find(|fault| is_anchored(fault.anchor));
        assert_eq!(missed, None, "{}: a fault found no moment to strike", file.display());
        let name =
            text.lines().next().and_then(|line| line.strip_prefix("# planted: ")).expect("it names a planted bug");
        let mutant =
            Mutant::named(name).unwrap_or_else(|| panic!("{}: there is no planted bug {name}", file.display()));
        if mutants::choose(Some(mutant)) {
            assert!(play(&plan, Keep::default()).failure.is_some(), "{} does not notice {name}", file.display());
            mutants::choose(None);
        }
    }
}

#[test]
fn p4_a_copy_whose_source_is_corrupt_and_deleted_is_fetched_from_a_peer() {
    // Node 3 is paused until the link has copied the corrupt record and the parent has been deleted.
    let text = "
        mortarmq-schedule 1
        set nodes 3
        set work_ms 9000
        set partitions 1
        set groups 1
        set consumers 1
        set recent_bytes 500
        set dead_permille 0
        set children 1
        set created_children 1
        at 0 attach delay_ms=2000
        at 2500000 publish count=40
        at 2900000 publish count=5
        at 3100000 publish count=5
        at 5500000 delete
        fault 3 at 3500000 rot segment flip place=65536000
        fault 3 at 4000000 pause ms=2000";
    let outcome = play(&schedule::parse(text).expect("a schedule"), Keep::default());
    assert_eq!(outcome.failure, None);
    assert!(outcome.tally.reached.contains_key("copy fetched from a peer"), "{:?}", outcome.tally.reached);
}

/// Runs steady publishes with these further lines, and returns the rare states that were reached.
fn reached_with(lines: &str) -> Vec<&'static str> {
    let publishes: String = (5..45).map(|tenth| format!("at {tenth}00000 publish count=3\n")).collect();
    let text = format!(
        "mortarmq-schedule 1\nset work_ms 5000\nset operations 0\nset journal_file_bytes 65536\n\
         set checkpoint_after_bytes 1000000000\n{lines}\n{publishes}"
    );
    let outcome = play(&schedule::parse(&text).expect("a schedule"), Keep::default());
    assert_eq!(outcome.failure, None, "{lines}");
    outcome.tally.reached.into_keys().collect()
}

#[test]
fn p10_a_missing_journal_file_stops_a_node_or_is_rebuilt_from_peers() {
    // Place 1024 is the newest file, which holds the vote. Place 1 is the second file.
    for (nodes, place, expected) in [
        (1, 1024, "node stopped on a missing file"),
        (1, 0, "node stopped on a missing file"),
        (3, 1024, "node stopped on a missing file"),
        (3, 1, "rebuilt from peers after corruption"),
    ] {
        let reached = reached_with(&format!("set nodes {nodes}\nfault 1 at 3000000 rot journal missing place={place}"));
        assert!(reached.contains(&expected), "{nodes} nodes, place {place}: {reached:?}");
    }
}

#[test]
fn p1_a_node_restored_from_an_old_copy_catches_up() {
    // Node 0 is the leader. Its successor does not know what it had acknowledged, so it catches up like any lagging node.
    for (node, is_detected) in [(2, true), (0, false)] {
        let reached = reached_with(&format!("set nodes 3\nfault {node} at 1500000 old-copy age_ms=1000 down_ms=30"));
        assert!(reached.contains(&"old copy caught up"), "node {node}: {reached:?}");
        assert_eq!(reached.contains(&"old copy detected by its node"), is_detected, "node {node}");
    }
}

#[test]
fn a_repeatable_receive_keeps_its_holder_when_its_reply_is_late() {
    // Slow peer messages spend half of a short lease before the reply reaches the caller's node.
    let reached = reached_with(
        "set nodes 3\nset peer_us 30000\nset call_consumers 3\nset idle_members 1\n\
         set short_leases 1\nset visibility_percent 100",
    );
    assert!(reached.contains(&"repeated receive restarted a lease"), "{reached:?}");
}
