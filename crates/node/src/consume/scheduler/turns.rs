//! Strict turns: consumers with credit get one message each, in the order in which they joined, as users of RabbitMQ expect.
//!
//! That costs a command per message, so a large round gives each consumer the same number of messages in one run instead.

use std::ops::Bound::{Excluded, Unbounded};

use mortarmq_types::GroupId;

use super::Round;
use super::receivers::Receiver;
use super::supply::Supply;
use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;

impl Consumers {
    /// Whether a group has several consumers, the oldest of which joined in a role, and needs only plain pushes.
    pub(super) fn takes_strict_turns(&self, base: &Base, round: &Round) -> bool {
        let group = &base.state().groups[&round.group];
        let oldest = || self.session_of(round.group, group.oldest_consumer()?);

        group.consumers.len() > 1
            && oldest().is_some_and(|session| session.client.is_some())
            && !group.is_single_active()
            && !self.dispatch().pulls.has_idle(round.group)
            && round.supplies.iter().all(|it| !it.is_lagging && it.supply.isolated == 0)
    }

    /// The next consumers with credit, and whether there are more.
    pub(super) fn next_consumers(&mut self, engine: &Engine, id: GroupId, wanted: usize) -> (Vec<Receiver>, bool) {
        let last = self.rotation(id).last_served;
        let consumers = &engine.base.state().groups[&id].consumers;
        let in_turn = consumers.range((Excluded(last), Unbounded)).chain(consumers.range(..=last));
        let sessions = in_turn.filter_map(|(_, member)| Some((*member, self.session_of(id, *member)?)));

        let mut receivers: Vec<_> = self.receivers(engine, id, sessions).take(wanted + 1).collect();
        let has_more = receivers.len() > wanted;
        receivers.truncate(wanted);
        (receivers, has_more)
    }

    /// Deals a round's messages to these consumers. Returns the number of commands.
    pub(super) fn deal(&mut self, engine: &mut Engine, round: &Round, mut receivers: Vec<Receiver>) -> usize {
        let mut left = round.supplies.iter().sum::<Supply>().messages + round.published;
        let mut added = 0;
        for receiver in &mut receivers {
            receiver.capacity = receiver.capacity.min(receiver.max_messages.into());
        }

        let is_large = left > SINGLES_MAX;
        while left > 0 && !receivers.is_empty() {
            let takes_runs = is_large || receivers.len() == 1;
            let share = if takes_runs { (left / receivers.len() as u64).max(1) } else { 1 };

            for receiver in receivers.iter_mut().take(usize::try_from(left).unwrap_or(usize::MAX)) {
                let count = share.min(receiver.capacity);
                receiver.capacity -= count;
                left -= count;

                let count = u32::try_from(count).expect("at most max_messages");
                added += self.add_deliver(engine, round.group, receiver, count, Vec::new());
                let joined_at = engine.base.state().groups[&round.group].members[&receiver.member].joined_at;
                self.rotation(round.group).last_served = (joined_at, receiver.member);
            }
            receivers.retain(|receiver| receiver.capacity > 0);
        }
        added
    }
}

/// The most messages of a round that are dealt one by one.
const SINGLES_MAX: u64 = 128;
