//! The jobs that have ended after their publish had left the age limit, as after a long delay.
//!
//! A lower bound would make all later jobs count as recent again, and serve data whose retention has passed.
//!
//! # Invariants
//! 1. The entries ascend in time, and there are at most [`LATE_ENDS_MAX`]. No range is empty.

use std::collections::VecDeque;
use std::ops::Range;

use mortarmq_types::{Seq, TopicTime};

use super::Retention;

/// Consecutive jobs, with the cluster time of their last end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LateEnds(pub(crate) VecDeque<(Range<Seq>, TopicTime)>);

impl LateEnds {
    /// Records the end of some jobs. Returns `false` if there is no room for it.
    pub(super) fn note(&mut self, seqs: Range<Seq>, now: TopicTime, retention: &Retention) -> bool {
        let step_of = |time: TopicTime| time.get() / retention.step_ms();
        while self.0.pop_front_if(|(_, time)| now.since_ms(*time) >= retention.ms).is_some() {}

        // Jobs end in any order, and each one that fills a gap joins its neighbors.
        let mut joined = seqs;
        for _ in 0..2 {
            let mut recent = self.0.iter().enumerate().rev().take(NEIGHBORS_MAX);
            let touches = |(other, time): &(Range<Seq>, TopicTime)| {
                step_of(*time) == step_of(now) && other.start <= joined.end && joined.start <= other.end
            };
            let Some((index, _)) = recent.find(|(_, entry)| touches(entry)) else { break };
            let (other, _) = self.0.remove(index).expect("found above");
            joined = joined.start.min(other.start)..joined.end.max(other.end);
        }

        let has_room = self.0.len() < LATE_ENDS_MAX;
        if has_room {
            self.0.push_back((joined, now));
        }
        has_room
    }

    /// The jobs that have ended less than `age_ms` ago.
    pub(super) fn younger(&self, age_ms: u64, now: TopicTime) -> impl Iterator<Item = &Range<Seq>> {
        self.0.iter().rev().take_while(move |(_, time)| now.since_ms(*time) < age_ms).map(|(seqs, _)| seqs)
    }
}

/// Bounds a partition's memory and snapshot to 384 KiB.
pub(crate) const LATE_ENDS_MAX: usize = 16_384;
/// The newest entries that an end may join.
const NEIGHBORS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Retention = Retention { ms: 6400, bytes: 0, keep_settled: true };

    fn note(ends: &mut LateEnds, seq: u64, time: u64) -> bool {
        ends.note(Seq::new(seq)..Seq::new(seq + 1), TopicTime::new(time), &RETENTION)
    }

    #[test]
    fn neighbors_share_an_entry_within_one_step() {
        let mut ends = LateEnds::default();
        for (seq, time) in [(3, 0), (1, 1), (7, 2), (2, 3), (4, 200)] {
            assert!(note(&mut ends, seq, time));
        }

        let younger = |now| ends.younger(RETENTION.ms, TopicTime::new(now)).map(|it| it.start.get()..it.end.get());
        assert_eq!(younger(200).collect::<Vec<_>>(), [4..5, 1..4, 7..8]);
        assert_eq!(younger(6402).collect::<Vec<_>>(), [4..5, 1..4]);
    }

    #[test]
    fn room_returns_when_ends_have_aged() {
        let mut ends = LateEnds::default();
        assert!((0..LATE_ENDS_MAX as u64).all(|number| note(&mut ends, 2 * number + 2, 0)));

        assert!(!note(&mut ends, 100_000, 6399));
        assert!(note(&mut ends, 100_000, 6400));
        assert_eq!(ends.0.len(), 1);
    }
}
