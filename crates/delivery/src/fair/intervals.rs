//! Intervals: the least time between two leases of a key. Only the last lease is stored, so a changed length applies at once.
//!
//! The pause of a key is stored as a lease at the pause's end, so it shares the timers, limits and snapshots of intervals.

use std::collections::BTreeSet;

use mortarmq_types::{DeliveryId, KeyHash, LeaseTime, Seq, TopicTime, mutant};

use super::Fair;
use crate::group_partition::GroupPartition;
use crate::rules::{DOWNTIME_MAX_MS, GroupRules, Now};

/// The time of a key's last lease, on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastLease {
    pub(crate) cluster: TopicTime,
    pub(crate) lease: LeaseTime,
    /// Whether the time is the end of a pause instead.
    pub(crate) is_pause: bool,
}

impl LastLease {
    const fn at(now: Now) -> Self {
        Self { cluster: now.cluster, lease: now.lease, is_pause: false }
    }
}

/// The intervals that are pauses. Either clock can end one, and their lengths differ, so after downtime the two orders do too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pauses {
    by_cluster: BTreeSet<(TopicTime, KeyHash)>,
    by_lease: BTreeSet<(LeaseTime, KeyHash)>,
}

impl Pauses {
    fn is_empty(&self) -> bool {
        self.by_cluster.is_empty()
    }
}

impl Fair {
    pub(super) fn start_interval(&mut self, key: KeyHash, now: Now) {
        if self.stored.rules.interval_ms == 0 || !key.is_some() {
            return;
        }
        let running = self.set_interval(key, Some(LastLease::at(now)));
        assert_eq!(running, None, "key {key:?} is leased within its interval");
    }

    /// Starts or ends the interval of a key, and returns the one that was running.
    pub(crate) fn set_interval(&mut self, key: KeyHash, last: Option<LastLease>) -> Option<LastLease> {
        let state = self.key(key);
        self.unrank(key, state);

        let running = self.stored.intervals.remove(&key);
        match running {
            Some(LastLease { cluster, lease, is_pause: true }) => {
                self.pauses.by_cluster.remove(&(cluster, key));
                self.pauses.by_lease.remove(&(lease, key));
            }
            Some(running) => _ = self.interval_order.remove(&(running, key)),
            None => {}
        }
        if let Some(last) = last {
            self.stored.intervals.insert(key, last);
            if last.is_pause {
                self.pauses.by_cluster.insert((last.cluster, key));
                self.pauses.by_lease.insert((last.lease, key));
            } else {
                self.interval_order.insert((last, key));
            }
        }

        self.rank(key, state);
        running
    }

    pub(super) fn is_paused(&self, key: KeyHash) -> bool {
        !self.pauses.is_empty() && self.stored.intervals.get(&key).is_some_and(|last| last.is_pause)
    }

    /// Whether a key waits for an interval that is no pause.
    pub(super) fn is_resting(&self, key: KeyHash) -> bool {
        self.stored.intervals.get(&key).is_some_and(|last| !last.is_pause)
    }

    /// Whether anything but the order can keep a key from getting a lease.
    pub(super) fn is_limited(&self) -> bool {
        self.stored.rules.is_limited() || !self.pauses.is_empty()
    }

    /// The interval that ends first, and when.
    fn next_end(&self, gaps_ms: u64) -> Option<(TopicTime, KeyHash)> {
        let Pauses { by_cluster, by_lease } = &self.pauses;
        let paused = [by_cluster.first().map(|(_, key)| *key), by_lease.first().map(|(_, key)| *key)];
        let pauses = paused.into_iter().flatten().filter_map(|key| Some((*self.stored.intervals.get(&key)?, key)));

        let candidates = self.interval_order.first().copied().into_iter().chain(pauses);
        candidates.map(|(last, key)| (self.end_of(last, gaps_ms), key)).min()
    }

    /// When an interval ends, given the total downtime.
    fn end_of(&self, last: LastLease, gaps_ms: u64) -> TopicTime {
        let start = TopicTime::new(last.lease.get()).after_ms(gaps_ms).min(last.cluster.after_ms(DOWNTIME_MAX_MS));
        start.after_ms(self.stored.rules.interval_ms.into())
    }
}

impl GroupPartition {
    /// The key of a message that has one, if this delivery of it is live.
    #[must_use]
    pub fn leased_key(&self, seq: Seq, delivery: DeliveryId) -> Option<KeyHash> {
        let entry = self.entries.get(seq)?;
        (entry.lease()?.delivery_id == delivery && entry.key_hash.is_some()).then_some(entry.key_hash)
    }

    /// Gives a key no lease for a time, unless it is paused for longer. Only a fair group knows keys, so any other ignores this.
    pub fn pause_key(&mut self, key: KeyHash, duration_ms: u64, rules: &GroupRules, now: Now) {
        if rules.fair.is_none() || !key.is_some() {
            return;
        }
        if self.fair.is_none() {
            self.follow_rules(rules, &mut 0);
        }

        let (cluster, lease) = (now.cluster.after_ms(duration_ms), now.lease.after_ms(duration_ms));
        let pause = LastLease { cluster, lease, is_pause: true };
        let fair = self.fair_mut();
        let running = fair.stored.intervals.get(&key).map(|last| fair.end_of(*last, now.gaps_ms()));
        mutant!(KeyPauseIgnored, return);
        if running < Some(fair.end_of(pause, now.gaps_ms())) {
            fair.set_interval(key, Some(pause));
        }
    }

    /// Whether any key is paused.
    #[must_use]
    pub fn has_paused_keys(&self) -> bool {
        self.fair.as_ref().is_some_and(|fair| !fair.pauses.is_empty())
    }

    /// Ends the pauses of all keys. Each has replaced its key's last lease, so a new interval begins.
    pub fn resume_keys(&mut self, now: Now) {
        let Some(fair) = &mut self.fair else { return };
        let next = (fair.stored.rules.interval_ms != 0).then(|| LastLease::at(now));
        let paused: Vec<_> = fair.pauses.by_cluster.iter().map(|(_, key)| *key).collect();
        paused.into_iter().for_each(|key| _ = fair.set_interval(key, next));
    }

    /// When the interval of a key ends, if one is running.
    #[must_use]
    pub fn interval_end(&self, key: KeyHash, now: Now) -> Option<TopicTime> {
        let fair = self.fair.as_ref()?;
        Some(fair.end_of(*fair.stored.intervals.get(&key)?, now.gaps_ms()))
    }

    /// When the first interval ends, given the total downtime.
    pub(crate) fn next_interval_end(&self, gaps_ms: u64) -> Option<TopicTime> {
        Some(self.fair.as_ref()?.next_end(gaps_ms)?.0)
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
            let (_, key) = fair.next_end(now.gaps_ms()).expect("it has an end");
            mutant!(
                KeyNotWoken,
                if fair.interval_order.pop_first().is_some() {
                    continue;
                }
            );
            fair.set_interval(key, None);
        }
    }
}
