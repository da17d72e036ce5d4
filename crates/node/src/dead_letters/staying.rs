//! Explains why the dead letters that the forwarder has passed are still there.

use mortarmq_admin_api::JobState;
use mortarmq_calls::{DeadLetterView, PeekedMessage};
use mortarmq_shard::exchange::MATCH_STEPS_MAX;
use mortarmq_shard::{DeadLetterCode, ExchangeError, Refusal, State, Topic};
use mortarmq_types::{Partition, Seq, TopicIncarnation, WallTime};

use super::hop;

/// Adds the reasons to a page of a dead-letter topic, as far as the matching steps of one command allow.
pub(crate) fn explain(state: &State, topic: TopicIncarnation, page: &mut [DeadLetterView]) {
    let Some(source) = state.source_of(topic) else { return };

    let mut steps = MATCH_STEPS_MAX;
    for DeadLetterView { info, message } in page {
        let forwarder = state.forwarding.get(&(topic, Partition::new(message.partition)));
        if info.standing != JobState::Ended && forwarder.is_none_or(|next| message.sequence < next.get()) {
            let code = state.drop_code(topic, Partition::new(message.partition), Seq::new(message.sequence));
            info.not_forwarded = why_staying(state, source, message, code.ok(), &mut steps);
        }
    }
}

fn why_staying(
    state: &State,
    source: &Topic,
    message: &PeekedMessage,
    drop_code: Option<DeadLetterCode>,
    steps: &mut u32,
) -> Option<String> {
    let exchange = source.settings.dead_letter_exchange()?;
    let Some(hop) = hop::build(state, source, Partition::new(message.partition), &message.record, WallTime::ZERO)
    else {
        return Some("it has no space for the headers that forwarding adds".to_owned());
    };

    let targets = match state.route_targets(&hop.route, steps) {
        Ok(targets) => targets,
        Err(refusal @ Refusal::Exchange(ExchangeError::Unknown { .. })) => return Some(refusal.to_string()),
        Err(_) => return None,
    };
    let mut names = targets.iter().map(|id| &state.topics[id].name);
    Some(match (names.clone().next(), names.find(|name| !hop.skipped.contains(name))) {
        (None, _) if exchange.is_empty() => "no route: no topic has the name of its routing key".to_owned(),
        (None, _) => format!("no route: no binding of the exchange {exchange:?} matches it"),
        (Some(name), None) => format!("a cycle: it has died in {name:?} since it was last rejected"),
        (_, Some(_)) if drop_code == Some(DeadLetterCode::Full) => {
            "too many older dead letters stay in its partition".to_owned()
        }
        (_, Some(name)) => format!("{name:?} refused it or had no space, or was not its target at the time"),
    })
}
