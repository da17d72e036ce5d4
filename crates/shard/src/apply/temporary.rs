//! `Queue`: keeps a temporary queue alive or lets it expire, and purges or deletes a queue that may be locked.

use mortarmq_types::TopicIncarnation;

use super::{delete_topic, queue, seek_group};
use crate::command::SeekTarget;
use crate::command::members::{QueueAction, QueueCommand};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::SettingsPatch;
use crate::state::State;

pub(super) fn apply(state: &mut State, command: QueueCommand, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let id = command.topic;
    let topic = state.topics.get(&id).ok_or(Refusal::UnknownTopic)?;

    match command.action {
        QueueAction::Touch => {
            state.touch(id);
            Ok(Outcome::Done)
        }
        QueueAction::Expire => {
            let is_due = state.deletion_due(topic).is_some_and(|due| due <= state.now(topic).lease);
            let must_wait = state.has(Rule::QueueExpiryAwaitsOutgoing) && state.has_outgoing(id);
            Ok(if is_due && !must_wait { delete_topic::apply_to(state, id, effects) } else { Outcome::Done })
        }
        QueueAction::Purge { secret_hash } => {
            topic.check_lock(Some(secret_hash))?;
            let ready = state.ready_messages(topic);
            if !topic.groups.contains_key(QUEUE_GROUP) {
                queue::add_queue(state, id, SettingsPatch::default())?;
            }

            let group = state.topics[&id].groups[QUEUE_GROUP];
            counted(seek_group::apply(state, group, &SeekTarget::Latest, effects), ready)
        }
        QueueAction::Delete { secret_hash, conditions } => {
            topic.check_lock(Some(secret_hash))?;
            let ready = state.ready_messages(topic);
            if conditions.empty && ready > 0 {
                return Err(Refusal::NotEmpty);
            }
            if conditions.unused && state.has_consumer(topic) {
                return Err(Refusal::HasConsumers);
            }

            counted(delete_topic::apply_to(state, id, effects), ready)
        }
    }
}

/// Deletes a topic in the command that ends its lifetime. If messages are on their way to another topic, the leader does so later.
pub(super) fn delete_if_ended(state: &mut State, id: TopicIncarnation, effects: &mut Vec<Effect>) {
    if state.topics[&id].lifetime.ended_at.is_none() {
        return;
    }

    if !state.has_outgoing(id) {
        delete_topic::apply_to(state, id, effects);
    } else if state.has(Rule::EndedQueueIsUnbound) {
        // Further copies would keep a link with a delay from ever finishing.
        let name = state.topics[&id].name.clone();
        state.unbind_topic(id, &name);
    }
}

/// Reports a success with the number of messages that were ready.
fn counted(outcome: Outcome, ready: u64) -> Result<Outcome, Refusal> {
    if let Outcome::Refused(refusal) = outcome {
        return Err(refusal);
    }
    Ok(Outcome::Repositioned { replayed: 0, dropped: ready, is_partial: false })
}
