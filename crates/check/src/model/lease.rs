//! Bounds on the duration of a lease.
//!
//! A lease ends early only if a record or a stated cause says so. Neither a silent consumer nor a fault ends one (P5).

use crate::model::context::nanoseconds;
use crate::model::operation::{
    Cause, Delivery, Operate, OperateAction, OperateKind, Outcome, Settle, SettleKind, is_brought_back,
};
use crate::model::pair::{Pair, is_end};
use crate::model::span::{NEVER, Span};
use crate::model::visibility::{Deadline, earliest_deadline};
use crate::options::Contract;

/// The earliest time at which a lease can expire: the latest call of the delivery or an ok extend, plus its duration.
/// An extend without a delivery id counts only if it can name no other delivery. `None` if the duration is unknown.
pub(crate) fn earliest_expiry(pair: &Pair<'_>, delivery: &Delivery) -> Option<u64> {
    let lease_ms = delivery.lease_ms.or(pair.info.lease_ms)?;
    if let Some(end) = earliest_deadline(pair, delivery, Deadline::Expiry) {
        return Some(end);
    }
    let mut end = delivery.span.call.saturating_add(nanoseconds(lease_ms));
    for settle in pair.settles.iter().filter(|settle| pair.certainly_names(settle, delivery)) {
        if let (SettleKind::Extend(extended_ms), Outcome::Ok) = (settle.kind, settle.outcome) {
            let extended_ms = extended_ms.unwrap_or(lease_ms);
            end = end.max(settle.span.call.saturating_add(nanoseconds(extended_ms)));
        }
    }
    Some(end)
}

/// The latest time at which a lease expires, unless an outage lengthens it. `None` if its duration is unknown.
pub(crate) fn latest_expiry(pair: &Pair<'_>, delivery: &Delivery) -> Option<u64> {
    let lease = nanoseconds(delivery.lease_ms.or(pair.info.lease_ms)?);
    let extended = pair.settles_of(delivery).filter_map(|settle| match settle.kind {
        SettleKind::Extend(length_ms) if settle.may_hold() => {
            Some(settle.span.ret.saturating_add(length_ms.map_or(lease, nanoseconds)))
        }
        _ => None,
    });
    Some(extended.max().unwrap_or(0).max(delivery.span.ret.saturating_add(lease)))
}

/// The earliest time at which a lease can have ended without an ack, according to the message's own records.
pub(crate) fn earliest_failure(pair: &Pair<'_>, delivery: &Delivery) -> u64 {
    let expiry = earliest_expiry(pair, delivery).filter(|_| !is_shown_ended(pair, delivery));
    let nacks =
        pair.settles_of(delivery).filter(|nack| matches!(nack.effect(), SettleKind::Nack(_)) && nack.may_hold());
    nacks.map(|nack| nack.span.call).chain(earliest_canceled_end(pair, delivery)).fold(expiry.unwrap_or(0), u64::min)
}

/// The earliest time at which an ack or nack can have ended the lease of a message that was canceled while it ran.
fn earliest_canceled_end(pair: &Pair<'_>, delivery: &Delivery) -> Option<u64> {
    // A refused transaction changes nothing. An ack of the message succeeds although the message is gone.
    let ineffective = pair.settles_of(delivery).filter(|settle| {
        is_end(settle) && (settle.outcome != Outcome::Ok || settle.is_message_ack()) && settle.txn.is_none()
    });
    let ends = ineffective.flat_map(|settle| {
        pair.context
            .actions(OperateAction::Cancel, pair.path, pair.msg)
            .filter(|cancel| delivery.span.may_precede(&cancel.span) && cancel.span.may_precede(&settle.span))
            .map(|cancel| cancel.span.call.max(settle.span.call))
    });
    ends.min()
}

/// The earliest time at which a lease can have been released because an earlier message of its key, from the same
/// `Deliver`, failed. [`NEVER`] if none can have failed.
pub(crate) fn earliest_release_by_key(pair: &Pair<'_>, delivery: &Delivery) -> u64 {
    // A group that no run record describes may be ordered.
    let may_be_ordered = pair.info.is_ordered || !pair.info.is_named;
    let key = pair.key.filter(|_| may_be_ordered);
    key.and_then(|key| pair.context.failure_before(key, pair.msg, delivery)).unwrap_or(NEVER)
}

/// The leaves or revokes that may have ended a lease before `later`. With no `lease`, those of any consumer.
pub(crate) fn departures<'a>(
    pair: &'a Pair<'_>,
    kind: OperateKind,
    lease: Option<&'a Delivery>,
    later: &'a Span,
) -> impl Iterator<Item = &'a Operate> {
    pair.context.operates(kind, pair.path, pair.msg).filter(move |operate| {
        let is_of_holder = |lease: &Delivery| {
            operate.client.is_none_or(|client| client == lease.client) && lease.span.may_precede(&operate.span)
        };
        operate.span.may_precede(later) && lease.is_none_or(is_of_holder)
    })
}

/// Whether the records allow that a delivery's lease ended before a later delivery.
pub(crate) fn may_be_over(pair: &Pair<'_>, earlier: &Delivery, later: &Delivery) -> bool {
    earliest_end(pair, earlier).is_none_or(|end| end <= later.span.ret) || may_have_ended(pair, earlier, later)
}

