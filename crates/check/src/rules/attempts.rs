//! `attempts`: a delivery's attempt number is wrong, or exceeds the path's limit.
//!
//! # Source
//! The pair lifecycle: the attempt number starts at 1, increases by one after `lease_expired`, `nacked` and `consumer_lost`, is
//! unchanged after `released`, and resets to 1 after `redriven` and `replayed`.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Field;
use crate::model::operation::{Cause, Delivery, is_brought_back};
use crate::model::pair::{Case, Pair};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in &case.pairs {
        for delivery in &pair.deliveries {
            let Some(attempt) = delivery.attempt else {
                if pair.info.gives(Field::Attempt) {
                    found(pair, delivery, None, "The delivery has no attempt number.".to_owned(), sink);
                } else {
                    sink.not_judged(Rule::Attempts);
                }
                continue;
            };
            judge_attempt(pair, delivery, attempt, sink);
        }
    }
}

fn judge_attempt(pair: &Pair<'_>, delivery: &Delivery, attempt: u64, sink: &mut Sink) {
    if let Some(limit) = pair.info.max_attempts.filter(|limit| *limit > 0 && attempt > *limit) {
        let text = format!("Attempt {attempt} exceeds the limit of {limit}.");
        return found(pair, delivery, None, text, sink);
    }
    let Some(expected) = expected(pair, delivery) else {
        sink.not_judged(Rule::Attempts);
        return;
    };
    let is_right = match expected.amount {
        Amount::Exactly(number) => attempt == number,
        Amount::AtLeast(number) => attempt >= number,
    };
    if is_right {
        sink.judged(Rule::Attempts);
        return;
    }
    let text = match expected.amount {
        Amount::Exactly(number) => format!("Expected attempt {number}, but the delivery reports attempt {attempt}."),
        Amount::AtLeast(number) => {
            format!("Expected attempt {number} or later, but the delivery reports attempt {attempt}.")
        }
    };
    found(pair, delivery, expected.after, text, sink);
}

/// The expected attempt number, and the delivery that it is derived from.
struct Expected<'a> {
    amount: Amount,
    after: Option<&'a Delivery>,
}

enum Amount {
    Exactly(u64),
    AtLeast(u64),
}

fn expected<'a>(pair: &Pair<'a>, delivery: &Delivery) -> Option<Expected<'a>> {
    let alone = |amount| Some(Expected { amount, after: None });
    if is_brought_back(delivery.cause) {
        return alone(Amount::Exactly(1));
    }
    let is_counted = matches!(delivery.cause, Some(Cause::LeaseExpired | Cause::Nacked | Cause::ConsumerLost));
    let least = Amount::AtLeast(1 + u64::from(is_counted));
    if !pair.is_one {
        return alone(least);
    }
    if let Some(previous) = pair.previous(delivery) {
        if pair.hides_return(delivery) && is_perhaps_brought_back(pair, previous, delivery) {
            return alone(least);
        }
        let before = previous.attempt?;
        let amount = match delivery.cause {
            Some(Cause::LeaseExpired | Cause::Nacked | Cause::ConsumerLost) => Amount::Exactly(before + 1),
            Some(Cause::Released) => Amount::Exactly(before),
            Some(Cause::First | Cause::Redriven | Cause::Replayed) | None => Amount::AtLeast(before),
        };
        return Some(Expected { amount, after: Some(previous) });
    }
    let Some(latest) = pair.latest_before(delivery) else {
        // Earlier deliveries may have been granted but never arrived, so only cause `first` proves that this is the first.
        let says_first = delivery.cause == Some(Cause::First) && delivery.prev.is_none();
        return alone(if says_first { Amount::Exactly(1) } else { least });
    };
    if is_perhaps_brought_back(pair, latest, delivery) {
        return alone(least);
    }
    let before = latest.attempt?;
    // A delivery that never arrived may lie in between, so the number may have grown by more than one.
    let amount = Amount::AtLeast(before + u64::from(is_counted));
    Some(Expected { amount, after: Some(latest) })
}

/// Whether a redrive or replay may lie between two deliveries, having caused a delivery that never arrived.
fn is_perhaps_brought_back(pair: &Pair<'_>, earlier: &Delivery, later: &Delivery) -> bool {
    pair.has_return(|operate| earlier.span.may_precede(operate) && operate.may_precede(&later.span))
}

fn found(pair: &Pair<'_>, delivery: &Delivery, after: Option<&Delivery>, text: String, sink: &mut Sink) {
    sink.judged(Rule::Attempts);
    let found = Found::new(Rule::Attempts, text).of(pair.msg).on(pair.path);
    sink.found(found.by(after.map(|after| after.at)).by([delivery.at]));
}
