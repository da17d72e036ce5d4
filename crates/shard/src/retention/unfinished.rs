//! No default deletes unfinished work, from apply version 3 on (P4).
//!
//! If nobody has set a topic's `retention_ms`, it stops at the first unsettled message of each group that has had a consumer. In a
//! partition that has received a dead letter, every group counts. So does a group that can still expect its first consumer. An `expire_idle_ms`
//! from the cluster defaults spares the same groups, and the working groups of the preset `jobs`.

use std::ops::Range;

use mortarmq_delivery::{Delayed, GroupPartition, Now};
use mortarmq_types::{GroupId, Seq, TopicTime, mutant};

use super::delays::expires_first;
use super::{Kept, Stop};
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::{Setting, Source};
use crate::state::{Group, PartitionState, State, Topic};

/// The newest messages of a partition, if all of them have a TTL. Only a delivery reads a message's own expiry, so without this
/// bound a group whose consumers have gone would keep expired messages forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TtlRun {
    pub(crate) first_seq: Seq,
    pub(crate) longest_ms: u64,
}

impl Kept {
    /// Records the expiry of a new message; 0 means never.
    #[inline]
    pub(crate) fn note_expiry(&mut self, seq: Seq, expires_at_ms: u64, now: TopicTime) {
        if expires_at_ms == 0 {
            self.ttl_run = None;
            return;
        }

        let run = self.ttl_run.get_or_insert(TtlRun { first_seq: seq, longest_ms: 0 });
        run.longest_ms = run.longest_ms.max(expires_at_ms.saturating_sub(now.get()));
    }

    /// A time by which a message has expired, if it and all later ones are known to have a TTL.
    #[must_use]
    pub fn expired_by(&self, seq: Seq) -> Option<TopicTime> {
        let run = self.ttl_run.filter(|run| run.first_seq <= seq)?;
        Some(self.marks.stored_before(seq).unwrap_or(self.stored_at).after_ms(run.longest_ms))
    }
}

impl State {
    /// Records that a consumer has joined a group or asked it for messages.
    pub(crate) fn note_consumer(&mut self, id: GroupId) {
        mutant!(ConsumerForgotten, return);

        if self.has(Rule::EveryReadGroupWorks) && self.groups.get(&id).is_some_and(|group| group.is_unread) {
            self.add_worker(id);
        }
        if let Some(group) = self.group_mut(id) {
            group.is_unread = false;
            group.is_spared = false;
        }
    }

    /// Whether an idle group must stay, because only a default would delete it and it has unfinished work or the outcomes of jobs.
    pub(crate) fn outlasts_expiry(&self, group: &Group) -> bool {
        let topic = &self.topics[&group.topic];
        let has_outcomes = self.keeps_jobs(topic) && !group.is_unread && self.is_worker(group);
        let has_work = |(own, partition): (&GroupPartition, &PartitionState)| {
            self.is_protected(group, partition) && own.counters(partition.last_seq).depth > 0
        };

        self.has(Rule::DefaultsKeepUnfinishedWork)
            && group.settings.source(Setting::ExpireIdleMs) == Source::Cluster
            && (has_outcomes || group.partitions_of(topic).any(has_work))
    }

    /// Where each group stops the default retention of a partition. The messages of a topic without groups wait for its first.
    pub(super) fn unfinished(&self, topic: &Topic, number: usize, now: Now) -> Vec<(Option<GroupId>, Stop)> {
        if !self.has_default_retention(topic) {
            return Vec::new();
        }
        let partition = &topic.partitions[number];
        if topic.groups.is_empty() && partition.kept.has_dead_letters {
            return vec![(None, Stop::Found(partition.kept.first_seq))];
        }
        if topic.groups.is_empty() && self.awaits_consumer(topic, QUEUE_GROUP) {
            return vec![(None, Stop::Found(partition.kept.first_unfinished()))];
        }

        let expired = partition
            .kept
            .ttl_run
            .and_then(|run| Some(run.first_seq..partition.older_than(run.longest_ms, now.cluster)?));
        let expired = expired.unwrap_or_default();

        let mut stops = Vec::new();
        for id in topic.groups.values() {
            let group = &self.groups[id];
            let forwards = self.forwards_expired(group);
            let is_expendable = |it: &Delayed| !forwards && expires_first(it, now);

            if (forwards || self.is_protected(group, partition))
                && let Some(stop) = first_unsettled(partition, &group.partitions[number], is_expendable)
            {
                let has_expired = !forwards && expired.contains(&stop.seq());
                let own = &group.partitions[number];
                stops.push((Some(*id), if has_expired { first_live(own, stop.seq()..expired.end) } else { stop }));
            }
        }
        stops
    }

    fn is_protected(&self, group: &Group, partition: &PartitionState) -> bool {
        let topic = &self.topics[&group.topic];
        let lacks_worker = topic.groups.get(QUEUE_GROUP).is_none_or(|id| self.groups[id].is_unread);
        let awaits_worker =
            self.awaits_consumer(topic, &group.name) && (lacks_worker || self.has(Rule::EveryPresetAwaitsConsumer));
        !group.is_unread || partition.kept.has_dead_letters || awaits_worker
    }

    /// Whether a group without a consumer can still expect one. Most topics get `default` unasked, so that of a plain topic cannot,
    /// once another group or a link reads the topic.
    pub(crate) fn awaits_consumer(&self, topic: &Topic, group: &str) -> bool {
        let is_bypassed = group == QUEUE_GROUP && (topic.has_read_group || !topic.children.is_empty());
        self.keeps_jobs(topic) || (self.has(Rule::EveryPresetAwaitsConsumer) && !is_bypassed)
    }
}

/// Where retention stops in a range of messages whose TTLs have ended. A job that has begun outlives its TTL.
fn first_live(group: &GroupPartition, expired: Range<Seq>) -> Stop {
    mutant!(BegunJobExpires, return Stop::Found(expired.end));
    Stop::Found(group.first_begun(expired.clone()).unwrap_or(expired.end))
}

/// A group's lowest unsettled message, except redriven ones and expendable delayed ones.
pub(super) fn first_unsettled(
    partition: &PartitionState,
    group: &GroupPartition,
    is_expendable: impl Fn(&Delayed) -> bool,
) -> Option<Stop> {
    let schedule = &partition.schedule;
    let skipped = schedule.messages_from(group.due_start()).take_while(|it| it.at.seq < group.position());
    let skipped = skipped.map(|it| (it.at.seq, group.is_delayed(it.at.due, it.at.seq) && !is_expendable(&it)));
    let delayed = if group.delayed() == 0 { None } else { Stop::find(skipped) };

    let expires = |seq: Seq| schedule.get(seq).is_some_and(|it| is_expendable(&it) && !group.has_withdrawn(it.at));
    let ahead = (group.position().get()..=partition.last_seq.get()).map(Seq::new);
    let new = Stop::find(ahead.map(|seq| (seq, group.owes(seq, None) && (!expires(seq) || group.has_begun(seq)))));

    [group.lowest_offered().map(Stop::Found), delayed, new].into_iter().flatten().min_by_key(|stop| stop.seq())
}
