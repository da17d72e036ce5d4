//! `DeleteTopic` and `DeleteIncarnation`: delete a topic with its groups, links and dead letters. The name can be reused
//! immediately for a new incarnation.
//!
//! Deletion is one step regardless of size: from this command on, nothing of the topic is visible, counted or due. Its memory is
//! freed incrementally afterwards (see [`crate::state::groups`]).

use super::detach;
use crate::effect::Effect;
use crate::names::is_reserved;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use mortarmq_types::{Mutant, TopicIncarnation};

pub(super) fn apply(state: &mut State, name: &str, effects: &mut Vec<Effect>) -> Outcome {
    match state.topic_by_name(name) {
        Some((topic, _)) if Mutant::DeleteKeepsTopic.is_on() => Outcome::TopicDeleted { topic: Some(topic) },
        Some((incarnation, _)) => apply_to(state, incarnation, effects),
        None => Outcome::TopicDeleted { topic: None },
    }
}

pub(super) fn apply_to(state: &mut State, incarnation: TopicIncarnation, effects: &mut Vec<Effect>) -> Outcome {
    let Some(topic) = state.topics.get(&incarnation) else { return Outcome::TopicDeleted { topic: None } };
    if is_reserved(&topic.name) {
        return Outcome::Refused(Refusal::DeadLetterTopic);
    }
    let dead_letters = state.dead_letters_of(incarnation);
    detach::all_of(state, incarnation, effects);
    remove(state, incarnation, effects);
    if let Some(dead_letters) = dead_letters {
        remove(state, dead_letters, effects);
    }
    Outcome::TopicDeleted { topic: Some(incarnation) }
}

fn remove(state: &mut State, incarnation: TopicIncarnation, effects: &mut Vec<Effect>) {
    state.remove_topic(incarnation);
    effects.push(Effect::TopicDeleted(incarnation));
}
