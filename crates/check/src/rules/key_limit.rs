//! `key-limit`: a message was leased while its key certainly had all the leases that the group allows.
//!
//! A lease counts only if its ack was confirmed, because nothing else shows that it lasted. It then counts until its earliest end.
//!
//! # Source
//! docs/guides/fairness.md.

use std::collections::BTreeMap;

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Context;
use crate::model::lease::earliest_end;
use crate::model::location::Location;
use crate::model::operation::{Delivery, MsgId, Name, Operate, OperateAction, Outcome};
use crate::model::pair::{Case, Pair};
use crate::model::span::Span;

/// The leases of the groups that have a limit, by group, partition and key.
#[derive(Debug, Default)]
pub(crate) struct KeyLeases(BTreeMap<(Name, u32, u64), Vec<Lease>>);

#[derive(Debug)]
struct Lease {
    msg: MsgId,
    span: Span,
    /// It was certainly live from its delivery until this time.
    until: u64,
    at: Location,
}

impl KeyLeases {
    /// Adds the deliveries of a message. It may be added again with more records.
    pub(crate) fn add(&mut self, case: &Case<'_>) {
        let Some(key) = case.key else { return };

        for pair in case.pairs.iter().filter(|pair| limits(case.context, pair.path, case.msg).next().is_some()) {
            for delivery in &pair.deliveries {
                let Some((partition, _)) = delivery.position else { continue };
                let until = live_until(pair, delivery).unwrap_or(0);
                let lease = Lease { msg: case.msg, span: delivery.span, until, at: delivery.at };
                self.0.entry((pair.path, partition, key)).or_default().push(lease);
            }
        }
    }

    /// Checks the leases of every key in the order of their arrival.
    pub(crate) fn judge(&mut self, context: &Context, sink: &mut Sink) {
        for (&(path, ..), leases) in &mut self.0 {
            // The sort is stable, so the copy that is based on the most records stays.
            leases.reverse();
            leases.sort_by_key(|lease| (lease.span.ret, lease.at));
            leases.dedup_by_key(|lease| lease.at);

            let mut live: Vec<&Lease> = Vec::new();
            for lease in leases.iter() {
                live.retain(|earlier| earlier.until > lease.span.ret);
                lease.judge(context, path, &live, sink);
                live.push(lease);
            }
        }
    }
}

impl Lease {
    fn judge(&self, context: &Context, path: Name, live: &[&Self], sink: &mut Sink) {
        let Some((limit, change)) = self.limit(context, path) else { return };
        sink.judged(Rule::KeyLimit);

        let is_batched = |other: &Self| other.span.commit.is_some() && other.span.commit == self.span.commit;
        let earlier = live.iter().filter(|other| other.span.certainly_before(&self.span) || is_batched(other));
        let earlier: Vec<_> = earlier.take(limit).map(|other| other.at).collect();
        if earlier.len() == limit {
            let text = format!("The message was leased while its key was at the limit of {limit}.");
            sink.found(Found::new(Rule::KeyLimit, text).of(self.msg).on(path).by([change.at, self.at]).by(earlier));
        }
    }

    /// The limit that certainly applied to it, and the operation that set it.
    fn limit<'a>(&self, context: &'a Context, path: Name) -> Option<(usize, &'a Operate)> {
        let changes = || limits(context, path, self.msg);
        let earlier =
            changes().filter(|(_, change)| change.outcome == Outcome::Ok && change.span.certainly_before(&self.span));
        let (limit, change) = earlier.max_by_key(|(_, change)| change.span.ret)?;

        let mut others = changes().filter(|(other, _)| *other != limit);
        let is_certain = !others.any(|(_, other)| other.may_be_between(&change.span, &self.span));
        (limit != 0 && is_certain).then_some((limit as usize, change))
    }
}

fn limits(context: &Context, path: Name, msg: MsgId) -> impl Iterator<Item = (u32, &Operate)> {
    context.affecting(path, msg).filter_map(|operate| match operate.action {
        Some(OperateAction::LimitKeys(limit)) => Some((limit, operate)),
        _ => None,
    })
}

fn live_until(pair: &Pair<'_>, delivery: &Delivery) -> Option<u64> {
    // A marked ack may succeed after its lease has ended.
    pair.settles
        .iter()
        .find(|ack| ack.is_ok_ack() && ack.visibility.is_none() && pair.certainly_names(ack, delivery))?;
    earliest_end(pair, delivery)
}
