//! `false-cause`: the records show that the cause stated by a delivery is impossible.
//!
//! # Source
//! P7: every delivery after the first names its cause.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::lease::{departures, earliest_expiry, earliest_release_by_key, latest_expiry, may_be_over};
use crate::model::operation::{Cause, Delivery, NackTo, OperateKind, Outcome, Settle, SettleKind};
use crate::model::pair::{Case, Pair, names};
use crate::model::span::NEVER;

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in &case.pairs {
        for delivery in &pair.deliveries {
            match delivery.cause {
                None | Some(Cause::First) => {}
                // The records do not say which stored copy of the message they belong to.
                Some(_) if !pair.is_one => sink.not_judged(Rule::FalseCause),
                Some(cause) => judge_cause(pair, delivery, cause, sink),
            }
        }
    }
}

/// Whether a cause holds.
enum CauseStatus {
    May,
    False(&'static str),
    NotKnown,
}

fn judge_cause(pair: &Pair<'_>, delivery: &Delivery, cause: Cause, sink: &mut Sink) {
    let answer = match cause {
        Cause::First => CauseStatus::May,
        _ if is_contradicted_by_nack(pair, delivery, cause) => {
            CauseStatus::False("A confirmed nack ended the previous lease in another way.")
        }
        Cause::LeaseExpired => lease_expired(pair, delivery),
        Cause::Nacked => nacked(pair, delivery),
        Cause::Redriven | Cause::Replayed | Cause::Released | Cause::ConsumerLost if !pair.context.is_complete => {
            // An operator's record, or another message's, that is read later may still justify it.
            sink.is_open = true;
            CauseStatus::NotKnown
        }
        Cause::Redriven | Cause::Replayed | Cause::Released | Cause::ConsumerLost if !pair.context.has_operates() => {
            CauseStatus::NotKnown
        }
        Cause::Redriven => operated(pair, delivery, OperateKind::Redrive, "No redrive can have caused it."),
        Cause::Replayed => operated(pair, delivery, OperateKind::Replay, "No replay can have caused it."),
        Cause::Released => released(pair, delivery),
        Cause::ConsumerLost => consumer_lost(pair, delivery),
    };
    match answer {
        CauseStatus::May => sink.judged(Rule::FalseCause),
        CauseStatus::NotKnown => sink.not_judged(Rule::FalseCause),
        CauseStatus::False(why) => {
            sink.judged(Rule::FalseCause);
            let text = format!("The delivery reports cause {}. {why}", cause.word());
            let found = Found::new(Rule::FalseCause, text).of(pair.msg).on(pair.path);
            let followed = pair.followed(delivery);
            let settles = followed.into_iter().flat_map(|followed| pair.settles_of(followed).map(|settle| settle.at));
            sink.found(found.by(settles).by(followed.map(|followed| followed.at)).by([delivery.at]));
        }
    }
}

/// Whether a confirmed nack or release ended the lease that `prev` names, and the delivery states another cause.
fn is_contradicted_by_nack(pair: &Pair<'_>, delivery: &Delivery, cause: Cause) -> bool {
    let stated = match cause {
        Cause::Nacked => Some(NackTo::Retry),
        Cause::Released => Some(NackTo::Release),
        Cause::LeaseExpired | Cause::ConsumerLost => None,
        Cause::First | Cause::Redriven | Cause::Replayed => return false,
    };
    let Some(previous) = pair.previous(delivery) else { return false };
    // A broker may confirm a nack that arrives after the lease has expired.
    let expiry = latest_expiry(pair, previous).unwrap_or(NEVER);
    let confirmed = || {
        pair.settles.iter().filter_map(move |settle| {
            let SettleKind::Nack(to @ (NackTo::Retry | NackTo::Release)) = settle.kind else { return None };
            let is_in_time = settle.span.call < expiry && settle.span.may_precede(&delivery.span);
            (settle.outcome == Outcome::Ok && settle.delivery_id == previous.id && is_in_time).then_some(to)
        })
    };
    confirmed().next().is_some() && confirmed().all(|to| Some(to) != stated)
}

/// A settle ends a lease but does not expire it, so only the lease's duration and its extends count here.
fn lease_expired(pair: &Pair<'_>, delivery: &Delivery) -> CauseStatus {
    let Some(followed) = pair.followed(delivery) else { return CauseStatus::NotKnown };
    let is_final =
        |settle: &Settle| (settle.is_ok_ack() || settle.is_ok_kill()) && settle.span.certainly_before(&delivery.span);
    match earliest_expiry(pair, followed) {
        Some(expiry) if expiry <= delivery.span.ret => CauseStatus::May,
        // `redelivered-after-ack` and `no-linearization` report a delivery of a finished message.
        Some(_) if pair.settles_of(followed).any(is_final) => CauseStatus::NotKnown,
        Some(_) => CauseStatus::False("The previous lease cannot have expired yet."),
        None => CauseStatus::NotKnown,
    }
}

fn nacked(pair: &Pair<'_>, delivery: &Delivery) -> CauseStatus {
    let is_nack = |kind| matches!(kind, SettleKind::Nack(NackTo::Retry | NackTo::Dead));
    let followed = pair.followed(delivery);
    if delivery.prev.is_none() && followed.is_none() {
        return CauseStatus::NotKnown;
    }
    let has_nack = pair.settles.iter().any(|settle| {
        let is_of_it = match (settle.delivery_id, delivery.prev, followed) {
            (Some(named), Some(prev), _) => named == prev,
            (_, _, Some(followed)) => names(settle, followed),
            _ => settle.delivery_id.is_none(),
        };
        is_nack(settle.effect()) && settle.may_hold() && is_of_it && settle.span.may_precede(&delivery.span)
    });
    if has_nack { CauseStatus::May } else { CauseStatus::False("The previous delivery was not nacked.") }
}

/// One operation brings a message back once, so it must lie between the delivery and the one before.
fn operated(pair: &Pair<'_>, delivery: &Delivery, kind: OperateKind, why: &'static str) -> CauseStatus {
    let before = pair.latest_before(delivery);
    let is_between = pair.context.operates(kind, pair.path, pair.msg).any(|operate| {
        operate.span.may_precede(&delivery.span) && before.is_none_or(|before| before.span.may_precede(&operate.span))
    });
    if is_between { CauseStatus::May } else { CauseStatus::False(why) }
}

fn released(pair: &Pair<'_>, delivery: &Delivery) -> CauseStatus {
    let before = pair.followed(delivery);
    let is_given_back = pair.settles.iter().any(|settle| {
        let is_of_it = match (settle.delivery_id, delivery.prev) {
            (Some(named), Some(prev)) => named == prev,
            _ => before.is_none_or(|before| before.span.may_precede(&settle.span)),
        };
        let is_release = settle.kind == SettleKind::Nack(NackTo::Release) && settle.may_hold();
        is_release && is_of_it && settle.span.may_precede(&delivery.span)
    });
    let by_key = before.map_or(NEVER, |before| earliest_release_by_key(pair, before));
    let has_left = is_gone(pair, delivery, OperateKind::Leave) || is_gone(pair, delivery, OperateKind::Revoke);
    if is_given_back || has_left || by_key <= delivery.span.ret {
        return CauseStatus::May;
    }
    // The broker itself releases a delivery that it cannot send in time, and such a delivery has no record.
    let Some(before) = before else { return CauseStatus::NotKnown };
    let may_be_of_unseen = pair.may_follow_unseen(delivery) && may_be_over(pair, before, delivery);
    // An outage lengthens a lease. A consumer that takes it for expired does not list it on resume, and the broker may
    // then release it. A lost session releases the later messages of a key.
    let may_be_given_up = earliest_expiry(pair, before).is_none_or(|expiry| expiry <= delivery.span.ret);
    if may_be_of_unseen || (has_fault_since(pair, delivery) && (may_be_given_up || by_key != NEVER)) {
        return CauseStatus::NotKnown;
    }
    CauseStatus::False(
        "No release or consumer departure was recorded, and no earlier message with the same key in the same Deliver \
         had failed.",
    )
}

fn consumer_lost(pair: &Pair<'_>, delivery: &Delivery) -> CauseStatus {
    if has_fault_since(pair, delivery) || is_gone(pair, delivery, OperateKind::Leave) {
        return CauseStatus::May;
    }
    CauseStatus::False("No consumer left and no fault was injected since the previous delivery.")
}

/// Whether a fault was injected since the previous delivery.
fn has_fault_since(pair: &Pair<'_>, delivery: &Delivery) -> bool {
    let since = pair.followed(delivery).or_else(|| pair.latest_before(delivery)).map_or(0, |before| before.span.call);
    pair.context.has_fault_between(since, delivery.span.ret)
}

/// Whether the holder of the previous lease left or lost the message before this delivery. If that lease may have no
/// record, any consumer counts.
fn is_gone(pair: &Pair<'_>, delivery: &Delivery, kind: OperateKind) -> bool {
    let lease = pair.followed(delivery).filter(|_| !pair.may_follow_unseen(delivery));
    departures(pair, kind, lease, &delivery.span).next().is_some()
}
