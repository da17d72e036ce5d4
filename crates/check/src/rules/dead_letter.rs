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
use crate::model::context::{ROUNDING_MS, nanoseconds};
use crate::model::lease::{departures, earliest_expiry, earliest_release_by_key, latest_expiry};
use crate::model::location::Location;
use crate::model::operation::{Cause, Delivery, NackTo, Name, OperateKind, Outcome, Position, Settle, SettleKind};
use crate::model::pair::{Case, Pair, names};
use crate::model::span::{NEVER, Span};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    let letters: Vec<DeadLetter<'_>> = letters(case).collect();
    if letters.is_empty() {
        return;
    }
    for pair in case.pairs.iter().filter(|pair| !is_letter_path(pair)) {
        let mut mine: Vec<&DeadLetter<'_>> = letters.iter().filter(|letter| is_of(case, letter, pair.path)).collect();
        let count = mine.len();
        mine.retain(|letter| is_certainly_of(letter, pair));
        // A dead letter does not say which stored copy of a message it came from.
        if case.is_ambiguous || !pair.is_one {
            mine.clear();
        }
        sink.not_judged_many(Rule::DeadLetter, (count - mine.len()) as u64);
        if !reports_number(pair, &mine, sink) {
            judge_times(case, pair, &mine, sink);
        }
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

/// Whether a dead letter may belong to a group: its origin is that group, or it has none and is in the group's DLQ.
pub(crate) fn is_of(case: &Case<'_>, letter: &DeadLetter<'_>, path: Name) -> bool {
    match letter.delivery.origin {
        Some(origin) => origin == path,
        None => case.context.path(path).dlq == Some(letter.topic),
    }
}

/// Whether a dead letter that may belong to a pair's group can belong to no other. Without an origin, it could be from any group
/// with that DLQ.
pub(crate) fn is_certainly_of(letter: &DeadLetter<'_>, pair: &Pair<'_>) -> bool {
    letter.delivery.origin.is_some() || has_own_dlq(pair)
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

/// Reports more dead letters than the message had chances to fail. Returns whether it did.
fn reports_number(pair: &Pair<'_>, letters: &[&DeadLetter<'_>], sink: &mut Sink) -> bool {
    let places = places(letters);
    // A redelivery that an operator asked for may have been granted and never arrived.
    let allowed = 1 + pair.brought_back().max(pair.returns().count());
    if places.len() <= allowed {
        return false;
    }
    sink.judged(Rule::DeadLetter);
    let text =
        format!("The message has {} dead letters from one group, but at most {allowed} are possible.", places.len());
    let found = Found::new(Rule::DeadLetter, text).of(pair.msg).on(pair.path);
    sink.found(found.by(places.into_iter().map(|(_, at)| at)));
    true
}

/// Whether no other group sends its dead letters to the same topic.
fn has_own_dlq(pair: &Pair<'_>) -> bool {
    pair.context.named_paths().filter(|(_, info)| info.dlq.is_some() && info.dlq == pair.info.dlq).count() == 1
}

/// Reports the n-th dead letter if the message cannot have failed for good n times by then.
fn judge_times(case: &Case<'_>, pair: &Pair<'_>, letters: &[&DeadLetter<'_>], sink: &mut Sink) {
    let mut seen: Vec<Option<Position>> = Vec::new();
    let mut by = Span { call: 0, ret: 0, commit: Some(0) };
    let mut arrivals: Vec<&Delivery> = letters.iter().map(|letter| letter.delivery).collect();
    arrivals.sort_by_key(|dead| dead.span.ret);
    for dead in arrivals {
        if seen.iter().any(|known| known.is_none() || dead.position.is_none() || *known == dead.position) {
            continue;
        }
        seen.push(dead.position);
        let commit = by.commit.zip(dead.span.commit).map(|(one, two)| one.max(two));
        by = Span { call: by.call.max(dead.span.call), ret: dead.span.ret, commit };
        let times = exhaustions(case, pair, &by, Leaves::OfHolders);
        let deaths =
            |times: &[Option<u64>]| kills(pair, &by) + times.iter().flatten().filter(|time| **time <= by.ret).count();
        if deaths(&times) >= seen.len() {
            sink.judged(Rule::DeadLetter);
        } else if times.contains(&None) || deaths(&exhaustions(case, pair, &by, Leaves::All)) >= seen.len() {
            sink.not_judged(Rule::DeadLetter);
        } else {
            sink.judged(Rule::DeadLetter);
            let text = "The message was dead-lettered although no consumer had requested it and its attempts cannot \
                have been exhausted.";
            let last = pair.deliveries.iter().rfind(|last| last.span.may_precede(&by)).map(|last| last.at);
            let found = Found::new(Rule::DeadLetter, text.to_owned()).of(pair.msg).on(pair.path);
            return sink.found(found.by(last).by([dead.at]));
        }
    }
}

/// The number of deliveries that a consumer may have dead-lettered before `by`.
fn kills(pair: &Pair<'_>, by: &Span) -> usize {
    let kills = pair.settles.iter().filter(|settle| settle.may_kill() && settle.span.may_precede(by));
    let mut ids: Vec<Option<u64>> = kills.map(|kill| kill.delivery_id).collect();
    ids.sort_unstable();
    ids.dedup_by(|one, two| one.is_some() && one == two);
    ids.len()
}

/// For each series of attempts that may have begun before `by`, the earliest time at which it can have been exhausted,
/// or `None` if that is unknown. A series begins with the publish, a redrive or a replay.
fn exhaustions(case: &Case<'_>, pair: &Pair<'_>, by: &Span, leaves: Leaves) -> Vec<Option<u64>> {
    let max_attempts = match pair.info.max_attempts {
        None => return vec![None],
        Some(0) => return Vec::new(),
        Some(limit) => limit,
    };
    let published = case.publishes.iter().map(|publish| publish.span.call).min().unwrap_or(0);
    let unseen = Unseen::before(pair, by, leaves);
    let before = || pair.deliveries.iter().copied().filter(|delivery| delivery.span.may_precede(by));
    let after_recorded = |last: &Delivery| match last.attempt {
        Some(attempt) => after_lease(pair, last, &unseen, max_attempts.saturating_sub(attempt), by),
        None => {
            let missing = max_attempts.saturating_sub(before().count() as u64);
            Some(after_lease(pair, last, &unseen, 0, by)?.max(unseen.end(published, missing)?))
        }
    };
    // An ack of the message also succeeds after its last attempt has failed, but no attempt fails after that ack.
    let unless_acked = |last: &Delivery| {
        let time = after_recorded(last)?;
        let is_acked = pair.settles_of(last).any(|ack| ack.is_message_ack() && ack.is_ok_ack() && ack.span.ret < time);
        Some(if is_acked { NEVER } else { time })
    };
    let mut times: Vec<_> = before().filter(|last| may_be_last(pair, last, by)).map(unless_acked).collect();
    // A series may have no recorded delivery at all.
    let has_first = pair.deliveries.iter().any(|delivery| delivery.cause == Some(Cause::First));
    let is_first_unseen = before().next().is_none() || before().any(|delivery| pair.may_be_brought_back(delivery));
    let returns = pair.returns().filter(|operate| operate.span.may_precede(by)).map(|operate| operate.span.call);
    let starts = returns.chain((!has_first && is_first_unseen).then_some(published));
    times.extend(starts.map(|start| unseen.end(start, max_attempts)));
    times
}

/// Whether a delivery may be the last recorded one of a series of attempts that was exhausted.
fn may_be_last(pair: &Pair<'_>, last: &Delivery, by: &Span) -> bool {
    let finishes = |settle: &&Settle| {
        let is_final = (settle.is_ok_ack() && !settle.is_message_ack()) || settle.is_ok_kill();
        is_final && last.id.is_some() && settle.delivery_id == last.id
    };
    let continues = |next: &&Delivery| {
        let previous = pair.previous(next).or_else(|| pair.latest_before(next).filter(|_| next.span.may_precede(by)));
        previous.is_some_and(|previous| previous.at == last.at) && !pair.may_be_brought_back(next)
    };
    !pair.settles.iter().any(finishes) && !pair.deliveries.iter().any(continues)
}

/// The earliest time at which a recorded attempt and `missing` further ones can have failed.
fn after_lease(pair: &Pair<'_>, last: &Delivery, unseen: &Unseen, missing: u64, by: &Span) -> Option<u64> {
    let nacked = |to| {
        let nacks = pair.settles_of(last).filter(|nack| nack.effect() == SettleKind::Nack(to) && nack.may_hold());
        nacks.map(|nack| nack.span.call).min().unwrap_or(NEVER)
    };
    let gone = |kind| departures(pair, kind, Some(last), by).map(|gone| gone.span.call).min().unwrap_or(NEVER);
    let failed = earliest_expiry(pair, last)?.min(nacked(NackTo::Retry));
    // After a release, the attempt is repeated. So it is after a leave, which `Unseen` counts as one failure.
    let released = nacked(NackTo::Release).min(earliest_release_by_key(pair, last));
    let released = released.min(gone(OperateKind::Revoke)).min(gone(OperateKind::Leave)).max(last.span.call);
    let if_released = if released <= by.ret { unseen.end(released, missing + 1)? } else { NEVER };
    Some(unseen.end(failed, missing)?.min(if_released))
}

/// The limits on attempts that never arrived. Each lasts a whole lease, unless a recorded leave or nack ends it.
struct Unseen {
    lease_ms: Option<u64>,
    /// The response times of the leaves, sorted.
    leaves: Vec<u64>,
    nacks: usize,
}

/// The leaves that are taken to have ended an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaves {
    /// Those of consumers that are recorded as having held the message.
    OfHolders,
    /// Also those of other consumers. The message may have been on its way to them, but no record shows it.
    All,
}

impl Unseen {
    fn before(pair: &Pair<'_>, by: &Span, which: Leaves) -> Self {
        let has_held = |client| pair.deliveries.iter().any(|delivery| delivery.client == client);
        let mut leaves: Vec<u64> = departures(pair, OperateKind::Leave, None, by)
            .filter(|leave| which == Leaves::All || leave.client.is_none_or(has_held))
            .map(|leave| leave.span.ret)
            .collect();
        leaves.sort_unstable();
        let nacks = pair.settles.iter().filter(|settle| {
            let is_of_unseen = settle.delivery_id.is_some() && pair.deliveries.iter().all(|one| !names(settle, one));
            settle.effect() == SettleKind::Nack(NackTo::Retry) && settle.may_hold() && is_of_unseen
        });
        Self { lease_ms: pair.info.lease_ms, leaves, nacks: nacks.count() }
    }

    /// The earliest time at which this many attempts, from `start` on, can have failed.
    fn end(&self, start: u64, attempts: u64) -> Option<u64> {
        let leaves = self.leaves.len() - self.leaves.partition_point(|ret| *ret < start);
        let whole = attempts.saturating_sub((leaves + self.nacks) as u64);
        let duration_ms = if whole == 0 { 0 } else { self.lease_ms?.saturating_mul(whole) };
        Some(start.saturating_add(nanoseconds(duration_ms.saturating_sub(ROUNDING_MS))))
    }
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
        settle.effect() == SettleKind::Nack(NackTo::Retry) && settle.outcome == Outcome::Ok && settle.span.ret <= end.at
    });
    (is_nacked || latest_expiry(pair, last)? < end.at).then_some(last)
}
