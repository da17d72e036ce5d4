//! `stored-twice`: a message is stored at two positions of one topic, although published once or under one producer identity.
//!
//! Dead-letter topics are excluded, because a message may be dead-lettered more than once.
//!
//! # Source
//! P3: a publish with a given producer identity and sequence number is stored at most once.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Field;
use crate::model::location::Location;
use crate::model::operation::{Name, Position};
use crate::model::pair::Case;

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    if !is_stored_once(case) {
        if !case.publishes.is_empty() {
            sink.not_judged(Rule::StoredTwice);
        }
        return;
    }
    let mut places: Vec<(Name, Position, Location)> = Vec::new();
    for publish in &case.publishes {
        places.extend(publish.position.map(|position| (publish.topic, position, publish.at)));
    }
    for pair in case.pairs.iter().filter(|pair| !pair.info.is_dead_letters) {
        // If the group's topic is unknown, compare positions only within the group.
        let topic = pair.info.topic.unwrap_or(pair.path);
        for delivery in pair.deliveries.iter().filter(|delivery| delivery.origin.is_none()) {
            match delivery.position {
                Some(position) => places.push((topic, position, delivery.at)),
                None if pair.info.gives(Field::Position) => {
                    let text = "The delivery has no partition and sequence.".to_owned();
                    sink.found(Found::new(Rule::StoredTwice, text).of(case.msg).on(pair.path).by([delivery.at]));
                }
                None => {}
            }
        }
    }
    if places.is_empty() {
        sink.not_judged(Rule::StoredTwice);
        return;
    }
    sink.judged(Rule::StoredTwice);
    let twice = places.iter().enumerate().find_map(|(index, (topic, position, at))| {
        let other = places[..index].iter().find(|(known, place, _)| known == topic && place != position)?;
        Some([other.2, *at])
    });
    if let Some(records) = twice {
        let text = "The message is stored at two positions in one topic, although it was published once or with one \
            producer identity."
            .to_owned();
        sink.found(Found::new(Rule::StoredTwice, text).of(case.msg).by(records));
    }
}

/// Whether a correct broker stores it at most once: it has one publish, or all share one identity, whatever their outcomes.
fn is_stored_once(case: &Case<'_>) -> bool {
    match case.publishes.as_slice() {
        [] => false,
        [_] => true,
        [first, rest @ ..] => {
            first.identity.is_some()
                && rest.iter().all(|publish| publish.identity == first.identity && publish.topic == first.topic)
        }
    }
}
