//! A job's retention counts from its end, from apply version 5 on.
//!
//! The history of a message, which has its outcome, stays for `retention_ms` after a working group has settled it, even if its record
//! is trimmed earlier. Under the default retention of the preset `jobs`, the record stays that long too. A size limit or
//! `keep_settled: false` removes both together.
//!
//! An unsettled dead letter holds back neither, or one neglected failure would keep all later jobs on disk. It describes its job itself.
//! For the same reason, only a job's first death counts as an end. Under the default retention, a redriven job holds its history
//! until it is settled. So does a job that an unsettled [parent](crate::parents) names, under any age limit.

use std::cell::LazyCell;
use std::ops::Range;
use std::sync::Arc;

use mortarmq_delivery::JobState;
use mortarmq_types::{ClusterTime, GroupId, Partition, Seq, TopicIncarnation, TopicTime};

use super::{Kept, Retention};
use crate::ledger::LedgerKind;
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::Preset;
use crate::state::{PartitionState, State, Topic, topic_of};

impl LedgerKind {
    /// Whether every such event restarts the retention of its message's history. A death does so only once.
    pub(crate) const fn restarts_retention(self) -> bool {
        self.is_end() && !matches!(self, Self::Dead(_))
    }
}

impl State {
    /// Whether the default retention keeps a topic's messages from their enqueue on, and counts from their end.
    pub(super) fn keeps_jobs(&self, topic: &Topic) -> bool {
        self.has(Rule::JobsAreKeptWithoutWorker) && self.retention_source(topic).settings.preset() == Preset::Jobs
    }

    /// Restarts the retention of the history of some messages. Other groups than the working ones do not, so that a nightly replay
    /// cannot keep a topic forever.
    pub(crate) fn note_ends(&mut self, id: GroupId, partition: Partition, runs: impl IntoIterator<Item = Range<Seq>>) {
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

        if let Some(first) = self.restart_retention(group.topic, partition, runs) {
            self.reopen_history(id, partition, first);
        }
    }

    /// Keeps the history of a message that a group has again, even if its earlier events are trimmed.
    pub(crate) fn note_redrive(&mut self, id: GroupId, partition: Partition, seq: Seq) {
        if self.has(Rule::RetentionCountsFromEnd) {
            self.reopen_history(id, partition, seq);
        }
    }

    /// Restarts the retention of the history that a partition still has of some messages, if the partition exists.
    pub(crate) fn restart_history(&mut self, id: TopicIncarnation, partition: Partition, seqs: Range<Seq>) {
        let Some(topic) = self.topics.get(&id).filter(|topic| self.retention(topic).counts_from_end()) else { return };
        let Some(stored) = topic.partitions.get(partition.index()) else { return };

        let retained = seqs.start.max(stored.kept.history_from)..seqs.end.min(stored.last_seq.next());
        self.restart_retention(id, partition, (!retained.is_empty()).then_some(retained));
    }

    /// Returns the first of the messages.
    fn restart_retention(
        &mut self,
        id: TopicIncarnation,
        partition: Partition,
        runs: impl IntoIterator<Item = Range<Seq>>,
    ) -> Option<Seq> {
        let topic = &self.topics[&id];
        let (retention, now) = (self.retention(topic), self.now(topic).cluster);
        let lists_late_ends = self.has(Rule::LateEndsStandAlone) && self.keeps_jobs(topic);
        let aged = lists_late_ends.then(|| retention.beyond_age(&topic.partitions[partition.index()], now));
        let late_below = aged.flatten().unwrap_or(Seq::ZERO);

        let kept = self.kept_mut(id, partition);
        let (mut first, mut first_unlisted) = (Seq::MAX, Seq::MAX);
        for mut seqs in runs {
            first = first.min(seqs.start);
            if seqs.start < late_below && kept.late_ends.note(seqs.start..seqs.end.min(late_below), now, &retention) {
                seqs.start = late_below;
            }
            if !seqs.is_empty() {
                first_unlisted = first_unlisted.min(seqs.start);
            }
        }

        if first_unlisted != Seq::MAX {
            kept.end_times.note(first_unlisted, now, retention.step_ms());
        }
        (first != Seq::MAX).then_some(first)
    }

