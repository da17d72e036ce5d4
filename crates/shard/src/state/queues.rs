//! The state of a topic's queue, the group `default`: its counts, and where its dead letters go.

pub(crate) mod deleted;
pub mod lifetime;
pub mod workers;

use mortarmq_delivery::{GroupPartition, GroupRules};
use mortarmq_types::{Seq, TopicIncarnation};

use super::{Group, PartitionState, State, Topic};
use crate::queue::{QUEUE_GROUP, complete_v2};
use crate::rule::Rule;
use crate::schedule::all_until;
use crate::settings::{GroupSettings, Setting, SettingsPatch};

/// The unsettled messages of a queue. Their sum is its depth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    /// Messages that wait for nothing but their turn.
    pub visible: u64,
    /// Messages that are leased, or wait for a retry.
    pub hidden: u64,
    /// Messages that are not due yet.
    pub delayed: u64,
}

impl State {
    /// The settings of a topic's queue, or those that it will get.
    #[must_use]
    pub fn queue_settings(&self, topic: &Topic) -> GroupSettings {
        if let Some(id) = topic.groups.get(QUEUE_GROUP) {
            return self.groups[id].settings.clone();
        }
        self.defaults().new_group(&topic.settings, QUEUE_GROUP, &self.implicit_settings(topic, QUEUE_GROUP, false))
    }

    /// The settings with which a receive creates its group. From apply version 3 on, there are none.
    #[must_use]
    pub fn implicit_settings(&self, topic: &Topic, group: &str, keeps_order: bool) -> SettingsPatch {
        let mut patch = SettingsPatch::default();
        if self.defaults().has_presets() {
            return patch;
        }

        if keeps_order {
            patch.add(Setting::Order, 1);
        }
        if group == QUEUE_GROUP { complete_v2(&topic.settings, patch) } else { patch }
    }

    /// Counts the messages of a topic's queue. A queue that does not exist yet will start at the earliest message.
    #[must_use]
    pub fn queue_counts(&self, topic: &Topic) -> QueueCounts {
        let queue = topic.groups.get(QUEUE_GROUP).map(|id| &self.groups[id]);
        let (due, mut counts) = (all_until(self.now(topic).delay), QueueCounts::default());
        for (number, found) in topic.partitions.iter().enumerate() {
            let future = found.future_queue();
            let own = queue.map_or(&future, |queue| &queue.partitions[number]);
            let (hidden, delayed) = (own.in_flight() + own.scheduled(), found.delayed_after(own, due));
            counts.visible += own.counters(found.last_seq).depth.saturating_sub(hidden + delayed);
            counts.hidden += hidden;
            counts.delayed += delayed;
        }
        counts
    }

    /// A due message that the topic's running move task must make visible before it continues. Any `MoveTaskPage` does that,
    /// from apply version 3 on.
    #[must_use]
    pub fn move_awaits_due(&self, source: TopicIncarnation) -> Option<Seq> {
        if !self.has(Rule::MoveTaskAwaitsDue) {
            return None;
        }

        let (partition, range) = self.move_tasks.running_of(source)?.ranges.front()?;
        let topic = &self.topics[&source];
        let queue = &self.groups[topic.groups.get(QUEUE_GROUP)?];
        let index = topic.partitions[partition.index()].facts();

        let own = &queue.partitions[partition.index()];
        own.next_due_below(range.end, &queue.settings.rules(), &index, self.now(topic)).map(|next| next.at.seq)
    }

    /// A group's delivery rules in a partition. A queue whose dead letters cannot reach their topic keeps its messages instead.
    pub(crate) fn rules(&self, group: &Group, number: usize) -> GroupRules {
        let mut rules = group.settings.rules();
        rules.cancel_hides_followers = self.has(Rule::CancelHidesFollowers);
        if self.has(Rule::FailingMessagesRequeue) {
            rules.queue_end = self.topics[&group.topic].partitions.get(number).map(|it| it.last_seq.next());
        }

        let is_missing =
            rules.max_attempts != 0 && self.dead_letter_name(group).is_some() && self.forwards_to(group).is_none();
        if is_missing { GroupRules { max_attempts: 0, ..rules } } else { rules }
    }

    /// The topic that the group's profile sends dead letters to, if it can take them: apply validates no schema, and only their
    /// source writes to dead-letter topics and delay children. From apply version 3 on, it must also allow the source.
    pub(crate) fn forwards_to(&self, group: &Group) -> Option<TopicIncarnation> {
        let (id, target) = self.topic_by_name(self.dead_letter_name(group)?)?;
        let is_closed = target.holds_dead_letters() || target.is_delay_child || target.schema_version != 0;
        let is_excluded = self.has(Rule::DeadLetterTargetChecksSource)
            && target.allowed_sources.as_ref().is_some_and(|names| !names.contains(&self.topics[&group.topic].name));

        (id != group.topic && !is_closed && !is_excluded).then_some(id)
    }

    fn dead_letter_name(&self, group: &Group) -> Option<&str> {
        self.topics[&group.topic].dead_letter_topic.as_deref().filter(|_| group.name == QUEUE_GROUP)
    }
}

impl PartitionState {
    /// Whether a message is unsettled in a group, and neither leased, hidden, delayed nor unreadable.
    #[must_use]
    pub fn is_visible(&self, group: &GroupPartition, seq: Seq) -> bool {
        seq <= self.last_seq && group.is_visible(seq, &self.facts())
    }
}
