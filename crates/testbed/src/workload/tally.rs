//! The clients' observations of every message, kept in memory: they show progress, and are compared with the broker's counters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mortarmq_admin_api::BalanceView;
use mortarmq_client::{Cause, Delivery, Published};

use super::{Observer, id_of};

/// An [`Observer`] that remembers every message.
#[derive(Debug)]
pub struct Tally {
    state: Mutex<State>,
    created: Instant,
}

/// The totals of a workload.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Publishes that were confirmed.
    pub publishes: u64,
    /// Messages delivered, including dead letters.
    pub deliveries: u64,
    /// Acks that were confirmed.
    pub acks: u64,
}

#[derive(Debug, Default)]
struct State {
    counts: Counts,
    sent: u64,
    /// The time from call to confirmation, by message id.
    confirmed: BTreeMap<String, Range<Instant>>,
    /// Each message id with the partition and sequence that a confirmation or a delivery over the wire protocol gave it.
    positions: BTreeSet<(String, (u16, u64))>,
    latest_call: Option<Instant>,
    publishing_ended: Option<Instant>,
    /// By path.
    groups: BTreeMap<String, Group>,
    redelivered: BTreeMap<String, (u16, u64)>,
    /// The earliest and latest wall-clock timestamps that nodes gave to messages.
    clock_ms: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct Group {
    delivered: BTreeSet<String>,
    acked: BTreeSet<String>,
    acked_twice: usize,
    delivered_after_ack: usize,
    causes: BTreeMap<&'static str, u64>,
}

impl Tally {
    /// Records the confirmation of a publish that began at `called`.
    pub fn record_confirm(&self, id: &str, called: Instant) {
        let mut state = self.lock();
        state.counts.publishes += 1;
        state.confirmed.insert(id.to_owned(), called..Instant::now());
        state.latest_call = state.latest_call.max(Some(called));
    }

    pub(super) fn record_delivery(&self, path: &str, id: &str, cause: &'static str, published_at_ms: u64) {
        self.record_arrival(path, id);

        let mut state = self.lock();
        let (earliest, latest) = state.clock_ms.unwrap_or((u64::MAX, 0));
        state.clock_ms = Some((earliest.min(published_at_ms), latest.max(published_at_ms)));

        if cause != Cause::First.word() {
            *state.group(path).causes.entry(cause).or_default() += 1;
        }
    }

    /// Records a delivery without its cause and timestamp.
    pub(super) fn record_arrival(&self, path: &str, id: &str) {
        let mut state = self.lock();
        state.counts.deliveries += 1;

        let group = state.group(path);
        group.delivered.insert(id.to_owned());
        if group.acked.contains(id) {
            group.delivered_after_ack += 1;
        }
    }

    pub(super) fn record_ack(&self, path: &str, id: &str) {
        let mut state = self.lock();
        state.counts.acks += 1;

        let group = state.group(path);
        if !group.acked.insert(id.to_owned()) {
            group.acked_twice += 1;
        }
    }

    fn record_position(&self, id: &str, position: (u16, u64)) {
        self.lock().positions.insert((id.to_owned(), position));
    }

    /// Marks the end of publishing. Later gaps do not count as silence.
    pub fn end_publishing(&self) {
        self.lock().publishing_ended = Some(Instant::now());
    }

    /// The totals so far.
    pub fn counts(&self) -> Counts {
        self.lock().counts
    }

    /// The number of messages that the producer loop has sent.
    pub fn sent(&self) -> u64 {
        self.lock().sent
    }

    /// The number of messages that a group has acked.
    pub fn acked(&self, path: &str) -> u64 {
        self.lock().group(path).acked.len() as u64
    }

    /// The number of a group's confirmed acks that repeated an earlier one of the same message.
    pub fn acked_twice(&self, path: &str) -> usize {
        self.lock().group(path).acked_twice
    }

    /// The number of a group's redeliveries, by cause.
    pub fn causes(&self, path: &str) -> BTreeMap<&'static str, u64> {
        self.lock().group(path).causes.clone()
    }

    /// The partition and sequence of each message that had a second attempt over the wire protocol, by id.
    pub fn redelivered(&self) -> BTreeMap<String, (u16, u64)> {
        self.lock().redelivered.clone()
    }

