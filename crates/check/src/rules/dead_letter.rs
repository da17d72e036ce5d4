//! `dead-letter`: a dead letter is missing, premature or duplicated.
//!
//! This module checks one message. Whether a path's counters account for a pair whose dead letter was not seen is decided at the
//! end of the run by [`crate::passes::counts`], which calls `exhausted`.
//!
//! # Source
//! The pair lifecycle: a message is dead-lettered when its last attempt has ended or its consumer requests it, and it then has
//! exactly one dead letter.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::nanoseconds;
use crate::model::lease::is_behind_failed;
use crate::model::location::Location;
use crate::model::operation::{Delivery, NackTo, Name, OperateKind, Outcome, Position, SettleKind};
use crate::model::pair::{Case, Pair};
use crate::model::span::NEVER;

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    let letters: Vec<DeadLetter<'_>> = letters(case).collect();
    if letters.is_empty() {
        return;
    }
    for pair in case.pairs.iter().filter(|pair| !is_letter_path(pair)) {
        let mine: Vec<&DeadLetter<'_>> = letters.iter().filter(|letter| is_of(case, letter, pair)).collect();
        judge_number(pair, &mine, sink);
        judge_time(case, pair, &mine, sink);
    }
}

/// A delivery of a dead letter.
pub(crate) struct DeadLetter<'a> {
    pub delivery: &'a Delivery,
    /// The dead-letter topic, or the group if the topic is unknown.
    topic: Name,
}

/// The message's dead letters, as they were delivered.
pub(crate) fn letters<'a>(case: &Case<'a>) -> impl Iterator<Item = DeadLetter<'a>> {
    case.pairs.iter().flat_map(|pair| {
        let topic = pair.info.topic.unwrap_or(pair.path);
        let is_letter = is_letter_path(pair);
        let delivered = pair.deliveries.iter().filter(move |delivery| is_letter || delivery.origin.is_some());
        delivered.map(move |delivery| DeadLetter { delivery, topic })
    })
}

/// Whether a dead letter may belong to the pair: its origin is the pair's group, or it has none and is in the group's DLQ.
pub(crate) fn is_of(case: &Case<'_>, letter: &DeadLetter<'_>, pair: &Pair<'_>) -> bool {
    match letter.delivery.origin {
        Some(origin) => origin == pair.path,
        None => case.context.path(pair.path).dlq == Some(letter.topic),
    }
}

fn is_letter_path(pair: &Pair<'_>) -> bool {
    pair.info.is_dead_letters || pair.deliveries.iter().any(|delivery| delivery.origin.is_some())
}

/// The distinct positions of a pair's dead letters, each with its first record.
pub(crate) fn places(letters: &[&DeadLetter<'_>]) -> Vec<(Position, Location)> {
    let mut places: Vec<(Position, Location)> = Vec::new();
    for letter in letters {
        if let Some(position) = letter.delivery.position
            && !places.iter().any(|(known, _)| *known == position)
        {
            places.push((position, letter.delivery.at));
        }
    }
    places
}

fn judge_number(pair: &Pair<'_>, letters: &[&DeadLetter<'_>], sink: &mut Sink) {
    // A dead letter without an origin could belong to any group with that DLQ; count it only if there is just one.
    let named: Vec<&DeadLetter<'_>> =
        letters.iter().copied().filter(|letter| letter.delivery.origin.is_some() || has_own_dlq(pair)).collect();
    if named.is_empty() {
        return;
    }
    let places = places(&named);
    if places.is_empty() {
        sink.not_judged(Rule::DeadLetter);
        return;
    }
    sink.judged(Rule::DeadLetter);
    // A redelivery that an operator asked for may have been granted and never arrived.
    let asked: usize = [OperateKind::Redrive, OperateKind::Replay]
        .into_iter()
        .map(|kind| pair.context.operates(kind, pair.path, pair.msg).count())
        .sum();
    let allowed = 1 + pair.brought_back().max(asked);
    if places.len() > allowed {
        let text = format!(
            "The message has {} dead letters from one group, but at most {allowed} are possible.",
            places.len()
        );
        let found = Found::new(Rule::DeadLetter, text).of(pair.msg).on(pair.path);
        sink.found(found.by(places.into_iter().map(|(_, at)| at)));
    }
}

/// Whether no other group sends its dead letters to the same topic.
fn has_own_dlq(pair: &Pair<'_>) -> bool {
    pair.context.named_paths().filter(|(_, info)| info.dlq.is_some() && info.dlq == pair.info.dlq).count() == 1
}

