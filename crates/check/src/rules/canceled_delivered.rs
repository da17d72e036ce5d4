//! `canceled-delivered`: a delivery is certainly after a confirmed cancel of the same pair, or the pair was both canceled and acked.
//!
//! A redrive or replay that may lie between the two allows it.
//!
//! # Source
//! P4: a cancel drops a message that is neither leased nor settled.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::operation::{Operate, OperateAction, Outcome};
use crate::model::pair::{Case, Pair};
use crate::model::span::Span;

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for cancel in case.context.operates_of(case.msg) {
        if cancel.action != Some(OperateAction::Cancel) || cancel.outcome != Outcome::Ok {
            continue;
        }

        // A cancel drops one stored copy, and its record does not say which.
        let pair = case.pairs.iter().find(|pair| Some(pair.path) == cancel.path);
        if case.is_ambiguous || pair.is_some_and(is_dead_letter) {
            sink.not_judged(Rule::CanceledDelivered);
            continue;
        }

        sink.judged(Rule::CanceledDelivered);
        if let Some(pair) = pair
            && let Some(found) = violation(pair, cancel)
        {
            sink.found(found.of(pair.msg).on(pair.path).by([cancel.at]));
        }
    }
}

fn is_dead_letter(pair: &Pair<'_>) -> bool {
    pair.info.is_dead_letters || pair.deliveries.iter().any(|delivery| delivery.origin.is_some())
}

fn violation(pair: &Pair<'_>, cancel: &Operate) -> Option<Found> {
    let may_be_back = |by: &Span| pair.has_return(|back| cancel.span.may_precede(back) && back.may_precede(by));
    for delivery in &pair.deliveries {
        if cancel.span.certainly_before(&delivery.span) && !may_be_back(&delivery.span) {
            let text = "The message was delivered after a confirmed cancel.";
            return Some(Found::new(Rule::CanceledDelivered, text.to_owned()).by([delivery.at]));
        }
    }
    if pair.has_return(|_| true) {
        return None;
    }

    // An ack of the message also succeeds if the message is gone.
    let ack = pair.settles.iter().find(|settle| settle.is_ok_ack() && !settle.is_message_ack())?;
    let text = "Both a cancel and an ack of the message were confirmed.";
    Some(Found::new(Rule::CanceledDelivered, text.to_owned()).by([ack.at]))
}
