//! Unique and distinct messages: a header says whether a message with a key takes part in superseding in the group `default`.
//!
//! The header's value is the topic's name, so that a consumer which republishes all headers to another topic drops nothing there.
//!
//! An index entry has no space for the uniqueness, and nodes of older builds must write the same entries. So each partition keeps
//! it as runs of sequences. A task's jobs form one run, except while two versions of its code enqueue.
//!
//! # Invariants
//! 1. A partition has at most `RUNS_MAX` runs. Their starts ascend.
//! 2. No run has a higher uniqueness than `Topic::uniqueness`.

use std::collections::VecDeque;

use mortarmq_delivery::Uniqueness;
use mortarmq_types::{Partition, Seq, mutant};

use crate::queue::QUEUE_GROUP;
use crate::record;
use crate::state::Topic;
use crate::state::groups::Groups;

/// The header of a message that is [`Uniqueness::Unique`].
pub const UNIQUE_HEADER: &str = "mortarmq-unique";
/// The header of a message that is [`Uniqueness::Distinct`].
pub const DISTINCT_HEADER: &str = "mortarmq-distinct";

/// The first sequence and the uniqueness of each run in a partition. Only messages with a key start a run.
///
/// A trim removes no run, because a redrive can bring back a trimmed message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UniquenessRuns(pub(crate) VecDeque<(Seq, Uniqueness)>);

impl UniquenessRuns {
    pub(crate) fn of(&self, seq: Seq) -> Uniqueness {
        let started = self.0.partition_point(|(start, _)| *start <= seq);
        started.checked_sub(1).map_or(Uniqueness::Unstated, |last| self.0[last].1)
    }

    fn push(&mut self, seq: Seq, uniqueness: Uniqueness) {
        let (start, current) = self.0.back().copied().unwrap_or_default();
        assert!(start < seq, "invariant 1: sequence {seq} does not ascend");
        if uniqueness == current {
            return;
        }

        // A group that keeps up has long scanned the oldest runs. Any other delivers their messages, which loses none.
        if self.0.len() == RUNS_MAX {
            self.0.remove(1);
            self.0[0].1 = Uniqueness::Distinct;
        }
        self.0.push_back((seq, uniqueness));
    }
}

impl Topic {
    /// The uniqueness that the headers of an encoded record state for this topic. If it has both headers, it is distinct.
    pub(crate) fn stated_uniqueness(&self, record: &[u8]) -> Uniqueness {
        let mut uniqueness = Uniqueness::Unstated;
        for (name, _) in record::headers(record).filter(|(_, value)| *value == self.name.as_bytes()) {
            if name == DISTINCT_HEADER.as_bytes() {
                return Uniqueness::Distinct;
            }
            if name == UNIQUE_HEADER.as_bytes() {
                uniqueness = Uniqueness::Unique;
            }
        }
        uniqueness
    }

    /// Records the uniqueness of a partition's newest message, which has a key.
    #[inline]
    pub(crate) fn note_uniqueness(&mut self, groups: &mut Groups, partition: Partition, uniqueness: Uniqueness) {
        if uniqueness > self.uniqueness {
            self.raise_uniqueness(groups, uniqueness);
        }
        if self.uniqueness == Uniqueness::Unstated {
            return;
        }

        let mut uniqueness = uniqueness;
        mutant!(UniquenessOfTopic, uniqueness = self.uniqueness);
        let stored = self.partition_mut(partition.index()).expect("it has just stored the message");
        stored.uniqueness.push(stored.last_seq, uniqueness);
    }

    /// Sets [`Self::uniqueness`], and its copy in the group `default`.
    #[cold]
    pub(crate) fn raise_uniqueness(&mut self, groups: &mut Groups, uniqueness: Uniqueness) {
        self.uniqueness = uniqueness;
        if let Some(id) = self.groups.get(QUEUE_GROUP) {
            groups.get_mut(id).expect("invariant 1: a topic's groups exist").settings.traits.uniqueness = uniqueness;
        }
    }

    /// Whether it has ever stored a unique message.
    pub(crate) fn has_unique(&self) -> bool {
        self.uniqueness == Uniqueness::Unique
    }

    /// Whether the topic has unique messages, but no group yet in which they could supersede each other.
    pub(crate) fn awaits_superseding(&self) -> bool {
        self.has_unique() && self.groups.is_empty() && !self.has_read_group
    }
}

/// The runs of a partition take at most 16 KiB, and count toward no limit.
pub(crate) const RUNS_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p4_forgotten_runs_are_distinct() {
        let stated = |number: u64| [Uniqueness::Unstated, Uniqueness::Unique][number as usize / 2 % 2];
        let mut runs = UniquenessRuns::default();
        for number in 1..3000 {
            runs.push(Seq::new(number), stated(number));
        }

        let forgotten = 2..3000 - 2 * (RUNS_MAX as u64 - 1);
        for number in 1..3000 {
            let expected = if forgotten.contains(&number) { Uniqueness::Distinct } else { stated(number) };
            assert_eq!(runs.of(Seq::new(number)), expected, "message {number}");
        }
        assert_eq!(runs.0.len(), RUNS_MAX);
    }
}
