//! `order`: a later message of a key overtook an earlier one.
//!
//! On a path with `order=key`, a delivery of a later message was certainly before a delivery, ok settle or ok extend of an
//! earlier one, and the contract makes no exception. A settle that may be a retry proves nothing, because retention can drop a
//! message whose delivery has ended. This module checks the messages of one key exactly; [`crate::passes::keys`] selects the keys
//! that need it, from a few numbers per message.
//!
//! A key's messages are sorted by sequence. The scan goes backwards from each message and stops when the running maximum of event
//! times shows that no earlier message can have been overtaken. This is O(n log n), except for messages leased by one `Deliver`.
//!
//! # Source
//! P8: a later message of a key never overtakes an unsettled earlier one, even through redelivery.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::nanoseconds;
use crate::model::location::Location;
use crate::model::operation::{Cause, Delivery, MsgId, Name, OperateAction, OperateKind, Outcome, Position, Settle};
use crate::model::pair::{Case, Pair, is_end};
use crate::model::span::{NEVER, Span};

/// A keyed message in an ordered group.
pub(crate) struct Member<'c, 'a> {
    case: &'c Case<'a>,
    pair: &'c Pair<'a>,
    /// Its position in the key's order.
    place: Option<Position>,
    publish: Option<Span>,
    latest: Latest,
}

/// The latest certain event of a message, by time and by index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Latest {
    pub call: u64,
    pub commit: u64,
}

impl Latest {
    /// The later of two.
    pub(crate) fn max(self, other: Self) -> Self {
        Self { call: self.call.max(other.call), commit: self.commit.max(other.commit) }
    }

    /// Whether a delivery may be before the latest of these events.
    pub(crate) fn is_after(self, delivery: &Span) -> bool {
        delivery.ret < self.call || delivery.commit.is_some_and(|commit| commit < self.commit)
    }

    /// Computes the latest of the pair's events that a later message must not precede.
    pub(crate) fn of(pair: &Pair<'_>) -> Self {
        let spans =
            pair.deliveries.iter().map(|delivery| &delivery.span).chain(ok_settles(pair).map(|settle| &settle.span));
        spans.fold(Self::default(), |latest, span| {
            latest.max(Self { call: span.call, commit: span.commit.unwrap_or(0) })
        })
    }
}

/// The message's position in its key's order, taken from its deliveries or else from its publish.
pub(crate) fn place_of(case: &Case<'_>, pair: &Pair<'_>) -> Option<Position> {
    let delivered = pair.deliveries.iter().find_map(|delivery| delivery.position);
    delivered.or_else(|| {
        let mut own = case.publishes.iter().filter(|publish| Some(publish.topic) == pair.info.topic);
        own.find_map(|publish| publish.position)
    })
}

/// Whether two deliveries came from one `Deliver`: same client and index, or same call time if either has no index.
pub(crate) fn is_same_deliver(one: &Delivery, two: &Delivery) -> bool {
    one.client == two.client
        && match (one.span.commit, two.span.commit) {
            (Some(one), Some(two)) => one == two,
            _ => one.span.call == two.span.call,
        }
}

impl<'c, 'a> Member<'c, 'a> {
    /// Creates the member for one pair.
    pub(crate) fn new(case: &'c Case<'a>, pair: &'c Pair<'a>) -> Self {
        let publish = case.ok_publishes().next().map(|publish| publish.span);
        Self { case, pair, place: place_of(case, pair), publish, latest: Latest::of(pair) }
    }

    fn msg(&self) -> MsgId {
        self.case.msg
    }

    fn delay_ms(&self) -> u64 {
        let taken = self.case.publishes.iter().filter(|publish| publish.outcome != Outcome::Refused);
        taken.map(|publish| publish.delay_ms).max().unwrap_or(0)
    }
}

