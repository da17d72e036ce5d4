//! The deadline of a lease that a hide or a repeated receive may have moved in either direction.
//!
//! The last operation that set the deadline decides it. So the bound is the earliest deadline of those that may have been last.

use crate::model::context::nanoseconds;
use crate::model::operation::{Delivery, Outcome, Settle, SettleKind, Visibility};
use crate::model::pair::Pair;
use crate::model::span::Span;

/// The two deadlines of a delivery. They differ once a hide has followed the end of the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deadline {
    /// The lease expires.
    Expiry,
    /// The message can be delivered again.
    Visible,
}

/// The earliest time for a deadline. `None` if nothing may have shortened the lease, or its duration is unknown.
pub(crate) fn earliest_deadline(pair: &Pair<'_>, delivery: &Delivery, which: Deadline) -> Option<u64> {
    if !pair.settles_of(delivery).any(Settle::may_shorten) {
        return None;
    }
    let lease_ms = delivery.lease_ms.or(pair.info.lease_ms)?;
    // One that follows a later delivery has no effect on this lease. If it was confirmed, another rule reports it.
    let is_stale = |settle: &Settle| {
        let mut later = pair.deliveries.iter().filter(|other| delivery.span.certainly_before(&other.span));
        later.any(|other| other.span.certainly_before(&settle.span))
    };
    let extends = || {
        pair.settles_of(delivery).filter(|settle| settle.may_hold() && !is_stale(settle)).filter_map(|settle| {
            let kind = if which == Deadline::Expiry { settle.effect() } else { settle.kind };
            let SettleKind::Extend(length_ms) = kind else { return None };
            Some((settle, settle.span.call.saturating_add(nanoseconds(length_ms.unwrap_or(lease_ms)))))
        })
    };
    let is_replaced = |span: &Span, end: u64| {
        extends().any(|(later, _)| {
            let is_in_time =
                which == Deadline::Visible || later.visibility != Some(Visibility::Hide) || later.span.ret < end;
            // A settle follows the delivery that it names, even if their calls overlap.
            let is_later = std::ptr::eq(span, &raw const delivery.span) || span.certainly_before(&later.span);
            later.outcome == Outcome::Ok && pair.certainly_names(later, delivery) && is_later && is_in_time
        })
    };
    let granted = (&delivery.span, delivery.span.call.saturating_add(nanoseconds(lease_ms)));
    let all = extends().map(|(settle, end)| (&settle.span, end)).chain([granted]);
    all.filter(|(span, end)| !is_replaced(span, *end)).map(|(_, end)| end).min()
}
