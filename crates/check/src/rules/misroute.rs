//! `misroute`: a message was delivered on a path without having been published to that path's topic or source topic.
//!
//! A dead letter delivered from its dead-letter topic is not misrouted. A link's copy is misrouted if the child was not
//! attached when the message was stored, or if the link's delay had not passed.
//!
//! # Source
//! P4: a message must be delivered on the paths of its topic.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::{ROUNDING_MS, nanoseconds};
use crate::model::pair::{Case, Pair};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    if case.publishes.is_empty() {
        return;
    }
    for pair in &case.pairs {
        let Some(delivery) = pair.deliveries.first() else { continue };
        if pair.info.topic.is_none() {
            sink.not_judged(Rule::Misroute);
            continue;
        }
        sink.judged(Rule::Misroute);
        let is_at_home = case.publishes.iter().any(|publish| pair.info.owes(publish.topic) == Some(true));
        let is_dead_letter = pair.info.is_dead_letters || delivery.origin.is_some();
        let text = match (is_dead_letter, is_at_home) {
            (true, _) => {
                let dlq = delivery.origin.and_then(|origin| case.context.path(origin).dlq);
                let text = "The dead letter was delivered outside the dead-letter topic of its group.";
                dlq.is_some_and(|dlq| pair.info.topic != Some(dlq)).then(|| text.to_owned())
            }
            (false, true) => wrong_copy(case, pair, delivery.span.ret),
            (false, false) => {
                Some("The message was delivered to a group of a topic that it was not published to.".to_owned())
            }
        };
        if let Some(text) = text {
            let found = Found::new(Rule::Misroute, text).of(case.msg).on(pair.path);
            sink.found(found.by(case.publishes.iter().map(|publish| publish.at)).by([delivery.at]));
        }
    }
}

/// Explains why no link can have copied the message by the time it arrived.
fn wrong_copy(case: &Case<'_>, pair: &Pair<'_>, arrived: u64) -> Option<String> {
    let stored = case.is_copy_in(pair.info).then(|| case.stored())??;
    let Some(delay_ms) = pair.info.link.least_delay_ms(&stored) else {
        return Some("The message was copied into a child that was not attached when it was published.".to_owned());
    };
    let waited = arrived.saturating_sub(stored.first.call);
    (waited < nanoseconds(delay_ms.saturating_sub(ROUNDING_MS)))
        .then(|| format!("The copy was delivered before the link's delay of {delay_ms} ms had passed."))
}
