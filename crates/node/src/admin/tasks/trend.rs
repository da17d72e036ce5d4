//! Decides whether a task is failing, from the order of its outcomes.
//!
//! A share over a period would let old successes hide a bad deploy, and a share of the last few outcomes would follow every lucky
//! streak. So this is a sequential test (CUSUM) between 10 % and 50 % of failures. Its score rises while over 27 % fail.

use mortarmq_types::ClusterTime;

/// The outcomes since the score was last 0.
#[derive(Debug, Default)]
pub(super) struct Trend {
    score: u64,
    /// Whether the score has reached [`FAILING_SCORE`].
    is_failing: bool,
    since: ClusterTime,
    last_failed_at: ClusterTime,
    failures: u64,
    /// The successes before the last failure, and those after it.
    earlier_successes: u64,
    latest_successes: u64,
}

impl Trend {
    #[inline]
    pub(super) fn add_successes(&mut self, count: u32) {
        if self.score == 0 {
            return;
        }

        self.latest_successes += u64::from(count);
        self.score = self.score.saturating_sub(SUCCESS_WEIGHT * u64::from(count));
        if self.score == 0 {
            *self = Self::default();
        }
    }

    pub(super) fn add_failures(&mut self, now: ClusterTime, count: u32) {
        if self.score == 0 || self.has_recovered(now) {
            *self = Self { since: now, ..Self::default() };
        }

        self.score += FAILURE_WEIGHT * u64::from(count);
        self.is_failing |= self.score >= FAILING_SCORE;
        self.last_failed_at = now;
        self.failures += u64::from(count);
        self.earlier_successes += std::mem::take(&mut self.latest_successes);
    }

    /// Called every few seconds. A high score must outlast a worker's batch of acks, but not the end of a long outage.
    pub(super) fn decay(&mut self) {
        self.score = self.score.min(LASTING_SCORE).max(self.score / 2);
    }

    pub(super) fn failing_since(&self, now: ClusterTime) -> Option<ClusterTime> {
        (self.is_failing && !self.has_recovered(now)).then_some(self.since)
    }

    /// Whether the latest successes are too many to be luck, at the share of failures before them.
    fn has_recovered(&self, now: ClusterTime) -> bool {
        let lucky = LUCKY_GAPS * self.earlier_successes / self.failures.max(1);
        self.latest_successes >= RECOVERY_SUCCESSES + lucky && now.since_ms(self.last_failed_at) >= RECOVERY_MS
    }
}

/// In proportion to the logarithms of how much likelier each outcome is in one kind of task than in the other.
const FAILURE_WEIGHT: u64 = 8;
const SUCCESS_WEIGHT: u64 = 3;
/// A task of which half of the jobs fail gets here within about 20 jobs.
const FAILING_SCORE: u64 = 50;
/// Such a task falls from here to 0 about once in 10¹⁰ jobs.
const LASTING_SCORE: u64 = 120;
const RECOVERY_SUCCESSES: u64 = 8;
/// A run of successes is no luck if it is this many times as long as the mean run between two failures.
const LUCKY_GAPS: u64 = 24;
/// Workers report their successes in batches, so a busy task needs time as well.
const RECOVERY_MS: u64 = 5000;

#[cfg(test)]
mod tests {
    use mortarmq_util::Rng;

    use super::{ClusterTime, Trend};

    /// For each second, whether a task has been failing for 20 s. Workers report the outcomes of a tenth of a second together.
    fn flags(seed: u64, jobs_per_s: u64, percent: u64, seconds: u64) -> Vec<bool> {
        let mut rng = Rng::new(seed);
        let mut trend = Trend::default();
        trend.add_successes(1_000_000);

        let batch = jobs_per_s.div_ceil(10);
        let second = |second| {
            let now = ClusterTime::new(second * 1000);
            for _ in 0..jobs_per_s / batch {
                let failed = (0..batch).filter(|_| rng.below(100) < percent).count() as u32;
                trend.add_successes(batch as u32 - failed);
                (0..failed).for_each(|_| trend.add_failures(now, 1));
            }
            if second % 2 == 0 {
                trend.decay();
            }
            trend.failing_since(now).is_some_and(|since| now.since_ms(since) >= 20_000)
        };
        (1..=seconds).map(second).collect()
    }

    #[test]
    fn half_failing_task_is_flagged_within_a_minute_and_stays_flagged() {
        for (jobs_per_s, seconds) in [(1, 3600), (50, 120), (1000, 70)] {
            for seed in 0..5 {
                let flags = flags(seed, jobs_per_s, 50, seconds);
                assert!(flags[59..].iter().all(|flag| *flag), "seed {seed} at {jobs_per_s} jobs a second");
            }
        }
    }

    #[test]
    fn healthy_task_is_never_flagged() {
        for (jobs_per_s, percent, seconds) in [(1, 5, 86_400), (50, 10, 600), (1000, 10, 120)] {
            assert!(!flags(1, jobs_per_s, percent, seconds).contains(&true), "at {jobs_per_s} jobs a second");
        }
    }
}
