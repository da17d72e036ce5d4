//! The messages with a key that came from another queue: forwarded dead letters, those of move tasks, and their copies.
//!
//! Such a message is older than its sequence says, so it must not supersede a waiting one under `keep_latest`.
//!
//! # Invariants
//! 1. There are at most `RANGES_MAX` ranges. They ascend, none is empty, and no two touch.

use std::ops::Range;

use mortarmq_types::{KeyHash, Partition, Seq, TopicIncarnation};

use super::{State, topic_of};
use crate::rule::Rule;

/// The returned messages of a partition. Beyond the limit it includes old ones that are not, which then run instead of being dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Returned(pub(crate) Vec<Range<Seq>>);

impl Returned {
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        let next = self.0.partition_point(|range| range.end <= seq);
        self.0.get(next).is_some_and(|range| range.start <= seq)
    }

    pub(crate) fn forget_below(&mut self, first_seq: Seq) {
        self.0.retain(|range| range.end > first_seq);
    }

    fn push(&mut self, seq: Seq) {
        assert!(self.0.last().is_none_or(|last| last.end <= seq), "invariant 1: sequence {seq} does not ascend");

        match self.0.last_mut() {
            Some(last) if last.end == seq => last.end = seq.next(),
            _ => self.0.push(seq..seq.next()),
        }

        // A group that keeps up has long passed the oldest ones.
        if self.0.len() > RANGES_MAX {
            let oldest = self.0.remove(0);
            self.0[0].start = oldest.start;
        }
    }
}

impl State {
    /// Records that the newest message of a partition has returned, from apply version 4 on.
    pub(crate) fn note_returned(&mut self, topic: TopicIncarnation, partition: Partition, key: KeyHash) {
        if key.is_some() && self.has(Rule::PartitionsTrackReturned) {
            let stored = topic_of(&mut self.topics, topic).and_then(|topic| topic.partition_mut(partition.index()));
            let stored = stored.expect("it has just stored the message");
            stored.kept.returned.push(stored.last_seq);
        }
    }
}

/// They take 4 KiB, and count toward no limit.
pub(crate) const RANGES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgets_no_message_at_its_limit() {
        let mut returned = Returned::default();
        let seqs: Vec<_> = (1..=1000).map(|number| Seq::new(number * number)).collect();
        seqs.iter().for_each(|seq| returned.push(*seq));

        assert_eq!(returned.0.len(), RANGES_MAX);
        assert!(seqs.iter().all(|seq| returned.contains(*seq)));
        assert!(!seqs[800..].iter().any(|seq| returned.contains(seq.next())));

        returned.forget_below(seqs[999]);
        assert_eq!(returned.0.len(), 1);
    }
}
