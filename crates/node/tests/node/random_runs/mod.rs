//! Goal: a node keeps every guarantee however badly its clients and disk behave. Method: model-based testing with seeded random
//! runs on an in-memory disk, with crashes and power losses at random operations. A model kept outside the broker in plain maps
//! checks each response and delivery as it arrives.
//!
//! `MORTARMQ_LIVES=500` does more runs; `MORTARMQ_SEED=N MORTARMQ_LIVES=1` replays one.

mod changes;
mod consumers;
mod flood;
mod groups;
mod publishes;
mod record;
mod redrives;
mod resumes;
mod run;
mod seen;
mod views;

use std::collections::BTreeMap;

use run::RandomRun;

/// The states that the default runs must reach to give useful coverage.
const REACHED: &[&str] = &[
    "first",
    "lease_expired",
    "nacked",
    "consumer_lost",
    "released",
    "third attempt",
    "unsent",
    "member left",
    "a publish lost in a crash was stored",
    "a publish lost in a crash was not stored",
    "death at a disk operation",
    "death between",
    "power loss",
    "start from a checkpoint",
    "torn tail",
    "recovery cut",
    "another boot",
    "gap",
    "record read from disk",
    "stretch read from disk",
    "a message waits for its key",
    "a message is delivered alone",
    "messages wait packed behind a crowded key",
    "others passed a delayed message",
    "pull filled later",
    "pull ended empty",
    "pull too small",
    "resumed",
    "resumed after a restart",
    "sent again",
    "not sent again",
    "sent for the first time after a resume",
    "too late to resume",
    "resume with a wrong secret",
    "settle stale",
    "settle unknown",
    "topic deleted",
    "topic made again",
    "trace",
    "overdue",
    "a member that held more than a batch ends is gone",
    "settled messages went",
    "settings of a group changed",
    "a topic grew",
    "a key repeated",
    "a key repeated after a crash",
    "dead",
    "redriven",
    "redriven and acked",
    "redriven and dead again",
    "redriven after a restart",
];

const STEPS: u64 = 300;

#[test]
fn every_promise_holds_in_random_lives() {
    let (first, lives) = (number("MORTARMQ_SEED", 1), number("MORTARMQ_LIVES", 60));

    let mut directed = RandomRun::new(1);
    directed.resume_with_unsent_lease().expect("no crash was asked for");
    directed.end();

    let mut reached: BTreeMap<&str, u64> = directed.record.reached.clone();
    for seed in first..first + lives {
        let told = ReplayHint(seed);
        let mut life = RandomRun::new(seed);
        life.live(STEPS);
        life.end();
        for (what, times) in &life.record.reached {
            *reached.entry(what).or_default() += times;
        }
        std::mem::forget(told);
    }
    println!("{lives} lives: {reached:#?}");
    for what in REACHED.iter().filter(|_| lives >= 60) {
        assert!(reached.contains_key(what), "no life met {what:?}: {reached:#?}");
    }
}

/// Prints how to replay the run if it panics.
struct ReplayHint(u64);

impl Drop for ReplayHint {
    fn drop(&mut self) {
        let replay = "cargo test -p mortarmq-node --test node random_runs::";
        println!("play this life again: MORTARMQ_SEED={} MORTARMQ_LIVES=1 {replay}", self.0);
    }
}

#[expect(clippy::disallowed_methods, reason = "the seed of a test comes from outside")]
fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}
