//! `redelivered-after-ack`: a delivery is certainly after an ok ack of the same pair.
//!
//! It is explained if this delivery, or another of the pair that may lie between the ack and it, was redriven or replayed.
//! Under the `narad` contract it is also explained if it overlaps a fault window. A redelivery requested by an operator may be
//! granted but never arrive; the next delivery then states a different cause and names the missing one as `prev`. If a broker
//! reports no causes, an admin operation that may lie between the ack and the delivery explains it.
//!
//! # Source
//! P6: a settle is final.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::operation::{Delivery, Settle, is_brought_back};
use crate::model::pair::{Case, Pair};
use crate::model::span::Span;

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in case.pairs.iter().filter(|pair| !pair.settles.is_empty()) {
        if !pair.is_one {
            sink.not_judged(Rule::RedeliveredAfterAck);
            continue;
        }
        if pair.settles.iter().any(|settle| settle.is_ok_ack()) {
            sink.judged(Rule::RedeliveredAfterAck);
            pair.deliveries.iter().for_each(|delivery| judge_delivery(pair, delivery, sink));
        }
    }
}

fn judge_delivery(pair: &Pair<'_>, delivery: &Delivery, sink: &mut Sink) {
    let acks = pair.settles.iter().copied().filter(|settle| settle.is_ok_ack());
    // Every ack is final, so report the first one with no explanation for the redelivery.
    let mut explained = None;
    for ack in acks.filter(|ack| ack.span.certainly_before(&delivery.span)) {
        let explanation = explanation(pair, ack, delivery);
        let is_final = explanation.is_none();
        explained = Some((ack, explanation));
        if is_final {
            break;
        }
    }
    if let Some((ack, explanation)) = explained {
        let text = "The message was redelivered after a confirmed ack.".to_owned();
        let mut found = Found::new(Rule::RedeliveredAfterAck, text).of(pair.msg).on(pair.path);
        sink.excused_found += u64::from(explanation.as_ref().is_some_and(|explanation| explanation.is_fault));
        found.explained = explanation.map(|explanation| explanation.text);
        let held = pair.deliveries.iter().filter(|held| ack.delivery_id.is_some() && held.id == ack.delivery_id);
        sink.found(found.by(held.map(|held| held.at)).by([ack.at, delivery.at]));
    }
}

/// The reason why a redelivery is allowed.
struct Explanation {
    text: String,
    is_fault: bool,
}

fn explanation(pair: &Pair<'_>, ack: &Settle, delivery: &Delivery) -> Option<Explanation> {
    let brought_back = pair.deliveries.iter().find(|between| {
        let is_between = between.at == delivery.at
            || (may_come_after(pair, ack, &between.span) && between.span.may_precede(&delivery.span));
        is_between && is_brought_back(between.cause)
    });
    if let Some(between) = brought_back {
        let text = format!("an operator requested the redelivery ({})", between.cause?.word());
        return Some(Explanation { text, is_fault: false });
    }
    if is_perhaps_brought_back(pair, ack, delivery) {
        let text =
            "a redrive or replay may have caused it, although no recorded delivery reports that cause".to_owned();
        return Some(Explanation { text, is_fault: false });
    }
    let fault = pair.context.excuse(pair.path, &delivery.span)?;
    let text = format!("it occurred in the window of the {} fault at {}", fault.kind, fault.call);
    Some(Explanation { text, is_fault: true })
}

/// Whether a redrive or replay may lie between an ack and a delivery although no delivery reports it, because that
/// delivery never arrived or the broker reports no causes.
fn is_perhaps_brought_back(pair: &Pair<'_>, ack: &Settle, delivery: &Delivery) -> bool {
    let hides_return = pair.deliveries.iter().any(|between| {
        let is_between = may_come_after(pair, ack, &between.span) && between.span.may_precede(&delivery.span);
        is_between && pair.hides_return(between)
    });
    // An ack of the message does not reach one that was brought back after its delivery and has not been delivered since.
    let held = ack.delivery_id.and_then(|id| pair.find(id)).filter(|_| ack.is_message_ack());
    let is_later =
        |operate: &Span| may_come_after(pair, ack, operate) || held.is_some_and(|held| held.span.may_precede(operate));
    hides_return && pair.has_return(|operate| is_later(operate) && operate.may_precede(&delivery.span))
}

/// Whether `span` may follow the ack, or an earlier ack of the same delivery whose response was lost. A retried ack
/// succeeds again, whatever happened in between.
fn may_come_after(pair: &Pair<'_>, ack: &Settle, span: &Span) -> bool {
    ack.span.may_precede(span) || (ack.delivery_id.is_some() && pair.may_have_been_said(ack, span))
}
