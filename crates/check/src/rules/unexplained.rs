//! `unexplained`: a redelivery has no cause, has cause `first`, or has an impossible `prev`.
//!
//! `prev` may name a delivery that was granted but never arrived: an id that is absent from the path's records and lies between
//! the pair's latest recorded delivery and this one. If it names a recorded delivery, that must be the pair's latest earlier one.
//!
//! # Source
//! P7: every delivery after the first names its cause and the delivery it follows.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Field;
use crate::model::location::Location;
use crate::model::operation::{Cause, Delivery, OperateKind};
use crate::model::pair::{Case, Pair};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in &case.pairs {
        for delivery in pair.deliveries.iter().copied().filter(|delivery| is_further(pair, delivery)) {
            judge_cause(pair, delivery, sink);
        }
    }
}

/// Whether a delivery is certainly not the pair's first.
fn is_further(pair: &Pair<'_>, delivery: &Delivery) -> bool {
    delivery.attempt.is_some_and(|attempt| attempt > 1)
        || delivery.cause.is_some_and(|cause| cause != Cause::First)
        || (pair.is_one && pair.deliveries.len() > 1 && pair.latest_before(delivery).is_some())
}

fn judge_cause(pair: &Pair<'_>, delivery: &Delivery, sink: &mut Sink) {
    match delivery.cause {
        None if !pair.info.gives(Field::Cause) => {
            sink.not_judged(Rule::Unexplained);
        }
        None => found(pair, delivery, "The redelivery has no cause.", None, sink),
        Some(Cause::First) => found(pair, delivery, "The redelivery reports cause first.", None, sink),
        Some(cause) => judge_previous(pair, delivery, cause, sink),
    }
}

fn judge_previous(pair: &Pair<'_>, delivery: &Delivery, cause: Cause, sink: &mut Sink) {
    let Some(prev) = delivery.prev else {
        if cause == Cause::Replayed {
            sink.judged(Rule::Unexplained);
        } else if pair.info.gives(Field::Prev) {
            found(pair, delivery, "The redelivery has no prev field.", None, sink);
        } else {
            sink.not_judged(Rule::Unexplained);
        }
        return;
    };
    if !pair.is_one {
        sink.not_judged(Rule::Unexplained);
        return;
    }
    match wrong_previous(pair, delivery, prev, sink) {
        Some((text, other)) => found(pair, delivery, text, other, sink),
        None => sink.judged(Rule::Unexplained),
    }
}

/// Returns the problem with a delivery's `prev`, and the record that proves it.
fn wrong_previous(
    pair: &Pair<'_>,
    delivery: &Delivery,
    prev: u64,
    sink: &mut Sink,
) -> Option<(&'static str, Option<Location>)> {
    if delivery.id == Some(prev) {
        return Some(("The delivery's prev refers to itself.", None));
    }
    let Some(previous) = pair.previous(delivery) else {
        return wrong_unrecorded(pair, delivery, prev, sink);
    };
    if delivery.span.certainly_before(&previous.span) {
        return Some(("The delivery's prev refers to a later delivery.", Some(previous.at)));
    }
    if may_follow_its_death(pair, delivery) {
        return None;
    }
    let between = pair.deliveries.iter().find(|other| {
        other.at != delivery.at
            && previous.span.certainly_before(&other.span)
            && other.span.certainly_before(&delivery.span)
    })?;
    Some(("The delivery's prev skips a more recent delivery.", Some(between.at)))
}

/// Whether a delivery may follow one other than the latest. A redriven dead letter follows the delivery that dead-lettered
/// it, even if the message was replayed in between.
fn may_follow_its_death(pair: &Pair<'_>, delivery: &Delivery) -> bool {
    let mut replays = pair.context.operates(OperateKind::Replay, pair.path, pair.msg);
    delivery.cause == Some(Cause::Redriven) && replays.any(|replay| replay.span.may_precede(&delivery.span))
}

/// Checks a `prev` that matches no recorded delivery of the pair. It must refer to a delivery that never arrived.
fn wrong_unrecorded(
    pair: &Pair<'_>,
    delivery: &Delivery,
    prev: u64,
    sink: &mut Sink,
) -> Option<(&'static str, Option<Location>)> {
    if delivery.id.is_some_and(|id| prev > id) {
        return Some(("The delivery's prev is greater than its own delivery_id.", None));
    }
    let latest = pair.latest_before(delivery).filter(|_| !may_follow_its_death(pair, delivery));
    if let Some(latest) = latest.filter(|latest| latest.id.is_some_and(|id| prev < id)) {
        return Some(("The delivery's prev is lower than the id of the most recent delivery.", Some(latest.at)));
    }
    if !pair.context.is_complete {
        // Whether the id belongs to another message is known only after the whole history is read.
        sink.is_open = true;
        return None;
    }
    let is_foreign = pair.context.has_delivery(pair.path, prev);
    is_foreign.then_some(("The delivery's prev refers to a delivery of another message.", None))
}

fn found(pair: &Pair<'_>, delivery: &Delivery, text: &str, other: Option<Location>, sink: &mut Sink) {
    sink.judged(Rule::Unexplained);
    let latest = pair.latest_before(delivery).map(|latest| latest.at);
    let found = Found::new(Rule::Unexplained, text.to_owned()).of(pair.msg).on(pair.path);
    sink.found(found.by(latest).by(other).by([delivery.at]));
}
