//! Proposes the deletions of temporary topics that are due, and logs the receives that postpone them.

use std::collections::BTreeSet;

use mortarmq_shard::Command;
use mortarmq_shard::command::members::{QueueAction, QueueCommand};
use mortarmq_types::{GroupId, TopicIncarnation};

use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// The leader's progress.
#[derive(Debug, Default)]
pub(crate) struct Expiries {
    /// The topics with a use that is not logged yet.
    used: BTreeSet<TopicIncarnation>,
    /// The log index of the last batch with such commands. The state shows their topics as due until it is applied.
    log_index: u64,
}

impl Consumers {
    /// Records a pull or receive. If it finds no message, it has no command of its own.
    pub(in crate::consume) fn note_use(&mut self, base: &Base, group: GroupId) {
        let state = base.state();
        if let Some(dispatch) = &mut self.dispatch
            && let Some(group) = state.groups.get(&group)
            && state.needs_touch(&state.topics[&group.topic], base.topic_now(group.topic).lease)
        {
            dispatch.expiries.used.insert(group.topic);
        }
    }

    /// Adds the commands that keep or delete temporary topics.
    pub(crate) fn add_expiries(&mut self, engine: &mut Engine) {
        let base = &engine.base;
        if !base.is_ready() || base.replica.applied_log_index() < self.dispatch().expiries.log_index {
            return;
        }

        let used = std::mem::take(&mut self.dispatch_mut().expiries.used);
        let mut commands: Vec<_> =
            used.into_iter().map(|topic| QueueCommand { topic, action: QueueAction::Touch }).collect();

        let due = base.state().due_deletions(base.time());
        let actions = due.filter_map(|topic| Some(QueueCommand { topic, action: self.action_when_due(base, topic)? }));
        commands.extend(actions.take(DELETIONS_MAX));
        if commands.is_empty() {
            return;
        }

        self.dispatch_mut().expiries.log_index = base.replica.last_log_index() + 1;
        for command in commands {
            engine.writes.add_command(&Command::Queue(command), WaiterKind::Nobody);
        }
    }

    fn action_when_due(&self, base: &Base, id: TopicIncarnation) -> Option<QueueAction> {
        let state = base.state();
        let topic = &state.topics[&id];
        let is_polled = topic.groups.values().any(|group| self.dispatch().takes.has_queued(*group));
        if is_polled && topic.lifetime.ended_at.is_none() {
            return Some(QueueAction::Touch);
        }

        (!state.has_outgoing(id)).then_some(QueueAction::Expire)
    }
}

/// Keeps a batch short when many topics expire together.
const DELETIONS_MAX: usize = 256;
