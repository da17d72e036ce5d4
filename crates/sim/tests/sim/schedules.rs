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
