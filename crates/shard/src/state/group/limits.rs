//! The limits of a whole group: its pause, `rate_limit` and `max_leases`.
//!
//! The rate is a sliding window log. A token bucket or a fixed window would allow twice the limit within one interval. To bound
//! the log, deliveries that are close in time share a bucket, which has the time of its last one.
//!
//! # Invariants
//! 1. A delivery counts for at least `rate_interval_ms`, so no window of that length has more than `rate_limit`.
//! 2. Buckets ascend in time, and there are at most `BUCKETS_MAX`.

use mortarmq_delivery::{DOWNTIME_MAX_MS, Now};
use mortarmq_types::{LeaseTime, TopicTime, mutant};

use super::Group;
use crate::settings::Setting;

/// The recent deliveries of a group with a `rate_limit`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RateWindow {
    pub(crate) buckets: Vec<Bucket>,
}

/// Deliveries that leave the window together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bucket {
    /// The time of the last one.
    pub(crate) time: TopicTime,
    /// The same moment on the clock that excludes downtime.
    pub(crate) lease_time: LeaseTime,
    pub(crate) deliveries: u64,
}

#[derive(Clone, Copy, Debug)]
struct Rate {
    limit: u64,
    interval_ms: u64,
}

impl Group {
    /// Whether the group is paused, or has a `rate_limit` or `max_leases`.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        let has_pause = self.is_paused || self.paused_until.is_some();
        has_pause || self.rate_limit().is_some() || self.settings.get(Setting::MaxLeases) != 0
    }

    /// Whether the group is paused at `now`, with or without a duration.
    #[must_use]
    pub fn is_paused_at(&self, now: Now) -> bool {
        self.is_paused || self.resumes_at(now).is_some()
    }

    /// When the group's pause ends by itself; `None` if it is not paused at `now`, or is paused until it is resumed.
    #[must_use]
    pub fn resumes_at(&self, now: Now) -> Option<TopicTime> {
        self.paused_until.filter(|end| now.cluster < *end && !self.is_paused)
    }

    /// The number of messages that the group may lease at `now`, once `freed` of its leases have ended.
    #[must_use]
    pub fn allowance(&self, now: Now, freed: u64) -> u64 {
        let mut is_paused = self.is_paused_at(now);
        mutant!(PauseIgnored, is_paused = false);
        if is_paused {
            return 0;
        }

        let by_rate = self.rate_limit().map_or(u64::MAX, |rate| self.rate.allowance(rate, now));
        by_rate.min(self.lease_allowance(freed))
    }

    /// The part of [`Self::allowance`] that `max_leases` decides.
    #[must_use]
    pub fn lease_allowance(&self, freed: u64) -> u64 {
        let limit = self.settings.get(Setting::MaxLeases);
        if limit == 0 {
            return u64::MAX;
        }

        let mut leases: u64 = self.partitions.leased().map(|(_, partition)| partition.in_flight()).sum();
        mutant!(LeaseLimitExceeded, leases = self.partitions[0].in_flight());

        limit.saturating_sub(leases.saturating_sub(freed))
    }

    /// When `rate_limit` allows the next delivery; `None` if it allows one at `now`.
    #[must_use]
    pub fn rate_limited_until(&self, now: Now) -> Option<TopicTime> {
        self.rate.full_until(self.rate_limit()?, now)
    }

    /// Counts new leases toward the rate, and forgets a pause that is over.
    pub(crate) fn count_deliveries(&mut self, now: Now, deliveries: u64) {
        if let Some(end) = self.paused_until.take_if(|end| *end <= now.cluster) {
            // This keeps the group's expiry where it is.
            self.idle_since = self.idle_since.map(|since| since.max(end));
        }
        if deliveries > 0
            && let Some(rate) = self.rate_limit()
        {
            self.rate.record(rate, now, deliveries);
        }
    }

    fn rate_limit(&self) -> Option<Rate> {
        let limit = self.settings.get(Setting::RateLimit);
        (limit != 0).then(|| Rate { limit, interval_ms: self.settings.get(Setting::RateIntervalMs) })
    }
}

impl RateWindow {
    fn allowance(&self, rate: Rate, now: Now) -> u64 {
        rate.limit.saturating_sub(self.live(rate, now).map(|bucket| bucket.deliveries).sum())
    }

