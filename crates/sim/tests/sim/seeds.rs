//! Goal: no seed violates a guarantee, and each seed is deterministic. Method: run a range of seeds, each as a separate
//! simulation, and check all node invariants and the client histories.
//!
//! `MORTARMQ_SIM_SEEDS=100..200` selects other seeds.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use mortarmq_sim::{Keep, Tally, draw, play};
use mortarmq_util::testing::is_full_search;

/// The first retries an extend behind its own ack. In the second, an empty batch assigns partitions in the same millisecond as the
/// batch before it, and a new node installs that state.
#[test]
fn rare_legal_runs_are_accepted() {
    for seed in [590_693, 591_672] {
        play_seeds(&AtomicU64::new(seed), seed + 1);
    }
}

/// The first seeds have no task workers.
#[test]
fn guarantees_hold_for_task_workers() {
    let tally = play_seeds(&AtomicU64::new(128), 136);
    for state in ["running job canceled", "receive chose another topic"] {
        assert!(tally.reached.contains_key(state), "no life met {state:?}");
    }
}

#[test]
fn guarantees_hold_for_parents() {
    let tally = play_seeds(&AtomicU64::new(160), 162);
    assert!(tally.reached.contains_key("parent woken"));
}

#[test]
fn guarantees_hold_for_tenants() {
    let tally = play_seeds(&AtomicU64::new(240), 244);
    for state in ["key paused", "group paused for a time", "task declared"] {
        assert!(tally.reached.contains_key(state), "no run met {state:?}");
    }
}

#[test]
fn guarantees_hold_in_every_seed() {
    let seeds = seeds();
    let next = AtomicU64::new(seeds.start);
    let threads = thread::available_parallelism().map_or(1, usize::from);

    let mut tally = Tally::default();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(|| play_seeds(&next, seeds.end))).collect();
        for worker in workers {
            tally.add(&worker.join().expect("no seed fails"));
        }
    });

    let played = seeds.end - seeds.start;
    println!("{played} lives: {tally:#?}");
    assert!(tally.operations > 2000 * played, "too little work: {} operations", tally.operations);
    if played >= 200 {
        let missed = tally.missed();
        assert!(missed.is_empty(), "no life met {missed:?}");
    }
}

/// Goal: a seed behaves the same in every run and build, so that anyone can replay a failure. Method: `digests.txt` holds the
/// digests of some seeds, and every build must reproduce them, with and without optimization and on any machine.
///
/// Any change to simulated behavior changes them. Regenerate them with `MORTARMQ_RENEW_DIGESTS=1 cargo test --profile full
/// --features mutants --test sim every_build`, then run the same test in the profile `release`.
#[test]
fn one_seed_does_the_same_in_every_build() {
    let outcomes = BTreeMap::from(PINNED.map(|seed| (seed, play(&draw(seed), Keep::default()))));
    for seed in [2, 3] {
        let first = &outcomes[&seed];
        let again = play(&draw(seed), Keep::default());
        assert_eq!((first.digest, first.events), (again.digest, again.events), "seed {seed}");
        assert_ne!(first.digest, outcomes[&(seed + 1)].digest);
    }

    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/digests.txt");
    let digest = |seed: u64| format!("{seed} {:016x}\n", outcomes[&seed].digest);
    let found: String = PINNED.into_iter().map(digest).collect();
    if std::env::var_os("MORTARMQ_RENEW_DIGESTS").is_some() {
        std::fs::write(&file, &found).expect("the source is there");
    }
    let expected = std::fs::read_to_string(&file).expect("it is there");
    assert_eq!(found, expected, "if more than the build has changed: MORTARMQ_RENEW_DIGESTS=1 renews them");
}

/// Takes seeds from a counter that all threads share, until it reaches `end` or a seed fails.
fn play_seeds(next: &AtomicU64, end: u64) -> Tally {
    let mut tally = Tally::default();
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            return tally;
        }

        let outcome = play(&draw(seed), Keep::default());
        if let Some(failure) = outcome.failure {
            next.store(end, Ordering::Relaxed);
            panic!("seed {seed} (play it again: MORTARMQ_SIM_SEEDS={seed}..{}): {failure}", seed + 1);
        }
        tally.add(&outcome.tally);
    }
}

fn seeds() -> std::ops::Range<u64> {
    // The full search has enough seeds that together they must reach every rare state.
    let default = if is_full_search() { "1..221" } else { "1..17" };
    let text = std::env::var("MORTARMQ_SIM_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (first, end) = text.split_once("..").expect("MORTARMQ_SIM_SEEDS is FIRST..END");
    first.parse().expect("a number")..end.parse().expect("a number")
}

/// These seeds cover one, three and five nodes.
const PINNED: [u64; 5] = [1, 2, 3, 4, 13];
