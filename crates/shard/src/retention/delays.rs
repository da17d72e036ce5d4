//! Retention of delayed messages, from apply version 3 on.
//!
//! A delayed message ages from its due time, unless nobody will receive it: every group has dropped it, or its TTL ends first.
//! That can change while it waits, so the marks record only when it was stored. The schedule supplies its due time, and
//! `Kept::due_times` does after it has left the schedule. A rescheduled or postponed message ages from its new due time, until it is settled.

use mortarmq_delivery::{Delayed, DuePosition, GroupPartition, Now, Phase};
use mortarmq_types::{Seq, TopicIncarnation, TopicTime};

use super::Stop;
use crate::rule::Rule;
use crate::state::{State, Topic, topic_of};

impl State {
    /// Lowers `below` to the first delayed message that has not been due for the topic's retention.
    pub(super) fn bound_by_delays(&self, topic: &Topic, number: usize, below: Seq, now: Now) -> Seq {
        let age_ms = self.retention(topic).ms;
        let cutoff = TopicTime::new(now.cluster.get().saturating_sub(age_ms));
        let unscheduled = topic.partitions[number].kept.due_times.first_younger(age_ms, now.cluster);
        let scheduled = self.first_due_after(topic, number, cutoff, now).map(Stop::seq);

        unscheduled.into_iter().chain(scheduled).fold(below, Seq::min)
    }

    /// The lowest scheduled or deferred message that is due after `cutoff` and can still be received.
    pub(super) fn first_due_after(&self, topic: &Topic, number: usize, cutoff: TopicTime, now: Now) -> Option<Stop> {
        let scheduled = topic.partitions[number].schedule.messages_from(self.awaited_from(topic, number));
        let groups = || topic.groups.values().map(|id| &self.groups[id].partitions[number]);
        let is_awaited = |at| topic.groups.is_empty() || groups().any(|own| own.follows_schedule(at));
        let holds = |message: &Delayed| {
            now.when_delay(message.at.due) > cutoff && !expires_first(message, now) && is_awaited(message.at)
        };

        let first = Stop::find(scheduled.map(|message| (message.at.seq, holds(&message))));
        groups().filter_map(|own| first_deferred_after(own, cutoff, now)).chain(first).min_by_key(|stop| stop.seq())
    }

    /// Records the due times of the first `most` scheduled messages up to `last`, before they leave the schedule.
    pub(crate) fn keep_due_times(&mut self, id: TopicIncarnation, number: usize, last: DuePosition, most: u32) {
        if !self.has(Rule::RetentionFollowsSchedule) {
            return;
        }

        let topic = &self.topics[&id];
        let now = self.now(topic);
        let awaited_from = self.awaited_from(topic, number);
        let leaving = topic.partitions[number].schedule.iter().take(most as usize);
        let due: Vec<DuePosition> = leaving
            .take_while(|message| message.at <= last)
            .filter(|message| message.at.seq >= awaited_from && !expires_first(message, now))
            .map(|message| DuePosition { due: now.when_delay(message.at.due), seq: message.at.seq })
            .collect();

        self.note_due(id, number, &due);
    }

    /// Lets the messages that are due after an outage age from now on: delays count that outage, but retention does not.
    pub(crate) fn keep_due_after_outage(&mut self) {
        if !self.has(Rule::RetentionFollowsSchedule) {
            return;
        }

        let mut overdue = Vec::new();
        for (id, topic) in &self.topics {
            let now = self.now(topic);
            for (number, partition) in topic.partitions.iter().enumerate() {
                if partition.schedule.has_due(now.delay)
                    && let Some(first) = partition.schedule.from_seq(self.awaited_from(topic, number)).next()
                {
                    overdue.push((*id, number, DuePosition { due: now.cluster, seq: first.seq }));
                }
            }
        }

        for (id, number, entry) in overdue {
            self.note_due(id, number, &[entry]);
        }
    }

    fn note_due(&mut self, id: TopicIncarnation, number: usize, due: &[DuePosition]) {
        let step_ms = self.mark_steps(&self.topics[&id]).ms;
        let topic = topic_of(&mut self.topics, id).expect("looked up above");
        let partition = topic.partition_mut(number).expect("the caller names a partition that exists");

        for entry in due {
            partition.kept.due_times.note(entry.seq, entry.due, step_ms);
        }
    }

    /// The sequence below which no group waits for a delayed message. A topic without groups waits for its first.
    fn awaited_from(&self, topic: &Topic, number: usize) -> Seq {
        let starts = topic.groups.values().map(|id| self.groups[id].partitions[number].due_start());
        starts.min().unwrap_or(topic.partitions[number].kept.abandoned_below)
    }
}

/// The lowest of a group's deferrals that is due after `cutoff` and can still be received. A redriven message holds nothing, because
/// it is read from its dead letter.
fn first_deferred_after(own: &GroupPartition, cutoff: TopicTime, now: Now) -> Option<Stop> {
    let holds = |seq: Seq, phase: Phase| {
        let due = match phase {
            Phase::Pending { due, .. } => now.when_delay(due).max(now.cluster),
            Phase::Ended { at } => at,
        };
        let expires_at_ms = own.lease_of(seq).map_or(0, |entry| entry.expires_at_ms);
        let expires_first = (1..=due.max(now.cluster).get()).contains(&expires_at_ms);
        due > cutoff && !expires_first && own.source_of(seq).is_none()
    };

    Stop::find(own.deferrals(own.kept_from()..Seq::MAX).map(|(seq, phase)| (seq, holds(seq, phase))))
}

/// Whether a message's TTL has ended, while its delay has not.
pub(crate) fn has_expired_in_delay(message: &Delayed, now: Now) -> bool {
    now.when_delay(message.at.due) > now.cluster && message.fact.has_expired(now.cluster)
}

/// Whether a message's TTL ends before it can be delivered.
pub(super) fn expires_first(message: &Delayed, now: Now) -> bool {
    message.fact.has_expired(now.when_delay(message.at.due).max(now.cluster))
}
