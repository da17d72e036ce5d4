//! The settled messages that a group's position has yet to skip, as ranges of sequences.

use std::ops::Range;

use imbl::OrdMap;
use mortarmq_types::Seq;

/// A set of sequences. Cloning is cheap, because the underlying map is persistent.
///
/// # Invariants
/// 1. No range is empty or touches another, so that equal sets are equal maps.
/// 2. An empty set is not compact.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The end of each range, by its start.
    ranges: OrdMap<Seq, Seq>,
    len: u64,
    /// Whether a snapshot lists the ranges instead of each mark. That needs apply version 5.
    is_compact: bool,
}

/// The unit that [`MARKS_MAX`] limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkLimit {
    /// Each mark counts, unless the group already stores ranges.
    Marks,
    /// Consecutive marks count once.
    Ranges,
}

impl Marks {
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    pub(crate) const fn is_compact(&self) -> bool {
        self.is_compact
    }

    pub(crate) const fn make_compact(&mut self) {
        self.is_compact = self.len > 0;
    }

    /// Whether the limit allows a mark for this message.
    pub(crate) fn has_room(&self, seq: Seq, limit: MarkLimit) -> bool {
        if limit == MarkLimit::Marks && !self.is_compact {
            return self.len < MARKS_MAX as u64;
        }
        self.ranges.len() < MARKS_MAX || self.ranges.get_prev(&seq.next()).is_some_and(|(_, end)| *end >= seq)
    }

    pub(crate) fn contains(&self, seq: &Seq) -> bool {
        self.range_of(*seq).is_some()
    }

    /// The consecutive marks that include this one.
    pub(crate) fn range_of(&self, seq: Seq) -> Option<Range<Seq>> {
        self.ranges.get_prev(&seq).map(|(start, end)| *start..*end).filter(|range| range.contains(&seq))
    }

    pub(crate) fn first(&self) -> Option<Seq> {
        self.ranges.get_min().map(|(start, _)| *start)
    }

    pub(crate) fn last(&self) -> Option<Seq> {
        self.ranges.get_max().map(|(_, end)| Seq::new(end.get() - 1))
    }

    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = Range<Seq>> {
        self.ranges.iter().map(|(start, end)| *start..*end)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Seq> {
        self.ranges().flat_map(|range| range.start.get()..range.end.get()).map(Seq::new)
    }

    /// Counts the marks among some sequences. Visits every range.
    pub(crate) fn count(&self, among: Range<Seq>) -> u64 {
        let overlap =
            |range: Range<Seq>| range.end.min(among.end).get().saturating_sub(range.start.max(among.start).get());
        self.ranges().map(overlap).sum()
    }

    pub(crate) fn insert(&mut self, seq: Seq) {
        if !self.contains(&seq) {
            self.insert_range(seq..seq.next());
        }
    }

    /// Adds sequences of which none is marked yet.
    pub(crate) fn insert_range(&mut self, new: Range<Seq>) {
        assert!(!new.is_empty(), "invariant 1: {new:?}");
        self.len += new.end.above(new.start);

        let end = self.ranges.remove(&new.end).unwrap_or(new.end);
        let before = self.ranges.get_prev(&new.start).filter(|(_, end)| **end == new.start);
        self.ranges.insert(before.map_or(new.start, |(start, _)| *start), end);
    }

    /// Removes a mark, and returns whether it was present.
    pub(crate) fn remove(&mut self, seq: &Seq) -> bool {
        let Some(range) = self.range_of(*seq) else { return false };
        self.ranges.remove(&range.start);
        for rest in [range.start..*seq, seq.next()..range.end] {
            if !rest.is_empty() {
                self.ranges.insert(rest.start, rest.end);
            }
        }

        self.len -= 1;
        self.is_compact &= self.len > 0;
        true
    }
}

/// Approximate limit on the marks, or ranges of them, per group and partition. Each adds to the state.
pub const MARKS_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::{Marks, Seq};

    proptest! {
        #[test]
        fn marks_are_a_set_of_maximal_ranges(steps in proptest::collection::vec((any::<bool>(), 1_u64..20), 0..60)) {
            let mut real = Marks::default();
            let mut naive = BTreeSet::new();
            for (adds, number) in steps {
                let seq = Seq::new(number);
                if adds {
                    real.insert(seq);
                    naive.insert(seq);
                } else {
                    prop_assert_eq!(real.remove(&seq), naive.remove(&seq));
                }
            }

            prop_assert!(real.iter().eq(naive.iter().copied()));
            prop_assert!(real.ranges().all(|range| !real.contains(&range.end)));
            prop_assert_eq!((real.len(), real.last()), (naive.len() as u64, naive.last().copied()));
            let among = Seq::new(5)..Seq::new(12);
            prop_assert_eq!(real.count(among.clone()), naive.range(among).count() as u64);
        }
    }
}
