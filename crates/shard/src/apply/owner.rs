//! `Owner`: creates or deletes a topic on behalf of its owner, or transfers it.

use super::{create_topic, delete_topic};
use crate::command::{OwnerAction, OwnerCommand};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;

pub(super) fn apply(state: &mut State, command: OwnerCommand, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let owner = Some(command.owner).filter(|name| !name.is_empty());

    match command.action {
        OwnerAction::Create(create) => {
            let outcome = create_topic::apply(state, create)?;
            if let Outcome::TopicDeclared { topic, existed: false, .. } = outcome {
                state.relist(topic, |listing| listing.owner = owner);
            }

            Ok(outcome)
        }
        OwnerAction::Delete(name) => {
            if state.topic_by_name(&name).is_some() && state.catalog.owner(&name) != owner.as_deref() {
                return Err(Refusal::NotOwner);
            }

            Ok(delete_topic::apply(state, &name, effects))
        }
        OwnerAction::Transfer(topic) => {
            if state.topics.get(&topic).ok_or(Refusal::UnknownTopic)?.holds_dead_letters() {
                return Err(Refusal::DeadLetterTopic);
            }

            state.relist(topic, |listing| listing.owner = owner);
            Ok(Outcome::Changed)
        }
    }
}
