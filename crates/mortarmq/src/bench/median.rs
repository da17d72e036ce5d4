//! Median and spread of several runs.

use mortarmq_util::median;

/// A median and the spread around it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    /// The range of the values as a fraction of the median; 0 for a single value.
    pub(crate) spread: f64,
}

impl Spread {
    /// Computes the median and spread. Returns `None` if there are no values.
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let values: Vec<f64> = values.into_iter().collect();
        let median = median(values.iter().copied())?;
        let low = values.iter().copied().fold(f64::INFINITY, f64::min);
        let high = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let spread = if median > 0.0 { (high - low) / median } else { 0.0 };
        Some(Self { median, spread })
    }
}

#[cfg(test)]
mod tests {
    use super::Spread;

    #[test]
    fn spread_is_the_distance_of_the_ends_as_a_share_of_the_median() {
        assert_eq!(Spread::of([100.0, 80.0, 110.0]), Some(Spread { median: 100.0, spread: 0.3 }));
        assert_eq!(Spread::of([5.0]), Some(Spread { median: 5.0, spread: 0.0 }));
        assert_eq!(Spread::of([0.0, 0.0]), Some(Spread { median: 0.0, spread: 0.0 }));
        assert_eq!(Spread::of([]), None);
    }
}