    /// The sequence below which a partition's history may be trimmed for its age at `time`.
    pub(crate) fn history_target(&self, id: TopicIncarnation, number: usize, time: ClusterTime) -> Seq {
        let topic = &self.topics[&id];
        let stored = &topic.partitions[number];
        let mut below =
            self.retention(topic).first_recent_end(stored, self.now_at(topic, time).cluster).min(stored.kept.first_seq);

        if self.has(Rule::RetentionCountsFromEnd) && self.has_default_retention(topic) {
            let working = topic.working_groups(&self.groups, self.defaults().apply_version);
            let redriven = working.filter_map(|group| group.partitions[number].sources().next());
            below = redriven.map(|(seq, _)| seq).fold(below, Seq::min);
        }
        // The search is slow, and most checks find nothing to trim anyway.
        if below > stored.kept.history_from {
            below = self.first_kept_for_parents(id, Partition::from_index(number)).map_or(below, |seq| seq.min(below));
        }
        below
    }

    /// A test for the jobs of a task's partition that have outlived their retention, and are stored only because an earlier one must stay.
    pub fn past_retention(
        &self,
        id: TopicIncarnation,
        partition: Partition,
        time: ClusterTime,
    ) -> impl Fn(Seq) -> bool {
        let topic = self.topics.get(&id).filter(|topic| self.keeps_jobs(topic) && !topic.groups.is_empty());
        let aged = topic.and_then(|topic| {
            let (retention, now) = (self.retention(topic), self.now_at(topic, time).cluster);
            let stored = topic.partitions.get(partition.index())?;
            let first_recent = stored.kept.end_times.first_younger(retention.ms, now).unwrap_or(Seq::MAX);
            let has_ended_late =
                move |seq| stored.kept.late_ends.younger(retention.ms, now).any(|it| it.contains(&seq));
            Some((topic, retention.beyond_age(stored, now)?.min(first_recent), has_ended_late))
        });
        // This search visits every topic.
        let kept_for_parents = LazyCell::new(move || self.first_kept_for_parents(id, partition));

        move |seq| {
            let is_settled = |group: &String| {
                self.job(id, group, partition, seq, time).ok().is_none_or(|status| status.state == JobState::Settled)
            };
            aged.is_some_and(|(topic, below, has_ended_late)| {
                seq < below && !has_ended_late(seq) && topic.groups.keys().all(is_settled)
            }) && kept_for_parents.is_none_or(|kept| seq < kept)
        }
    }

    fn reopen_history(&mut self, id: GroupId, partition: Partition, seq: Seq) {
        let kept = self.kept_mut(self.groups[&id].topic, partition);
        kept.history_from = kept.history_from.min(seq);
    }

    fn kept_mut(&mut self, id: TopicIncarnation, partition: Partition) -> &mut Kept {
        let topic = topic_of(&mut self.topics, id).expect("the caller has looked it up");
        // `partition_mut` would have every group look at the partition again.
        &mut Arc::make_mut(&mut topic.partitions[partition.index()]).kept
    }
}

impl Retention {
    const fn counts_from_end(&self) -> bool {
        self.keep_settled && self.ms != 0
    }

    /// A lower bound on the messages that have ended less than the age limit ago.
    pub(super) fn first_recent_end(&self, partition: &PartitionState, now: TopicTime) -> Seq {
        if !self.counts_from_end() {
            return Seq::MAX;
        }
        let late = partition.kept.late_ends.younger(self.ms, now).map(|seqs| seqs.start);
        late.chain(partition.kept.end_times.first_younger(self.ms, now)).min().unwrap_or(Seq::MAX)
    }
}