    /// The difference between the earliest and latest message timestamps.
    pub fn clock_spread(&self) -> Duration {
        Duration::from_millis(self.lock().clock_ms.map_or(0, |(earliest, latest)| latest - earliest))
    }

    /// When the latest of the confirmed publishes was called.
    pub fn latest_call(&self) -> Option<Instant> {
        self.lock().latest_call
    }

    /// The time from `moment` to the first confirmation of a publish that began after it.
    pub fn confirmed_after(&self, moment: Instant) -> Option<Duration> {
        self.lock()
            .confirmed
            .values()
            .filter(|publish| publish.start > moment)
            .map(|publish| publish.end - moment)
            .min()
    }

    /// The longest time without a confirmed publish.
    pub fn longest_silence(&self) -> Duration {
        let state = self.lock();
        let mut times: Vec<_> = state.confirmed.values().map(|publish| publish.end).chain([self.created]).collect();
        if let Some(end) = state.publishing_ended {
            times.retain(|time| *time < end);
            times.push(end);
        }

        times.sort();
        times.array_windows().map(|[this, next]| *next - *this).max().unwrap_or_default()
    }

    /// Confirmed messages that were never delivered to a group.
    pub fn missing(&self, path: &str) -> Vec<String> {
        let state = self.lock();
        let is_missing = |id: &&String| state.groups.get(path).is_none_or(|group| !group.delivered.contains(*id));
        state.confirmed.keys().filter(is_missing).cloned().collect()
    }

