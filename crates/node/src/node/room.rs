//! Corrects the [room](Room) that the publishes of a batch find in queues with a length limit.
//!
//! Redrives, links, move tasks and schedules get free places before newer publishes do. A message that a consumer takes at once
//! needs none.

use std::collections::BTreeMap;

use mortarmq_shard::Command;
use mortarmq_shard::command::Room;
use mortarmq_shard::state::ready::Volume;
use mortarmq_types::TopicIncarnation;

use crate::api::config::Now;
use crate::links::feeds::may_copy;
use crate::node::Node;
use crate::write::waiter::WaiterKind;

impl Node {
    /// Adds the corrections. The open batch must have all its publishes, and none of the leader's own messages.
    pub(super) fn correct_room(&mut self, now: Now) {
        let state = self.engine.base.state();
        let rejects =
            |id: &TopicIncarnation| state.topics.get(id).is_some_and(|it| it.limits_ready() && !it.evicts_overflow());
        let topics: Vec<_> = self.engine.writes.batch().published().keys().copied().filter(rejects).collect();
        if topics.is_empty() || !self.engine.base.is_ready() {
            return;
        }

        let wanted = self.wanted_room(now);
        let mut corrections = Vec::new();
        for topic in topics {
            if let Some(volume) = wanted.get(&topic) {
                corrections.push(Command::SetRoom { topic, room: Room::Reserved(*volume) });
                self.engine.writes.add_command(&Command::SetRoom { topic, room: Room::Plain }, WaiterKind::Nobody);
            } else if let credit @ 1.. = self.spare_credit(topic) {
                corrections.push(Command::SetRoom { topic, room: Room::Credit(credit) });
            }
        }

        if !corrections.is_empty() {
            self.engine.writes.proposer_mut().open.add_first(&corrections);
        }
    }

    /// The messages that wait inside the broker, by the topic that they are to enter.
    fn wanted_room(&self, now: Now) -> BTreeMap<TopicIncarnation, Volume> {
        let state = self.engine.base.state();
        let move_tasks = self.move_tasks.wanted_room(state).filter(|_| may_copy(&self.engine.base));
        let all = self.redrives.wanted_room(state).chain(move_tasks).chain(self.feeds.wanted_room(state, now));

        let mut wanted = BTreeMap::<_, Volume>::new();
        for (topic, volume) in all.chain(self.publisher.wanted_room(state)) {
            let sum = wanted.entry(topic).or_default();
            *sum = sum.plus(volume);
        }
        wanted
    }

    /// The number of new messages that every group under a topic's limits will take at once.
    fn spare_credit(&self, topic: TopicIncarnation) -> u64 {
        let state = self.engine.base.state();
        let limited = state.topics[&topic].groups.values().filter(|id| state.is_length_limited(&state.groups[id]));
        limited.map(|id| self.consumers.spare_credit(&self.engine, *id)).min().unwrap_or(0)
    }
}