/// Whether the leases of two deliveries certainly overlap. `None` if that cannot be decided.
pub(crate) fn certainly_overlap(pair: &Pair<'_>, one: &Delivery, two: &Delivery) -> Option<bool> {
    let overlap = if one.span.certainly_before(&two.span) {
        lasts_into(pair, one, two)
    } else if two.span.certainly_before(&one.span) {
        lasts_into(pair, two, one)
    } else {
        // The order is unknown, so each lease must certainly be active at the latest possible start of the other.
        match (lasts_into(pair, one, two), lasts_into(pair, two, one)) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (Some(true), Some(true)) => Some(true),
            (None, _) | (_, None) => None,
        }
    };
    overlap.filter(|overlap| !overlap || !pair.may_be_one(one, two))
}

/// The earliest expiry, capped by the first ack or nack call that names the lease, whatever the response. A hide
/// counts as part of the lease, and an ack of the message ends the lease of any delivery.
pub(crate) fn earliest_end(pair: &Pair<'_>, delivery: &Delivery) -> Option<u64> {
    let settled = pair.settles_of(delivery).filter(|settle| is_end(settle)).map(|settle| settle.span.call);
    let is_deleted = |ack: &&&Settle| ack.is_message_ack() && ack.may_hold() && delivery.span.may_precede(&ack.span);
    let deleted = pair.settles.iter().filter(is_deleted).map(|ack| ack.span.call);
    let end = earliest_deadline(pair, delivery, Deadline::Visible).or_else(|| earliest_expiry(pair, delivery))?;
    Some(settled.chain(deleted).chain(earliest_unhide(pair, delivery)).fold(end, u64::min))
}

/// The earliest time at which a cancel or reschedule can have ended a hide that followed the end of the lease.
fn earliest_unhide(pair: &Pair<'_>, delivery: &Delivery) -> Option<u64> {
    pair.settles_of(delivery).find(|settle| settle.may_shorten())?;

    let actions = [OperateAction::Cancel, OperateAction::Reschedule].into_iter();
    let changes = actions.flat_map(|action| pair.context.actions(action, pair.path, pair.msg));
    let first =
        changes.filter(|change| delivery.span.may_precede(&change.span)).map(|change| change.span.call).min()?;
    Some(first.max(earliest_failure(pair, delivery)))
}

/// Whether an earlier delivery's lease is certainly active when a later one begins. `None` if that cannot be decided.
fn lasts_into(pair: &Pair<'_>, earlier: &Delivery, later: &Delivery) -> Option<bool> {
    if is_shown_ended(pair, earlier) || earliest_end(pair, earlier)? <= later.span.ret {
        return Some(false);
    }
    if says_end(pair, earlier, later) {
        return Some(true);
    }
    if may_have_ended(pair, earlier, later) {
        return Some(false);
    }
    // Narad's contract does not say that a lease survives a fault.
    let is_narad = pair.context.options.contract == Contract::Narad;
    (!is_narad || !pair.context.has_fault_between(earlier.span.call, later.span.ret)).then_some(true)
}

/// Whether a delivery with cause `released` or `consumer_lost` names this one as `prev`. Without `prev`, whether this
/// one is its latest predecessor.
fn is_shown_ended(pair: &Pair<'_>, delivery: &Delivery) -> bool {
    let ended = |later: &&Delivery| matches!(later.cause, Some(Cause::Released | Cause::ConsumerLost));
    pair.deliveries.iter().copied().filter(ended).any(|later| match later.prev {
        Some(_) => later.prev == delivery.id,
        None => pair.latest_before(later).is_some_and(|latest| latest.at == delivery.at),
    })
}

/// Whether the later delivery directly follows the earlier one, with a cause that states how the earlier lease ended.
fn says_end(pair: &Pair<'_>, earlier: &Delivery, later: &Delivery) -> bool {
    let tells = match later.cause {
        Some(Cause::LeaseExpired | Cause::Nacked | Cause::Released | Cause::ConsumerLost) => true,
        // A redrive or replay does not state how the previous lease ended.
        Some(Cause::First | Cause::Redriven | Cause::Replayed) | None => false,
    };
    tells && !pair.may_follow_unseen(later) && pair.followed(later).is_some_and(|followed| followed.at == earlier.at)
}

/// Whether a record other than a settle may have ended a lease before a later delivery: the consumer left or lost the
/// partition, an earlier message of the key failed, or the message was purged and then brought back.
fn may_have_ended(pair: &Pair<'_>, earlier: &Delivery, later: &Delivery) -> bool {
    let is_gone = |kind| departures(pair, kind, Some(earlier), &later.span).next().is_some();
    let is_between = |span: &Span| earlier.span.may_precede(span) && span.may_precede(&later.span);
    let is_purged =
        || pair.context.operates(OperateKind::Purge, pair.path, pair.msg).any(|purge| is_between(&purge.span));
    let says_back =
        |other: &&Delivery| other.at != earlier.at && is_brought_back(other.cause) && is_between(&other.span);
    is_gone(OperateKind::Leave)
        || is_gone(OperateKind::Revoke)
        || earliest_release_by_key(pair, earlier) <= later.span.ret
        || (is_purged() && (pair.has_return(is_between) || pair.deliveries.iter().any(says_back)))
}
