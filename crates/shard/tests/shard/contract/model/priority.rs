//! Model of the settings and the placement of priorities. `deliver` has their order.

use mortarmq_shard::{Refusal, Setting, SettingsPatch, TopicSettings};
use mortarmq_types::TopicIncarnation;

use super::Model;

impl Model {
    pub(super) fn has_priorities(&self, topic: TopicIncarnation) -> bool {
        self.topics.get(&topic).is_some_and(|topic| topic.settings.get(Setting::MaxPriority) > 0)
    }

    /// The partition of a copy, if its topic has priorities.
    pub(super) fn copied_priority(&self, from: TopicIncarnation, number: usize, to: TopicIncarnation) -> Option<usize> {
        match (self.has_priorities(from), self.has_priorities(to)) {
            (_, false) => None,
            (false, true) => Some(0),
            (true, true) => Some(number.min(self.topics[&to].partitions.len() - 1)),
        }
    }
}

pub(super) fn partitions_refusal(topic: &TopicSettings, patch: &SettingsPatch) -> Option<Refusal> {
    let max_priority = topic.max_priority();
    let asked = patch.get(Setting::Partitions)?;
    (max_priority > 0 && asked != u64::from(max_priority) + 1)
        .then_some(Refusal::PriorityPartitions { max_priority, asked })
}
