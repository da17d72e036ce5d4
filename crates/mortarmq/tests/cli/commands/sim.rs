//! Tests of the `sim` command.

use crate::support::run;

/// Seed 3 is the shortest of those whose digests the simulator's own tests pin.
#[test]
fn a_pinned_seed_keeps_all_guarantees_and_its_digest() {
    let pinned = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../sim/tests/digests.txt")).unwrap();
    let digest = pinned.lines().find_map(|line| line.strip_prefix("3 ")).unwrap();

    let done = run(&["sim", "--seed", "3"]);
    assert_eq!(done.code, Some(0), "{}{}", done.stdout, done.stderr);
    assert!(done.stdout.starts_with(&format!("seed 3  digest {digest} ")), "{}", done.stdout);
    assert!(done.stdout.ends_with("all guarantees held\n"), "{}", done.stdout);
}

#[test]
#[ignore = "slow"]
fn one_seed_prints_the_same_digest_in_every_process() {
    let [one, other] = [(); 2].map(|()| run(&["sim", "--seed", "2"]));
    assert_eq!(one.code, Some(0), "{}{}", one.stdout, one.stderr);
    assert!(
        one.stdout.starts_with("seed 2  digest ") && one.stdout.ends_with("all guarantees held\n"),
        "{}",
        one.stdout
    );
    assert_eq!(one.stdout, other.stdout);
    assert_ne!(run(&["sim", "--seed", "3"]).stdout.get(..31), one.stdout.get(..31));
}

#[test]
#[ignore = "slow"]
fn a_trace_is_written_and_explained_and_a_schedule_is_read() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
    let (trace, history) = (path("trace"), path("history.jsonl"));
    let done = run(&["sim", "--seed", "2", "--trace", &trace, "--history", &history]);
    assert_eq!(done.code, Some(0), "{}", done.stdout);
    let done = run(&["sim", "explain", &trace, "--at", "100"]);
    assert!(done.stdout.lines().any(|line| line.starts_with("> 100 ")), "{}", done.stdout);
    let done = run(&["check", &history, "--strict"]);
    assert!(done.stdout.starts_with("verdict: OK\n"), "{}", done.stdout);
    let schedule = path("schedule");
    std::fs::write(&schedule, "mortarmq-schedule 1\nset work_ms 100\nat 50000 publish count=3\n").expect("written");
    let done = run(&["sim", "--replay", &schedule]);
    assert_eq!(done.code, Some(0), "{}{}", done.stdout, done.stderr);
    std::fs::write(&schedule, "mortarmq-schedule 1\nfault 1 checkpoint 900 0 kill\n").expect("written");
    let done = run(&["sim", "--replay", &schedule]);
    assert_eq!(done.code, Some(1), "{}", done.stdout);
    assert!(done.stdout.contains("a scheduled fault never triggered"), "{}", done.stdout);
    std::fs::write(&schedule, "mortarmq-schedule 1\nat 5 dance\n").expect("written");
    let done = run(&["sim", "--replay", &schedule]);
    assert_eq!(done.code, Some(2), "{}", done.stderr);
    assert!(done.stderr.contains("line 2: unknown action dance"), "{}", done.stderr);
}

#[test]
#[cfg(not(feature = "mutants"))]
fn a_build_that_is_not_made_for_it_holds_no_planted_bug() {
    let done = run(&["sim", "--mutant", "ack-before-fsync"]);
    assert_eq!(done.code, Some(2), "{}", done.stderr);
    assert!(done.stderr.starts_with("error: this build does not include mutants\n"), "{}", done.stderr);
}

#[test]
fn seeds_that_are_none_are_refused_rather_than_held() {
    for seeds in ["10..5", "3..3", "0"] {
        let done = run(&["sim", "--seeds", seeds]);
        assert_eq!(done.code, Some(2), "{seeds}: {}", done.stdout);
        assert!(done.stderr.contains("the range is empty"), "{}", done.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn of_many_seeds_those_of_one_size_can_be_played_alone() {
    let of_one = (1..5).filter(|seed| mortarmq_sim::draw(*seed).settings.nodes == 1).count();
    assert!(of_one < 4);
    let done = run(&["sim", "--seeds", "1..5", "--nodes", "1"]);
    assert_eq!(done.stdout, format!("{of_one} seeds, {of_one} passed, 0 failed\n"), "{}", done.stderr);
    let done = run(&["sim", "--seeds", "1..5", "--nodes", "2"]);
    assert_eq!(done.code, Some(2), "nothing was played, so nothing held: {}", done.stdout);
}