/// Checks the messages of one key in one group, within one partition if partitions are known.
pub(crate) fn judge(path: Name, mut members: Vec<Member<'_, '_>>, sink: &mut Sink) {
    let by_index = members.iter().all(|member| member.publish.is_some_and(|publish| publish.commit.is_some()));
    members.sort_by_key(|member| {
        let publish =
            member.publish.map_or(NEVER, |publish| if by_index { publish.commit.unwrap_or(0) } else { publish.ret });
        (member.place.map(|(_, seq)| seq), publish)
    });
    let mut so_far = Latest::default();
    let latest: Vec<Latest> = members
        .iter()
        .map(|member| {
            so_far = so_far.max(member.latest);
            so_far
        })
        .collect();
    for (index, later) in members.iter().enumerate() {
        let mut is_judged = true;
        let overtaken = later.pair.deliveries.iter().find_map(|delivery| {
            let earlier = (0..index).rev().take_while(|earlier| latest[*earlier].is_after(&delivery.span));
            earlier.map(|earlier| &members[earlier]).find_map(|earlier| {
                let event = overtaken_event(earlier, later, delivery)?;
                let had_joined = had_joined(earlier, later, delivery, &members[..index]);
                is_judged &= had_joined.is_some();
                had_joined?.then_some((delivery, earlier, event))
            })
        });
        if is_judged || overtaken.is_some() {
            sink.judged(Rule::Order);
        } else {
            sink.not_judged(Rule::Order);
        }
        if let Some((delivery, earlier, event)) = overtaken {
            let text = "The message was delivered before an earlier message with the same key was settled.".to_owned();
            let publishes =
                [earlier.case, later.case].into_iter().flat_map(|case| case.publishes.iter().map(|publish| publish.at));
            let mut found =
                Found::new(Rule::Order, text).of(later.msg()).on(path).by(publishes).by([delivery.at, event]);
            found.other = Some(earlier.msg());
            sink.found(found);
        }
    }
}

/// Finds an event of the earlier message that certainly followed a delivery of the later one, unless an exception applies.
fn overtaken_event(earlier: &Member<'_, '_>, later: &Member<'_, '_>, delivery: &Delivery) -> Option<Location> {
    if !is_certainly_earlier(earlier, later) {
        return None;
    }
    let pair = earlier.pair;
    let delivered = pair.deliveries.iter().map(|event| (&event.span, event.at));
    let settled = ok_settles(pair).filter(|event| !may_repeat(pair, event, delivery));
    let settled = settled.map(|event| (&event.span, event.at));
    // A message that was purged before its first delivery may still report cause `first` after a replay.
    let is_replayed = |event: &Span| {
        let mut replays = pair.context.operates(OperateKind::Replay, pair.path, pair.msg);
        replays.any(|replay| delivery.span.may_precede(&replay.span) && replay.span.may_precede(event))
    };
    let (_, at) =
        delivered.chain(settled).find(|(span, _)| delivery.span.certainly_before(span) && !is_replayed(span))?;
    let is_together = pair.deliveries.iter().any(|other| is_same_deliver(other, delivery));
    let is_done = pair
        .settles
        .iter()
        .any(|settle| (settle.may_ack() || settle.may_kill()) && settle.span.may_precede(&delivery.span));
    let lets_pass = is_together || is_done || is_back(pair, delivery);
    (!lets_pass).then_some(at)
}

/// Whether a settle may be a no-op retry of one sent before the later message's delivery. Retention may have dropped
/// the message once the original settle ended its delivery.
fn may_repeat(pair: &Pair<'_>, event: &Settle, delivery: &Delivery) -> bool {
    is_end(event) && pair.may_have_been_said(event, &delivery.span)
}

/// Compares by sequence within a partition. Without sequences, one publish must be certainly before the other.
fn is_certainly_earlier(earlier: &Member<'_, '_>, later: &Member<'_, '_>) -> bool {
    match (earlier.place, later.place) {
        (Some(one), Some(two)) => one.0 == two.0 && one.1 < two.1,
        // Any of the later one's publishes may have stored it, so the earlier must be before them all.
        _ => earlier.publish.is_some_and(|one| {
            let mut taken = later.case.publishes.iter().filter(|publish| publish.outcome != Outcome::Refused);
            later.publish.is_some() && taken.all(|publish| one.certainly_before(&publish.span))
        }),
    }
}

