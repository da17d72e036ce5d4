//! Paired comparison of intervals that differ in one variable: per-pair ratios, their medians, and a check against limits.

use std::fmt::Write as _;

use mortarmq_util::{grouped, median};

use super::bench::Published;

/// Two consecutive intervals, without and with the change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair {
    pub(super) without: Interval,
    pub(super) with: Interval,
}

/// One measured interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub(super) published: Published,
    /// Number of syncs requested from the disk.
    pub(super) syncs: u64,
}

/// Limits on the median ratios.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Minimum ratio of the rates, with / without.
    pub(super) rate: f64,
    /// Maximum ratio of the p99 latencies, with / without.
    pub(super) p99: f64,
}

impl Pair {
    /// The ratio of the rates, with / without.
    pub(super) fn rate(&self) -> f64 {
        self.with.published.per_s as f64 / self.without.published.per_s as f64
    }

    /// The ratio of the p99 latencies, with / without.
    pub(super) fn p99(&self) -> f64 {
        self.with.published.p99_us as f64 / self.without.published.p99_us as f64
    }
}

impl Limits {
    /// Whether the medians are within the limits. False if there are no pairs.
    pub(super) fn hold(self, pairs: &[Pair]) -> bool {
        let [rate, p99] = self.medians(pairs);
        rate.is_some_and(|(_, holds)| holds) && p99.is_some_and(|(_, holds)| holds)
    }

    /// Formats every pair, the medians, and whether each meets its limit.
    pub(super) fn table(self, pairs: &[Pair]) -> String {
        let mut text = format!("{:<6}{:^30}{:^30}{:>16}\n", "", "without", "with", "with / without");
        let stretch = format!("{:>10}{:>12}{:>8}", "a second", "p99 ms", "syncs");
        let _ = writeln!(text, "{:<6}{stretch}{stretch}{:>8}{:>8}", "pair", "rate", "p99");
        for (pair, number) in pairs.iter().zip(1..) {
            let (without, with) = (pair.without.shown(), pair.with.shown());
            let _ = writeln!(text, "{number:<6}{without}{with}{:>8.2}{:>8.2}", pair.rate(), pair.p99());
        }
        let [rate, p99] = self.medians(pairs);
        for (what, bound, limit, median) in [("rate", "least", self.rate, rate), ("p99", "most", self.p99, p99)] {
            let Some((median, holds)) = median else { continue };
            let word = if holds { "holds" } else { "MISSED" };
            let _ = writeln!(text, "median ratio of the {what}: {median:.2}, at {bound} {limit:.1}: {word}");
        }
        text
    }

    /// The median rate ratio and median p99 ratio, each with whether it meets its limit.
    fn medians(self, pairs: &[Pair]) -> [Option<(f64, bool)>; 2] {
        let rate = median(pairs.iter().map(Pair::rate));
        let p99 = median(pairs.iter().map(Pair::p99));
        [rate.map(|rate| (rate, rate >= self.rate)), p99.map(|p99| (p99, p99 <= self.p99))]
    }
}

impl Interval {
    fn shown(&self) -> String {
        let Published { per_s, p99_us, .. } = self.published;
        format!("{:>10}{:>12.2}{:>8}", grouped(per_s), p99_us as f64 / 1000.0, grouped(self.syncs))
    }
}

#[cfg(test)]
mod tests {
    use super::{Interval, Limits, Pair, Published};

    const LIMITS: Limits = Limits { rate: 0.9, p99: 1.5 };

    fn stretch(per_s: u64, p99_us: u64) -> Interval {
        Interval { published: Published { messages: 10 * per_s, per_s, p99_us }, syncs: 1_234 }
    }

    /// A pair whose baseline is 10,000 messages per second with a p99 of 4 ms.
    fn pair(per_s: u64, p99_us: u64) -> Pair {
        Pair { without: stretch(10_000, 4_000), with: stretch(per_s, p99_us) }
    }

    #[test]
    fn limits_are_of_the_median_ratios_and_one_bad_pair_is_no_median() {
        assert!(LIMITS.hold(&[pair(9_000, 6_000)]), "at the limits");
        assert!(LIMITS.hold(&[pair(9_500, 4_000), pair(100, 900_000), pair(9_000, 6_000)]));
        assert!(!LIMITS.hold(&[pair(8_999, 4_000)]), "the rate");
        assert!(!LIMITS.hold(&[pair(10_000, 6_001)]), "the p99");
        assert!(!LIMITS.hold(&[]), "nothing was measured");
    }

    #[test]
    fn a_ratio_is_of_two_neighbours_and_not_of_two_medians() {
        let of = |without, with| Pair { without: stretch(without, 4_000), with: stretch(with, 4_000) };
        // The machine sped up during the runs: both median rates are 16,000.
        assert!(!LIMITS.hold(&[of(10_000, 8_000), of(20_000, 16_000), of(16_000, 20_000)]));
    }

    #[test]
    fn the_table_has_each_pair_and_says_what_holds() {
        let expected = "                 without                         with               with / without
pair    a second      p99 ms   syncs  a second      p99 ms   syncs    rate     p99
1         10,000        4.00   1,234     9,500        8.00   1,234    0.95    2.00
median ratio of the rate: 0.95, at least 0.9: holds
median ratio of the p99: 2.00, at most 1.5: MISSED
";
        assert_eq!(LIMITS.table(&[pair(9_500, 8_000)]), expected);
    }
}
