//! The work that the leader has to do for a fair group: looking ahead, and comparing keys.

use mortarmq_types::{GroupId, Partition};

use super::State;
use crate::command::STEPS_MAX;

impl State {
    /// Whether fair groups may offer messages ahead. Backlogs without a consumer must leave memory for the publishes of other topics.
    pub(crate) fn may_look_ahead(&self) -> bool {
        self.has_room() && self.entries.groups < self.defaults().state_entries_max / 2
    }

    /// The partitions in which a group can look ahead, each with an estimate of the steps.
    #[must_use]
    pub fn lookahead_work(&self, id: GroupId) -> Vec<(Partition, u64)> {
        let Some(group) = self.groups.get(&id).filter(|group| group.settings.takes_turns()) else { return Vec::new() };
        let (topic, rules) = (&self.topics[&group.topic], group.settings.rules());

        let steps_in = |number: usize| {
            let (own, partition) = (&group.partitions[number], Partition::from_index(number));
            let unread = topic.partitions[number].last_seq.next().above(own.position());
            let ahead = if self.may_look_ahead() { unread.min(own.lookahead_room(&rules)) } else { 0 };
            let behind = if self.has_work_behind_position(id, partition) { STEPS_MAX - 1 } else { 0 };
            Some((partition, ahead + u64::from(behind))).filter(|(_, steps)| *steps > 0 && !own.is_repositioning())
        };
        group.pending_partitions(topic).numbers().filter_map(steps_in).collect()
    }

    /// The partitions in which a group waits for the leader to compare keys.
    pub fn awaited_comparisons(&self, id: GroupId) -> impl Iterator<Item = Partition> {
        let group = self.groups.get(&id).filter(|group| group.settings.takes_turns());
        let made = group.into_iter().flat_map(|group| group.partitions.made());
        made.filter(|(_, own)| own.awaits_comparisons()).map(|(number, _)| Partition::from_index(number))
    }

    /// Whether a fair group has due messages to take in, or messages that may supersede others. Neither needs index entries.
    #[must_use]
    pub fn has_work_behind_position(&self, id: GroupId, partition: Partition) -> bool {
        let group = &self.groups[&id];
        let topic = &self.topics[&group.topic];
        let (own, stored) = (&group.partitions[partition.index()], &topic.partitions[partition.index()]);

        let due = own.next_due_below(stored.last_seq.next(), &group.settings.rules(), &stored.facts(), self.now(topic));
        own.has_unscanned() || (due.is_some() && self.may_look_ahead())
    }
}
