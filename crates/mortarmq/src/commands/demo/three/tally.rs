//! Per-order observations of the three-node demo, recorded by the clients independently of the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mortarmq_client::Cause;

/// A handle to the counts, shared by all clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally(Arc<Mutex<Counts>>);

/// The observations of all clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    /// Orders passed to the producer.
    pub(super) sent: u64,
    /// When each confirmed order was sent and confirmed.
    pub(super) confirmed: Vec<(Instant, Instant)>,
    /// Observations per consumer group.
    pub(super) groups: BTreeMap<&'static str, GroupCounts>,
    /// The partition and sequence of the order that becomes a dead letter.
    pub(super) dead: Option<(u16, u64)>,
}

/// The observations of one group's consumers.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupCounts {
    /// The number of confirmed acks per order.
    pub(super) acked: BTreeMap<u64, u32>,
    /// Redeliveries per cause.
    pub(super) again: BTreeMap<&'static str, u64>,
}

impl Tally {
    /// Returns a copy of the current counts.
    pub(super) fn counts(&self) -> Counts {
        self.lock().clone()
    }

    /// Records that an order was sent.
    pub(super) fn sent(&self) {
        self.lock().sent += 1;
    }

    /// Records that an order was confirmed.
    pub(super) fn confirmed(&self, sent: Instant) {
        self.lock().confirmed.push((sent, Instant::now()));
    }

    /// Records a delivery and the name of its cause.
    pub(super) fn came(&self, group: &'static str, cause: &'static str) {
        if cause != Cause::First.word() {
            *self.lock().groups.entry(group).or_default().again.entry(cause).or_default() += 1;
        }
    }

    /// Records a confirmed ack.
    pub(super) fn acked(&self, group: &'static str, order: u64) {
        *self.lock().groups.entry(group).or_default().acked.entry(order).or_default() += 1;
    }

    /// Records the position of the order that becomes a dead letter.
    pub(super) fn dies(&self, place: (u16, u64)) {
        self.lock().dead = Some(place);
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    /// Returns the number of confirmed acks in a group.
    pub(super) fn acked(&self, group: &str) -> u64 {
        self.groups.get(group).map_or(0, |counts| counts.acked.values().map(|count| u64::from(*count)).sum())
    }

    /// Returns the time from `moment` to the first confirmation of an order that was sent after it.
    pub(super) fn confirmed_after(&self, moment: Instant) -> Option<Duration> {
        let later = self.confirmed.iter().filter(|(sent, _)| *sent > moment);
        later.map(|(_, confirmed)| confirmed.duration_since(moment)).min()
    }
}
