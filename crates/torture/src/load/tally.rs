//! Counts of the clients' observations, used for the results table and to detect whether the cluster is making progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use strum::IntoEnumIterator;

use super::http::Operation;

/// Counts of a run.
#[derive(Debug)]
pub(crate) struct Tally {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    counts: Counts,
    /// Every message that was confirmed.
    published: BTreeSet<String>,
    /// Every delivered message, by the group that it counts for.
    delivered: BTreeMap<String, BTreeSet<String>>,
    /// When the last publish was confirmed, and the longest time between two.
    last: Instant,
    longest: Duration,
    /// When the latest of the confirmed publishes was called.
    latest_call: Option<Instant>,
    /// Whether publishing has ended.
    is_over: bool,
    /// The earliest and latest wall-clock timestamps that nodes gave to messages.
    clock_ms: Option<(u64, u64)>,
    /// The kinds of HTTP request that have not succeeded since [`Tally::await_all_operations`].
    awaited: BTreeSet<Operation>,
}

/// The counts shown in the results table.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Publishes that were confirmed.
    pub publishes: u64,
    /// Messages delivered, including dead letters.
    pub deliveries: u64,
    /// Acks that were confirmed.
    pub acks: u64,
}

impl Tally {
    pub(crate) fn new() -> Self {
        let state = State {
            counts: Counts::default(),
            published: BTreeSet::new(),
            delivered: BTreeMap::new(),
            last: Instant::now(),
            longest: Duration::ZERO,
            latest_call: None,
            is_over: false,
            clock_ms: None,
            awaited: BTreeSet::new(),
        };
        Self { state: Mutex::new(state) }
    }

    /// Records the confirmation of a publish that was sent at `called`.
    pub(crate) fn published(&self, msg: &str, called: Instant) {
        let mut state = self.lock();
        state.counts.publishes += 1;
        state.published.insert(msg.to_owned());
        state.latest_call = state.latest_call.max(Some(called));
        state.note_gap();
    }

    /// Records a delivery for the group at `path`.
    pub(crate) fn delivered(&self, path: &str, msg: &str) {
        let mut state = self.lock();
        state.counts.deliveries += 1;
        if !state.delivered.contains_key(path) {
            state.delivered.insert(path.to_owned(), BTreeSet::new());
        }
        if let Some(seen) = state.delivered.get_mut(path) {
            seen.insert(msg.to_owned());
        }
    }

    /// Records a confirmed ack.
    pub(crate) fn acked(&self) {
        self.lock().counts.acks += 1;
    }

    /// Records a successful HTTP request.
    pub(crate) fn succeeded(&self, operation: Operation) {
        self.lock().awaited.remove(&operation);
    }

    /// Starts waiting for every kind of HTTP request to succeed.
    pub(crate) fn await_all_operations(&self) {
        self.lock().awaited = Operation::iter().collect();
    }

    /// The kinds of HTTP request that have not succeeded since [`Self::await_all_operations`].
    pub(crate) fn awaited_operations(&self) -> BTreeSet<Operation> {
        self.lock().awaited.clone()
    }

    /// Marks the end of publishing. Later gaps do not count as silence.
    pub(crate) fn end_publishing(&self) {
        let mut state = self.lock();
        state.note_gap();
        state.is_over = true;
    }

    /// Records a message's publish time, taken from its node's wall clock.
    pub(crate) fn saw_clock(&self, wall_ms: u64) {
        let mut state = self.lock();
        let (earliest, latest) = state.clock_ms.unwrap_or((wall_ms, wall_ms));
        state.clock_ms = Some((earliest.min(wall_ms), latest.max(wall_ms)));
    }

    /// The difference between the earliest and latest message timestamps.
    pub(crate) fn clock_spread(&self) -> Duration {
        let spread = self.lock().clock_ms.map_or(0, |(earliest, latest)| latest - earliest);
        Duration::from_millis(spread)
    }

    /// The counts so far.
    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts
    }

    /// The longest time without a confirmed publish.
    pub(crate) fn longest_silence(&self) -> Duration {
        self.lock().longest
    }

    /// When the latest of the confirmed publishes was called.
    pub(crate) fn latest_call(&self) -> Option<Instant> {
        self.lock().latest_call
    }

    /// Confirmed messages that were never delivered to a group.
    pub(crate) fn missing(&self, path: &str) -> Vec<String> {
        let state = self.lock();
        let none = BTreeSet::new();
        let delivered = state.delivered.get(path).unwrap_or(&none);
        state.published.difference(delivered).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code panics while holding the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn note_gap(&mut self) {
        if !self.is_over {
            let now = Instant::now();
            self.longest = self.longest.max(now - self.last);
            self.last = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::Tally;

    #[test]
    fn what_was_confirmed_and_never_came_is_missing_on_that_path_only() {
        let tally = Tally::new();
        for msg in ["a", "b"] {
            tally.published(msg, Instant::now());
            tally.delivered("orders/billing", msg);
        }
        tally.delivered("orders/audit", "a");
        assert!(tally.missing("orders/billing").is_empty());
        assert_eq!(tally.missing("orders/audit"), ["b"]);
        assert_eq!(tally.missing("orders/other"), ["a", "b"]);
    }

    #[test]
    fn a_silence_counts_to_the_end_of_publishing_and_no_further() {
        let tally = Tally::new();
        std::thread::sleep(Duration::from_millis(20));
        tally.end_publishing();
        let longest = tally.longest_silence();
        assert!(longest >= Duration::from_millis(20));
        std::thread::sleep(Duration::from_millis(30));
        tally.published("late", Instant::now());
        assert_eq!(tally.longest_silence(), longest);
    }
}
