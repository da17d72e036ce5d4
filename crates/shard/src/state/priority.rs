//! Priorities: a topic with `max_priority` has one partition for each priority, and delivers from the highest down.

use mortarmq_delivery::{GroupPartition, GroupRules};
use mortarmq_types::{GroupId, Partition, TopicIncarnation, TopicTime};

use super::{Group, PartitionState, State, Topic};
use crate::command::STEPS_MAX;
use crate::outcome::Refusal;
use crate::rule::Rule;
use crate::settings::{Setting, SettingsPatch, TopicSettings};

impl Topic {
    /// Whether its partitions are priorities.
    #[must_use]
    pub fn has_priorities(&self) -> bool {
        self.settings.get(Setting::MaxPriority) != 0
    }

    /// The partition for a copy of a message in `source`, if this topic has priorities.
    pub(crate) fn priority_of_copy(&self, source: &Self, partition: Partition) -> Option<Partition> {
        let priority = if source.has_priorities() { partition.get() } else { 0 };
        self.has_priorities().then(|| Partition::new(priority.min(self.settings.max_priority().into())))
    }
}

impl TopicSettings {
    /// Rejects a partition count that does not fit the priorities.
    pub(crate) fn check_partitions(&self, patch: &SettingsPatch) -> Result<(), Refusal> {
        let max_priority = self.max_priority();
        match patch.get(Setting::Partitions) {
            Some(asked) if max_priority != 0 && asked != self.get(Setting::Partitions) => {
                Err(Refusal::PriorityPartitions { max_priority, asked })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Rejects an exclusive group on a topic with priorities, because its members would divide the priorities among them.
    pub(crate) fn check_group_type(&self, group: &SettingsPatch) -> Result<(), Refusal> {
        if group.is_exclusive() && group.get(Setting::SingleActive) == Some(1) {
            return Err(Refusal::SingleActiveExclusive);
        }
        if self.max_priority() != 0 && group.is_exclusive() { Err(Refusal::PriorityExclusive) } else { Ok(()) }
    }
}

impl State {
    /// The lowest partition whose isolated messages may be leased. They precede other messages, but not those of a higher priority.
    pub(crate) fn lowest_isolating(&self, group: &Group) -> usize {
        let topic = &self.topics[&group.topic];
        if !topic.has_priorities() || group.partitions.isolating().next().is_none() {
            return 0;
        }

        let rules = group.settings.rules();
        let now = self.now(topic).delay;
        let goes_first =
            |number: &usize| may_deliver(&group.partitions[*number], &topic.partitions[*number], &rules, now);
        group.pending_partitions(topic).descending().find(goes_first).unwrap_or(0)
    }
}

/// Whether a partition may have a message to lease that is not isolated. If it has none, a `Deliver` finds that out.
fn may_deliver(deliveries: &GroupPartition, stored: &PartitionState, rules: &GroupRules, now: TopicTime) -> bool {
    if deliveries.is_repositioning() {
        return true;
    }
    if deliveries.lease_limit(rules).is_some() {
        return false;
    }

    let position = deliveries.position();
    let has_due = || {
        let due = stored.schedule.places_after(deliveries.due_position()).take_while(|at| at.due <= now);
        due.zip(0..)
            .any(|(at, steps)| steps == STEPS_MAX || (at.seq < position && deliveries.is_delayed(at.due, at.seq)))
    };
    deliveries.leasable_together() > 0
        || (position <= stored.last_seq && deliveries.may_offer(rules))
        || (deliveries.has_room(rules) && has_due())
}

impl State {
    /// Whether a declaration can still give a topic priorities. Its messages then have priority 0, and nothing else depends on its partitions.
    #[must_use]
    pub fn can_gain_priorities(&self, id: TopicIncarnation) -> bool {
        let topic = &self.topics[&id];
        let suits = |group: &GroupId| self.groups[group].assignment.is_none();
        self.has(Rule::TasksStateTerms)
            && topic.partitions.len() == 1
            && topic.settings.get(Setting::Order) == 0
            && topic.declarations.0.is_empty()
            && (topic.parent.is_none() && topic.children.is_empty() && self.dead_letters_of(id).is_none())
            && topic.groups.values().all(suits)
    }
}
