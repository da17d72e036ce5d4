//! Fault injection settings: the writes and syncs that are to fail, the sync delay and the write rate.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// The faults to inject, by operation number.
#[derive(Default)]
pub(crate) struct Faults {
    /// The delay added to every sync.
    pub(crate) sync_delay: Duration,
    /// The bytes that all writes together may store per second.
    pub(crate) write_rate: Option<NonZeroU64>,
    /// When the writes so far are paid for.
    busy_until: Option<Instant>,
    syncs: Numbered,
    writes: Numbered,
}

/// A counter for one kind of operation, with the numbers of those that must fail.
#[derive(Default)]
struct Numbered {
    count: u64,
    failing: BTreeSet<u64>,
}

impl Faults {
    /// The number of file and directory syncs requested.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.count
    }

    /// The number of writes requested.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.count
    }

    /// Makes the `nth` sync from now fail.
    pub(crate) fn fail_sync(&mut self, nth: u64) {
        self.syncs.fail(nth);
    }

    /// Makes the `nth` write from now fail.
    pub(crate) fn fail_write(&mut self, nth: u64) {
        self.writes.fail(nth);
    }

    /// Charges a write to the write rate, and returns how long it must wait. An idle disk saves up nothing.
    pub(crate) fn charge(&mut self, bytes: usize) -> Duration {
        let Some(rate) = self.write_rate else { return Duration::ZERO };
        let now = Instant::now();

        let start = self.busy_until.map_or(now, |until| until.max(now));
        let end = start + Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate);
        self.busy_until = Some(end);
        end - now
    }

    /// Counts a sync and returns whether it must fail.
    pub(crate) fn next_sync_fails(&mut self) -> bool {
        self.syncs.next_fails()
    }

    /// Counts a write and returns whether it must fail.
    pub(crate) fn next_write_fails(&mut self) -> bool {
        self.writes.next_fails()
    }
}

impl Numbered {
    fn fail(&mut self, nth: u64) {
        // A fault that never triggers would make a test vacuous.
        assert!(nth > 0, "operations are numbered from 1");
        self.failing.insert(self.count.saturating_add(nth));
    }

    fn next_fails(&mut self) -> bool {
        self.count += 1;
        self.failing.remove(&self.count)
    }
}
