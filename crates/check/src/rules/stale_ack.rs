//! `stale-ack`: an ack succeeded although another delivery of the pair certainly came between the acked delivery and the ack.
//!
//! Not reported if the two deliveries are a double lease, which has its own rule, or if an earlier ack of the same delivery may
//! have settled it: a retried settle may succeed again.
//!
//! A confirmed hide is checked like an ack. An ack of the message is exempt, because any of its deliveries may send it.
//!
//! # Source
//! P5, P6; failure rule 7. An ack names the delivery, so that a delayed ack cannot settle a later attempt.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::lease::certainly_overlap;
use crate::model::operation::{Delivery, Outcome, Settle, Visibility};
use crate::model::pair::{Case, Pair};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in &case.pairs {
        for ack in pair.settles.iter().copied().filter(|settle| is_fenced(settle)) {
            match ack.delivery_id.and_then(|id| pair.find(id)) {
                Some(held) => {
                    sink.judged(Rule::StaleAck);
                    judge_ack(pair, held, ack, sink);
                }
                None => sink.not_judged(Rule::StaleAck),
            }
        }
    }
}

/// Whether a settle was confirmed, and must name the latest delivery.
fn is_fenced(settle: &Settle) -> bool {
    (settle.is_ok_ack() && !settle.is_message_ack())
        || (settle.visibility == Some(Visibility::Hide) && settle.outcome == Outcome::Ok)
}

fn judge_ack(pair: &Pair<'_>, held: &Delivery, ack: &Settle, sink: &mut Sink) {
    let between = pair.deliveries.iter().copied().find(|other| {
        held.span.certainly_before(&other.span)
            && other.span.certainly_before(&ack.span)
            && certainly_overlap(pair, held, other) != Some(true)
            && !(ack.is_ok_ack() && may_be_settled(pair, held, ack, other))
    });
    if let Some(between) = between {
        let what = if ack.is_ok_ack() { "An ack" } else { "A hide" };
        let text = format!("{what} of an earlier delivery succeeded after the message had been redelivered.");
        let found = Found::new(Rule::StaleAck, text).of(pair.msg).on(pair.path);
        sink.found(found.by([held.at, between.at, ack.at]));
    }
}

/// Whether an earlier ack of the same delivery may have settled it before the other delivery.
fn may_be_settled(pair: &Pair<'_>, held: &Delivery, ack: &Settle, other: &Delivery) -> bool {
    pair.settles_of(held).any(|earlier| {
        earlier.at != ack.at
            && earlier.may_ack()
            && earlier.span.may_precede(&ack.span)
            && earlier.span.may_precede(&other.span)
    })
}