    fn full_until(&self, rate: Rate, now: Now) -> Option<TopicTime> {
        let mut deliveries = 0;
        for bucket in self.live(rate, now).rev() {
            deliveries += bucket.deliveries;
            if deliveries >= rate.limit {
                return Some(now.cluster.after_ms(bucket.remaining_ms(rate, now)));
            }
        }
        None
    }

    fn record(&mut self, rate: Rate, now: Now, mut deliveries: u64) {
        self.buckets.retain(|bucket| bucket.remaining_ms(rate, now) > 0);

        // A small limit bounds the log by itself.
        let slot_ms = if rate.limit <= SLOTS { 1 } else { rate.interval_ms.div_ceil(SLOTS) };
        let is_in_slot = |last: &mut Bucket| last.lease_time.get() / slot_ms == now.lease.get() / slot_ms;
        if let Some(last) = self.buckets.pop_if(is_in_slot) {
            deliveries += last.deliveries;
        } else if self.buckets.len() == BUCKETS_MAX {
            let oldest = self.buckets.remove(0);
            self.buckets[0].deliveries += oldest.deliveries;
        }
        self.buckets.push(Bucket { time: now.cluster, lease_time: now.lease, deliveries });
    }

    fn live(&self, rate: Rate, now: Now) -> impl DoubleEndedIterator<Item = &Bucket> {
        self.buckets.iter().filter(move |bucket| bucket.remaining_ms(rate, now) > 0)
    }
}

impl Bucket {
    /// How much longer its deliveries count, if no more downtime follows.
    fn remaining_ms(&self, rate: Rate, now: Now) -> u64 {
        let uptime_ms = now.lease.since_ms(self.lease_time);
        let mut age_ms = uptime_ms.max(now.cluster.since_ms(self.time).saturating_sub(DOWNTIME_MAX_MS));
        mutant!(RateForgotten, age_ms += self.time.get() % rate.interval_ms);

        rate.interval_ms.saturating_sub(age_ms)
    }
}

/// The buckets per interval. A delivery counts for up to one bucket too long, which costs at most this fraction of the rate.
const SLOTS: u64 = 64;
/// Only changes of the settings can make a window reach this many buckets.
pub(crate) const BUCKETS_MAX: usize = 128;
#[cfg(test)]
mod tests {
    use super::{BUCKETS_MAX, LeaseTime, Now, Rate, RateWindow, TopicTime};

    fn at(time_ms: u64, downtime_ms: u64) -> Now {
        let cluster = TopicTime::new(time_ms);
        Now { cluster, lease: LeaseTime::new(time_ms - downtime_ms), delay: cluster }
    }

    #[test]
    #[ignore = "slow"]
    fn every_window_is_nearly_full() {
        for (limit, per_ms) in [(1, 1), (64, 1), (65, 1), (999, 1), (5000, 7), (5000, 5000)] {
            let rate = Rate { limit, interval_ms: 1000 };
            let mut window = RateWindow::default();

            let mut counts = Vec::new();
            for time_ms in 990..50_990 {
                let count = window.allowance(rate, at(time_ms, 0)).min(per_ms);
                if count > 0 {
                    window.record(rate, at(time_ms, 0), count);
                }
                counts.push(count);
                assert!(window.buckets.len() <= 65, "{rate:?}");
            }

            assert_eq!(counts.windows(1000).map(|second| second.iter().sum::<u64>()).max(), Some(limit));
            assert!(counts.iter().sum::<u64>() >= 49 * limit, "{rate:?}");
        }
    }

    #[test]
    fn growing_interval_stays_bounded() {
        let mut window = RateWindow::default();
        let mut time_ms = 1000;
        for count in 1..=400 {
            time_ms += time_ms / 32;
            let rate = Rate { limit: 1000, interval_ms: time_ms };
            window.record(rate, at(time_ms, 0), 1);

            assert_eq!(window.allowance(rate, at(time_ms, 0)), 1000 - count);
        }
        assert_eq!(window.buckets.len(), BUCKETS_MAX);
    }

    #[test]
    fn downtime_extends_window_briefly() {
        let rate = Rate { limit: 1, interval_ms: 60_000 };
        let mut window = RateWindow::default();
        window.record(rate, at(0, 0), 1);

        for (downtime_ms, until_ms) in [(0, 60_000), (800, 60_800), (50_000, 70_000)] {
            assert_eq!(window.full_until(rate, at(50_000, downtime_ms)), Some(TopicTime::new(until_ms)));
            assert_eq!(window.full_until(rate, at(until_ms, downtime_ms)), None);
        }
    }
}
