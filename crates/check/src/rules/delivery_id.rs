//! `delivery-id`: a delivery id is used twice on a path, or does not increase within a pair.
//!
//! This module checks one message. An id shared by two messages of a path is detected while records are read, using the per-path
//! id sets in `model/context`, and reported by `passes/finish`.
//!
//! # Source
//! P10: positions never decrease. A reused id would let an old ack settle a different delivery.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Field;
use crate::model::operation::Delivery;
use crate::model::pair::{Case, Pair};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in &case.pairs {
        for (index, delivery) in pair.deliveries.iter().enumerate() {
            if delivery.id.is_some() {
                sink.judged(Rule::DeliveryId);
                judge_against(pair, &pair.deliveries[..index], delivery, sink);
            } else if pair.info.gives(Field::Id) {
                sink.judged(Rule::DeliveryId);
                found(pair, &[delivery], "The delivery has no delivery_id.", sink);
            } else {
                sink.not_judged(Rule::DeliveryId);
            }
        }
    }
}

fn judge_against(pair: &Pair<'_>, known: &[&Delivery], delivery: &Delivery, sink: &mut Sink) {
    if let Some(same) = known.iter().find(|known| known.id == delivery.id) {
        return found(pair, &[same, delivery], "Two deliveries have the same delivery_id.", sink);
    }
    if !pair.is_one {
        return;
    }
    let falls = known.iter().find(|known| {
        known.id.is_some()
            && ((known.span.certainly_before(&delivery.span) && known.id > delivery.id)
                || (delivery.span.certainly_before(&known.span) && known.id < delivery.id))
    });
    if let Some(falls) = falls {
        found(pair, &[falls, delivery], "A later delivery of the message has a lower delivery_id.", sink);
    }
}

fn found(pair: &Pair<'_>, deliveries: &[&Delivery], text: &str, sink: &mut Sink) {
    let found = Found::new(Rule::DeliveryId, text.to_owned()).of(pair.msg).on(pair.path);
    sink.found(found.by(deliveries.iter().map(|delivery| delivery.at)));
}