/// Reports a dead letter that appeared before the attempts could have been exhausted.
fn judge_time(case: &Case<'_>, pair: &Pair<'_>, letters: &[&DeadLetter<'_>], sink: &mut Sink) {
    let Some(max_attempts) = pair.info.max_attempts else { return };
    let Some(letter) = letters.iter().min_by_key(|letter| letter.delivery.span.ret) else { return };
    if letter.delivery.origin.is_none() && !has_own_dlq(pair) {
        return;
    }
    let dead = letter.delivery;
    let is_told = pair.settles.iter().any(|settle| settle.may_kill() && settle.span.may_precede(&dead.span));
    let is_brought_back = pair
        .deliveries
        .iter()
        .any(|delivery| pair.may_be_brought_back(delivery) && delivery.span.may_precede(&dead.span));
    if is_told || is_brought_back || !pair.is_one {
        return;
    }
    let is_early =
        max_attempts == 0 || earliest_death(case, pair, dead, max_attempts).is_some_and(|at| dead.span.ret < at);
    if is_early {
        let text = if max_attempts == 0 {
            "The message was dead-lettered, but its group has no attempt limit and no consumer requested it.".to_owned()
        } else {
            format!("The message was dead-lettered before its {max_attempts} attempts could have been exhausted.")
        };
        let last = last_before(pair, dead).map(|last| last.at);
        sink.found(Found::new(Rule::DeadLetter, text).of(pair.msg).on(pair.path).by(last).by([dead.at]));
    }
}

fn last_before<'a>(pair: &Pair<'a>, dead: &Delivery) -> Option<&'a Delivery> {
    let before = pair.deliveries.iter().copied().filter(|delivery| delivery.span.may_precede(&dead.span));
    before.max_by_key(|delivery| (delivery.attempt, delivery.span.ret))
}

/// The earliest time at which the attempts after the last recorded one can have been exhausted. `None` if unknown.
fn earliest_death(case: &Case<'_>, pair: &Pair<'_>, dead: &Delivery, max_attempts: u64) -> Option<u64> {
    let lease_ms = pair.info.lease_ms?;
    let last = last_before(pair, dead);
    let published = case.publishes.iter().map(|publish| publish.span.call).min();
    let since = last.map(|last| last.span.call).or(published)?;
    let is_cut_short = pair.context.has_fault_between(since, dead.span.ret)
        || pair.context.operates(OperateKind::Leave, pair.path, pair.msg).next().is_some();
    if is_cut_short {
        // A lost consumer's leases end at once.
        return None;
    }
    // If consumer departures are not recorded, the consumers of attempts that never arrived may have died.
    let has_silent_deaths = pair.context.has_silent_deaths();
    // If no attempt arrived, each one lasted a full lease.
    let Some(last) = last else {
        if has_silent_deaths {
            return None;
        }
        return Some(since.saturating_add(nanoseconds(lease_ms).saturating_mul(max_attempts)));
    };
    // Without an attempt number, the last recorded attempt may be the final one: others may never have arrived.
    let missing = last.attempt.map_or(0, |attempt| max_attempts.saturating_sub(attempt));
    if has_silent_deaths && (missing > 0 || pair.context.last_heard(last.client) <= dead.span.ret) {
        return None;
    }
    let nacked = pair
        .settles_of(last)
        .filter(|settle| matches!(settle.kind, SettleKind::Nack(NackTo::Retry | NackTo::Release)) && settle.may_hold());
    let last_lease = nanoseconds(last.lease_ms.unwrap_or(lease_ms));
    let ran_out = last.span.call.saturating_add(last_lease);
    let ended = nacked.map(|settle| settle.span.call).min().map_or(ran_out, |nacked| nacked.min(ran_out));
    let after = |start: u64, attempts: u64| start.saturating_add(nanoseconds(lease_ms).saturating_mul(attempts));
    // A lease behind a failed message of its key is released at once, and its attempt does not count.
    let if_released = is_behind_failed(pair, last).then(|| after(last.span.call, missing + 1));
    Some(after(ended, missing).min(if_released.unwrap_or(NEVER)))
}

/// The delivery that used up a pair's attempts, if its last attempt certainly ended before the end of a drained run.
pub(crate) fn exhausted<'a>(pair: &Pair<'a>) -> Option<&'a Delivery> {
    let max_attempts = pair.info.max_attempts.filter(|limit| *limit > 0)?;
    let end = pair.context.end.as_ref().filter(|end| end.is_drained)?;
    let last = pair.deliveries.iter().copied().max_by_key(|delivery| delivery.span.ret)?;
    if last.attempt? < max_attempts {
        return None;
    }
    let is_nacked = pair.settles_of(last).any(|settle| {
        settle.kind == SettleKind::Nack(NackTo::Retry) && settle.outcome == Outcome::Ok && settle.span.ret <= end.at
    });
    let lease = nanoseconds(last.lease_ms.or(pair.info.lease_ms)?);
    let extended = pair.settles_of(last).filter_map(|settle| match settle.kind {
        SettleKind::Extend(length_ms) if settle.may_hold() => {
            Some(settle.span.ret.saturating_add(length_ms.map_or(lease, nanoseconds)))
        }
        _ => None,
    });
    let ran_out = extended.max().unwrap_or(0).max(last.span.ret.saturating_add(lease));
    (is_nacked || ran_out < end.at).then_some(last)
}
