//! Intervals: the least time between two leases of a key. Only the last lease is stored, so a changed length applies at once.

use mortarmq_types::{KeyHash, LeaseTime, TopicTime, mutant};

use super::Fair;
use crate::group_partition::GroupPartition;
use crate::rules::{DOWNTIME_MAX_MS, Now};

/// The time of a key's last lease, on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastLease {
    pub(crate) cluster: TopicTime,
    pub(crate) lease: LeaseTime,
}

impl Fair {
    pub(super) fn start_interval(&mut self, key: KeyHash, now: Now) {
        if self.stored.rules.interval_ms == 0 || !key.is_some() {
            return;
        }
        let running = self.set_interval(key, Some(LastLease { cluster: now.cluster, lease: now.lease }));
        assert_eq!(running, None, "key {key:?} is leased within its interval");
    }

    /// Starts or ends the interval of a key, and returns the one that was running.
    pub(crate) fn set_interval(&mut self, key: KeyHash, last: Option<LastLease>) -> Option<LastLease> {
        let state = self.key(key);
        self.unrank(key, state);

        let running = self.stored.intervals.remove(&key);
        if let Some(running) = running {
            self.interval_order.remove(&(running, key));
        }
        if let Some(last) = last {
            self.stored.intervals.insert(key, last);
            self.interval_order.insert((last, key));
        }

        self.rank(key, state);
        running
    }

    /// When an interval ends, given the total downtime.
    fn end_of(&self, last: LastLease, gaps_ms: u64) -> TopicTime {
        let start = TopicTime::new(last.lease.get()).after_ms(gaps_ms).min(last.cluster.after_ms(DOWNTIME_MAX_MS));
        start.after_ms(self.stored.rules.interval_ms.into())
    }
}

impl GroupPartition {
    /// When the interval of a key ends, if one is running.
    #[must_use]
    pub fn interval_end(&self, key: KeyHash, now: Now) -> Option<TopicTime> {
        let fair = self.fair.as_ref()?;
        Some(fair.end_of(*fair.stored.intervals.get(&key)?, now.gaps_ms()))
    }

    /// When the first interval ends, given the total downtime.
    pub(crate) fn next_interval_end(&self, gaps_ms: u64) -> Option<TopicTime> {
        let fair = self.fair.as_ref()?;
        Some(fair.end_of(fair.interval_order.first()?.0, gaps_ms))
    }

    /// The number of keys whose interval is running.
    #[must_use]
    pub fn intervals(&self) -> u64 {
        self.fair.as_ref().map_or(0, |fair| fair.stored.intervals.len() as u64)
    }

    /// Ends the intervals that are over, one per step.
    pub(crate) fn end_intervals(&mut self, now: Now, budget: &mut u32) {
        while *budget > 0 && self.next_interval_end(now.gaps_ms()).is_some_and(|end| end <= now.cluster) {
            *budget -= 1;
            let fair = self.fair_mut();
            let (_, key) = fair.interval_order.pop_first().expect("it has an end");
            mutant!(KeyNotWoken, continue);
            fair.set_interval(key, None);
        }
    }
}
