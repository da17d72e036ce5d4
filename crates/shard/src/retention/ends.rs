//! A job's retention counts from its end, from apply version 5 on.
//!
//! The history of a message, which has its outcome, stays for `retention_ms` after a working group has settled it, even if its record
//! is trimmed earlier. Under the default retention of the preset `jobs`, the record stays that long too. A size limit or
//! `keep_settled: false` removes both together.
//!
//! An unsettled dead letter holds back neither, or one neglected failure would keep all later jobs on disk. It describes its job itself.

use std::sync::Arc;

use mortarmq_types::{GroupId, Partition, Seq, TopicTime};

use super::Retention;
use crate::ledger::LedgerKind;
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::Preset;
use crate::state::{PartitionState, State, Topic, topic_of};

impl LedgerKind {
    /// Whether the event restarts the retention of its message's history.
    pub(crate) const fn restarts_retention(self) -> bool {
        self.is_end() || matches!(self, Self::Redriven)
    }
}

impl State {
    /// Whether the default retention keeps a topic's messages from their enqueue on, and counts from their end.
    pub(super) fn keeps_jobs(&self, topic: &Topic) -> bool {
        self.has(Rule::JobsAreKeptWithoutWorker) && self.retention_source(topic).settings.preset() == Preset::Jobs
    }

    /// Restarts the retention of the history from `seq` on. Other groups than the working ones do not, so that a nightly replay
    /// cannot keep a topic forever.
    pub(crate) fn note_end(&mut self, id: GroupId, partition: Partition, seq: Seq) {
        if !self.has(Rule::RetentionCountsFromEnd) {
            return;
        }
        let group = &self.groups[&id];
        let topic = &self.topics[&group.topic];
        let retention = self.retention(topic);
        let is_queue = group.name == QUEUE_GROUP && (!group.is_unread || self.keeps_jobs(topic));
        if !retention.counts_from_end() || !(is_queue || self.is_worker(group)) {
            return;
        }

        let now = self.now(topic).cluster;
        let topic = topic_of(&mut self.topics, group.topic).expect("looked up above");
        // `partition_mut` would have every group look at the partition again.
        let kept = &mut Arc::make_mut(&mut topic.partitions[partition.index()]).kept;
        kept.end_times.note(seq, now, retention.step_ms());
        kept.history_from = kept.history_from.min(seq);
    }
}

impl Retention {
    const fn counts_from_end(&self) -> bool {
        self.keep_settled && self.ms != 0
    }

    /// A lower bound on the messages that have ended less than the age limit ago.
    pub(super) fn first_recent_end(&self, partition: &PartitionState, now: TopicTime) -> Seq {
        let first = self.counts_from_end().then(|| partition.kept.end_times.first_younger(self.ms, now));
        first.flatten().unwrap_or(Seq::MAX)
    }
}