/// Whether the pair may have been redriven or replayed, and not certainly before the delivery.
fn is_back(pair: &Pair<'_>, delivery: &Delivery) -> bool {
    pair.deliveries.iter().any(|other| !other.span.certainly_before(&delivery.span) && pair.may_be_brought_back(other))
}

/// Whether the earlier message had certainly joined its key's order at the later one's delivery. A delayed message
/// joins when it is due. `None` if its delay has passed but the records show a reason why it may have joined late.
fn had_joined(
    earlier: &Member<'_, '_>,
    later: &Member<'_, '_>,
    delivery: &Delivery,
    ahead: &[Member<'_, '_>],
) -> Option<bool> {
    let (pair, delay_ms) = (earlier.pair, earlier.delay_ms());
    if delay_ms == 0 || pair.deliveries.iter().any(|other| other.span.certainly_before(&delivery.span)) {
        return Some(true);
    }
    // The record of a reschedule has no due time.
    let mut reschedules = pair.context.actions(OperateAction::Reschedule, pair.path, pair.msg);
    if reschedules.any(|reschedule| reschedule.span.may_precede(&delivery.span)) {
        return None;
    }

    let Some(publish) = earlier.publish else { return Some(false) };
    let due = publish.ret.saturating_add(nanoseconds(delay_ms));
    if delivery.span.call <= due {
        return Some(false);
    }
    // A broker's clock may stand still during a fault, and lags during a stall. A copy has a delay of its own.
    let is_paused =
        pair.context.faults.iter().any(|fault| fault.call <= delivery.span.ret && publish.call <= fault.ret);
    let is_own = earlier.case.publishes.iter().all(|publish| Some(publish.topic) == pair.info.topic);
    let is_due = is_own && !is_paused && delivery.span.call - due > nanoseconds(STALL_MS);
    (is_due && !may_have_waited(earlier, later, delivery, ahead)).then_some(true)
}

/// Whether the group may have taken up the later message before this delivery. A group that tracks too many messages
/// delivers those before it admits one that has become due.
fn may_have_waited(
    earlier: &Member<'_, '_>,
    later: &Member<'_, '_>,
    delivery: &Delivery,
    ahead: &[Member<'_, '_>],
) -> bool {
    let Pair { context, path, msg, .. } = *later.pair;
    let is_first = later.pair.deliveries[0].at == delivery.at
        && delivery.attempt.is_none_or(|attempt| attempt == 1)
        && delivery.cause.is_none_or(|cause| cause == Cause::First);
    let is_moved = |kind| context.operates(kind, path, msg).next().is_some();
    // A message that was dropped or dead-lettered may have blocked the key without a recorded delivery.
    let has_unseen = context.end_counters(path).is_some_and(|counters| counters.dropped > 0 || counters.dlq > 0);
    let published = later.case.publishes.iter().map(|publish| publish.span.call).min().unwrap_or(0);
    let may_block = |other: &Member<'_, '_>| {
        let is_acked = other.pair.settles.iter().any(|settle| settle.is_ok_ack() && settle.span.ret < published);
        other.msg() != earlier.msg() && !(is_acked && other.latest.call < published)
    };
    !is_first
        || later.delay_ms() > 0
        || has_unseen
        || context.actions(OperateAction::Reschedule, path, msg).next().is_some()
        || is_moved(OperateKind::Purge)
        || is_moved(OperateKind::Replay)
        || ahead.iter().rev().any(may_block)
}

/// The settles that show that their message was unsettled. An ack of the message does not.
fn ok_settles<'p, 'a>(pair: &'p Pair<'a>) -> impl Iterator<Item = &'a Settle> + 'p {
    pair.settles.iter().copied().filter(|settle| settle.outcome == Outcome::Ok && !settle.is_message_ack())
}

/// The longest stall of a broker that is not a fault.
const STALL_MS: u64 = 1_000;
