//! Approximate apply time of each command. A history record's `call` is the last sampled time before its command was applied.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_node::Delivery;
use mortarmq_types::{CommitIndex, TopicIncarnation};

/// Timestamped samples of the commit index. Consecutive samples have different indexes.
#[derive(Default)]
pub(crate) struct Samples {
    seen: VecDeque<(u64, CommitIndex)>,
    /// In a fleet, the samples of whichever shard has served each topic.
    pub(super) of_topics: BTreeMap<TopicIncarnation, Self>,
    /// In a fleet, the last time at which a move had each topic paused.
    pub(crate) paused_us: BTreeMap<TopicIncarnation, u64>,
}

impl Samples {
    /// Records the commit index at the start of a turn.
    pub(crate) fn note(&mut self, at_us: u64, commit: CommitIndex) {
        match self.seen.back_mut() {
            // Keep the latest time for this index.
            Some((last_us, last)) if *last == commit => *last_us = at_us,
            Some((_, last)) if *last > commit => {}
            _ => self.seen.push_back((at_us, commit)),
        }
        if self.seen.len() > KEPT {
            self.seen.pop_front();
        }
    }

    /// The highest commit index that was sampled.
    pub(crate) fn newest(&self) -> CommitIndex {
        self.seen.back().map_or(CommitIndex::ZERO, |(_, commit)| *commit)
    }

    /// Returns the last sampled time at which the command of a delivery was not yet applied.
    pub(crate) fn before(&self, delivery: &Delivery) -> u64 {
        let seen = &self.of_topics.get(&delivery.topic).unwrap_or(self).seen;
        let earlier = seen.partition_point(|(_, commit)| *commit < delivery.position.commit_index);
        earlier.checked_sub(1).map_or(0, |index| seen[index].0)
    }
}

/// Samples kept. A delivery rarely lags its command by more turns; if it does, its `call` is too early and the check is weaker.
const KEPT: usize = 1 << 16;