    /// Describes each violated guarantee of a drained workload in which every publish should be confirmed, and then acked
    /// once per group. `groups` has each path with the number of messages that should become dead letters instead.
    pub fn violations(&self, balance: &BalanceView, groups: &[(String, u64)]) -> Vec<String> {
        let state = &mut *self.lock();
        let confirmed = state.counts.publishes;
        let mut violations = Vec::new();
        let mut check = |holds: bool, violation: String| {
            if !holds {
                violations.push(violation);
            }
        };

        let unconfirmed = state.sent.saturating_sub(confirmed);
        check(unconfirmed == 0, format!("{unconfirmed} messages were sent and never confirmed (P12)"));

        let (ids, positions): (BTreeSet<_>, BTreeSet<_>) = state.positions.iter().cloned().unzip();
        let moved = state.positions.len() - ids.len();
        let shared = state.positions.len() - positions.len();
        check(moved == 0, format!("{moved} messages changed their partition or sequence (P3)"));
        check(shared == 0, format!("{shared} messages have the sequence of another (P10)"));

        for (path, dead) in groups {
            let Group { delivered, acked, acked_twice, delivered_after_ack: late, .. } =
                state.groups.entry(path.clone()).or_default();
            let acked = acked.len() as u64;
            let phantoms = delivered.iter().filter(|id| !state.confirmed.contains_key(*id)).count();
            check(acked + dead == confirmed, format!("{path} acked {acked} of {confirmed} messages (P1, P4)"));
            check(phantoms == 0, format!("{path} received {phantoms} unconfirmed messages (P2)"));
            check(*acked_twice == 0, format!("{path} acked {acked_twice} messages twice (P6)"));
            check(*late == 0, format!("{path} received {late} messages after their ack (P6)"));

            let counters = balance.paths.iter().find(|counters| counters.path() == *path);
            let found = counters.map(|counters| [counters.produced, counters.delivered, counters.dlq]);
            let expected = [confirmed, confirmed.saturating_sub(*dead), *dead];
            check(found == Some(expected), format!("the counters of {path} differ from the clients' counts (P9)"));
        }

        let unbalanced = balance.paths.iter().filter(|counters| counters.difference() != 0).count();
        let unsettled: u64 = balance.paths.iter().map(|counters| counters.depth).sum();
        check(unbalanced == 0, format!("{unbalanced} groups do not balance (P9)"));
        check(unsettled == 0, format!("{unsettled} messages are still unsettled (P4)"));
        violations
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code panics while holding the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Tally {
    fn default() -> Self {
        Self { state: Mutex::default(), created: Instant::now() }
    }
}

impl Observer for Tally {
    fn on_send(&self, _id: &str) {
        self.lock().sent += 1;
    }

    fn on_confirm(&self, id: &str, called: Instant, published: &Published) {
        self.record_position(id, (published.partition.get(), published.seq.get()));
        self.record_confirm(id, called);
    }

    fn on_delivery(&self, path: &str, delivery: &Delivery) {
        // A value without an id counts as a message that was never confirmed.
        let id = id_of(&delivery.value).unwrap_or_default();
        let position = (delivery.partition.get(), delivery.seq.get());
        if !path.starts_with("$dlq.") {
            self.record_position(&id, position);
        }

        let path = match delivery.headers.iter().rfind(|(name, _)| name == "mortarmq-dlq-path".as_bytes()) {
            // A dead letter counts for the group in which it failed.
            Some((_, origin)) if path.starts_with("$dlq.") => String::from_utf8_lossy(origin),
            _ => path.into(),
        };

        self.record_delivery(&path, &id, delivery.cause.word(), delivery.published_at.get());
        if delivery.attempt.get() > 1 {
            self.lock().redelivered.entry(id).or_insert(position);
        }
    }

    fn on_ack(&self, path: &str, delivery: &Delivery) {
        self.record_ack(path, &id_of(&delivery.value).unwrap_or_default());
    }
}

impl State {
    fn group(&mut self, path: &str) -> &mut Group {
        self.groups.entry(path.to_owned()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use serde_json::json;

    use super::{Observer, Tally};

    const PATH: &str = "orders/billing";

    /// Two confirmed and delivered messages, of which `a` is acked.
    fn tally() -> Tally {
        let tally = Tally::default();
        for id in ["a", "b"] {
            tally.on_send(id);
            tally.record_confirm(id, Instant::now());
            tally.record_delivery(PATH, id, "first", 0);
        }
        tally.record_position("a", (0, 1));
        tally.record_ack(PATH, "a");
        tally
    }

    /// The violations after `change`, if one message should be a dead letter.
    fn violations(change: fn(&Tally), [produced, delivered, dlq, depth]: [u64; 4]) -> Vec<String> {
        let tally = tally();
        change(&tally);

        let path = json!({"topic": "orders", "group": "billing", "produced": produced, "delivered": delivered,
            "dropped": 0, "dlq": dlq, "depth": depth});
        let view = json!({"commit_index": 1, "epoch": 1, "paths": [path], "links": [], "without_group": []});
        let balance = serde_json::from_value(view);
        tally.violations(&balance.expect("a balance"), &[(PATH.to_owned(), 1)])
    }

    #[test]
    fn finds_each_violation() {
        let good = [2, 1, 1, 0];
        assert_eq!(violations(|_| {}, good), [""; 0]);

        for (found, expected) in [
            (violations(|tally| tally.on_send("c"), good), "never confirmed"),
            (violations(|tally| tally.record_confirm("c", Instant::now()), [3, 2, 1, 0]), "acked 1 of 3"),
            (violations(|tally| tally.record_delivery(PATH, "c", "first", 0), good), "1 unconfirmed"),
            (violations(|tally| tally.record_ack(PATH, "a"), good), "twice"),
            (violations(|tally| tally.record_position("a", (0, 2)), good), "changed their partition"),
            (violations(|tally| tally.record_position("b", (0, 1)), good), "sequence of another"),
            (violations(|tally| tally.record_delivery(PATH, "a", "nacked", 0), good), "after their ack"),
            (violations(|_| {}, [2, 2, 0, 0]), "differ from the clients' counts"),
        ] {
            assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
        }

        let found = violations(|_| {}, [2, 1, 1, 1]);
        assert_eq!(found, ["1 groups do not balance (P9)", "1 messages are still unsettled (P4)"]);
    }

    #[test]
    fn missing_is_per_group() {
        let tally = tally();
        tally.record_delivery("orders/audit", "a", "first", 0);

        assert!(tally.missing(PATH).is_empty());
        assert_eq!(tally.missing("orders/audit"), ["b"]);
        assert_eq!(tally.missing("orders/other"), ["a", "b"]);
    }

    #[test]
    fn silence_ends_with_publishing() {
        let tally = Tally::default();
        std::thread::sleep(Duration::from_millis(20));
        tally.end_publishing();
        let longest = tally.longest_silence();
        assert!(longest >= Duration::from_millis(20));

        std::thread::sleep(Duration::from_millis(30));
        tally.record_confirm("late", Instant::now());
        assert_eq!(tally.longest_silence(), longest);
    }
}
