//! Goal: SIGKILL under load, including during a checkpoint, a journal roll-over or recovery, loses no confirmed message,
//! redelivers no acked message, reuses no number, gives every redelivery a correct cause, and leaves the counters balanced.
//! Method: real processes and a real disk. The clients record a history for the checker, and the counters are compared with their
//! totals at every restart. Each kill is classified by what it left in the data directory and the log, not by its intended target.
//!
//! A second test does the same on a file system that loses unsynced writes at every kill, simulating power loss.
//!
//! `MORTARMQ_KILL_ROUNDS=20 MORTARMQ_POWER_ROUNDS=10 cargo test --profile full --test cli kill_rounds:: -- --ignored --nocapture`
//! runs 20 kill rounds and 10 power-loss rounds. `MORTARMQ_SEED` reproduces a run's random choices, but not its timing.

mod counters;
mod evidence;
mod ground;
mod history;
mod load;
mod plan;
mod power;
mod record;
mod rounds;

use mortarmq_util::testing::skip_test;

#[test]
#[ignore = "slow"]
fn p1_p3_p6_p7_p9_p10_hold_through_kill_rounds() {
    let rounds = number("MORTARMQ_KILL_ROUNDS").unwrap_or(3);
    let seed = number("MORTARMQ_SEED").unwrap_or_else(|| u64::from(std::process::id()));
    println!("{rounds} rounds, MORTARMQ_SEED={seed}");
    rounds::play(ground::PlainDirectory::new(), rounds, seed).check(rounds);
}

#[test]
#[ignore = "slow"]
fn p1_p3_p6_p7_p9_p10_hold_through_power_losses() {
    if let Err(missing) = mortarmq_lossyfs::LossyFs::is_available() {
        return skip_test(missing);
    }
    let rounds = number("MORTARMQ_POWER_ROUNDS").unwrap_or(2);
    let seed = number("MORTARMQ_SEED").unwrap_or_else(|| u64::from(std::process::id()));
    println!("{rounds} rounds, MORTARMQ_SEED={seed}");
    rounds::play(power::PowerLoss::new(), rounds, seed).check(rounds);
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
