//! Black-box tests of the HTTP work queue: real processes, real sockets, and only documented routes.

mod access;
mod ack;
mod admin;
mod bad_input;
pub(crate) mod client;
mod connections;
mod console;
mod consume;
mod failures;
mod findings;
mod groups;
pub(crate) mod jobs;
mod links;
mod listeners;
mod narad;
mod overload;
mod priorities;
mod produce;
mod queue_limits;
mod schemas;
mod subcodes;
mod summary;
mod topics;
mod transactions;
mod unknown_input;
mod uploads;
mod users;

use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;

/// The time limit for a condition that must hold eventually.
const LONG: Duration = Duration::from_secs(30);

/// The time limit for an event that is due within a second, with a margin for a loaded machine.
const SOON: Duration = Duration::from_secs(3);

/// Gives requests that were just sent the time to start waiting. The API does not show whether they have, so a test
/// must also pass if they have not.
fn let_requests_park() {
    std::thread::sleep(Duration::from_millis(200));
}

/// Asserts that `ms` have passed, less the millisecond that the broker's clock may round off.
#[track_caller]
fn assert_elapsed_at_least(started: Instant, ms: u64) {
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(ms - 1), "expected at least {ms} ms, measured {elapsed:?}");
}

/// Runs `task` on `count` threads and returns the results in order.
fn in_parallel<T: Send>(count: usize, task: impl Fn(usize) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let task = &task;
        let threads: Vec<_> = (0..count).map(|index| scope.spawn(move || task(index))).collect();
        threads.into_iter().map(|thread| thread.join().expect("the task succeeds")).collect()
    })
}
