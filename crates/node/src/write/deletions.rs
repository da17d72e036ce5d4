//! Deletions that wait for the forwarder, because a topic's dead letters are deleted with it.

use mortarmq_shard::command::members::{QueueAction, QueueCommand};
use mortarmq_shard::command::{OwnerAction, OwnerCommand};
use mortarmq_shard::{Command, State};
use mortarmq_types::{MonotonicTime, TopicIncarnation};

use crate::base::Base;
use crate::write::Writes;
use crate::write::waiter::WaiterKind;

/// A deletion that is accepted and not yet in a batch.
#[derive(Debug)]
pub(super) struct HeldDeletion {
    topic: TopicIncarnation,
    until: MonotonicTime,
    command: Command,
    waiter: WaiterKind,
}

impl Writes {
    /// As [`Self::add_command`], but holds back a deletion whose topic still has dead letters to forward.
    /// It is only for calls: on a connection, the later requests would overtake the deletion.
    pub(crate) fn add_change(&mut self, base: &Base, command: Command, waiter: WaiterKind) {
        let held = &mut self.proposer_mut().deletions;

        match deleted_topic(base.state(), &command) {
            Some(topic) if base.state().is_forwarding(topic) && held.len() < HELD_MAX => {
                let until = base.clock.last_turn().after_ms(base.config.delete_wait_ms());
                held.push(HeldDeletion { topic, until, command, waiter });
            }
            _ => self.add_command(&command, waiter),
        }
    }

    /// Adds the deletions that need not wait beyond this time to the open batch.
    pub(crate) fn release_deletions(&mut self, state: &State, now: MonotonicTime) {
        let proposer = self.proposer_mut();

        for held in proposer.deletions.extract_if(.., |held| held.until <= now || !state.is_forwarding(held.topic)) {
            proposer.open.add(&held.command, held.waiter);
        }
    }
}

fn deleted_topic(state: &State, command: &Command) -> Option<TopicIncarnation> {
    match command {
        Command::DeleteIncarnation { topic }
        | Command::Queue(QueueCommand { topic, action: QueueAction::Delete { .. } }) => Some(*topic),
        Command::DeleteTopic { name } | Command::Owner(OwnerCommand { action: OwnerAction::Delete(name), .. }) => {
            Some(state.topic_by_name(name)?.0)
        }
        _ => None,
    }
}

/// Every batch checks each held deletion. Further ones do not wait.
const HELD_MAX: usize = 256;
