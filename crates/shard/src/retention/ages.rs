//! A sparse record of the messages that age from a later time than their publish.
//!
//! # Invariants
//! 1. The entries ascend in sequence and in time, and there are at most [`AGE_STARTS_MAX`].

use mortarmq_types::{Seq, TopicTime};

/// From each entry's sequence on, messages age no earlier than from its cluster time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgeStarts(pub(crate) Vec<(Seq, TopicTime)>);

impl AgeStarts {
    /// Records a message. Those that start to age within one step share an entry, which errs toward keeping.
    pub(super) fn note(&mut self, mut seq: Seq, mut start: TopicTime, step_ms: u64) {
        let step_ms = if step_ms == 0 { UNLIMITED_STEP_MS } else { step_ms };
        let step_of = |time: TopicTime| time.get() / step_ms;
        while let Some((last_seq, last_start)) =
            self.0.pop_if(|(last_seq, last_start)| *last_seq >= seq || step_of(*last_start) >= step_of(start))
        {
            (seq, start) = (seq.min(last_seq), start.max(last_start));
        }

        if self.0.len() == AGE_STARTS_MAX {
            let (oldest, _) = self.0.remove(0);
            self.0[0].0 = oldest;
        }
        self.0.push((seq, start));
    }

    /// A lower bound on the recorded messages that are younger than `age_ms`.
    pub(super) fn first_younger(&self, age_ms: u64, now: TopicTime) -> Option<Seq> {
        self.0.iter().find(|(_, start)| now.since_ms(*start) < age_ms).map(|(seq, _)| *seq)
    }
}

/// The steps of two retention periods, so that merging the oldest entries keeps nothing longer (2 KiB).
pub(crate) const AGE_STARTS_MAX: usize = 128;
/// The step of a topic without an age limit, which may get one later.
const UNLIMITED_STEP_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_bounded_and_never_early() {
        let all: Vec<_> = (8..2000).map(|n| (Seq::new(n ^ 5), n * 3)).collect();
        let mut starts = AgeStarts::default();
        for (seq, start) in &all {
            starts.note(*seq, TopicTime::new(*start), 10);
            assert!(starts.0.len() <= AGE_STARTS_MAX);
        }

        let exact = |time: u64| all.iter().filter(|it| it.1 > time).map(|it| it.0).min().unwrap_or(Seq::MAX);
        for time in (0..6010).step_by(7) {
            let found = starts.first_younger(640, TopicTime::new(time + 640)).unwrap_or(Seq::MAX);
            assert!(found <= exact(time), "early at {time}");
            assert!(time < 5000 || found >= exact(time - 10), "more than a step late at {time}");
        }
    }
}
