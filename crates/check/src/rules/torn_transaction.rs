//! `torn-transaction`: some records of one `TXN` took effect and others did not.
//!
//! # Source
//! A `TXN` is a single command, so it is atomic.

use std::collections::BTreeMap;

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Context;
use crate::model::location::Location;
use crate::model::operation::{MsgId, Name, Outcome, Publish, Settle};
use crate::model::pair::{Case, Pair};
use crate::passes::counts::PairCounts;

/// The state of each transaction, indexed by the hash of its id.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    known: BTreeMap<u64, Parts>,
    /// Publishes of undelivered messages for which only the final counters can tell whether they took effect.
    undelivered: Vec<(u64, MsgId, Publish)>,
}

/// A part that took effect, and one that did not.
#[derive(Debug, Default)]
struct Parts {
    done: Option<(MsgId, Location)>,
    undone: Option<(MsgId, Location)>,
}

impl Transactions {
    /// Adds the operations of a message that belong to transactions.
    pub(crate) fn add(&mut self, case: &Case<'_>) {
        let is_delivered = case.pairs.iter().any(|pair| !pair.deliveries.is_empty());
        for publish in &case.publishes {
            let Some(txn) = publish.txn else { continue };
            match publish.outcome {
                Outcome::Refused => self.note(txn, Some(false), case.msg, publish.at),
                Outcome::Unknown if case.publishes.len() > 1 => self.note(txn, None, case.msg, publish.at),
                _ if is_delivered => self.note(txn, Some(true), case.msg, publish.at),
                _ => self.undelivered.push((txn, case.msg, (*publish).clone())),
            }
        }
        for pair in &case.pairs {
            for settle in &pair.settles {
                if let Some(txn) = settle.txn {
                    self.note(txn, settle_took_effect(pair, settle), case.msg, settle.at);
                }
            }
        }
    }

    /// Reports transactions that took effect only in part.
    pub(crate) fn judge(&mut self, context: &Context, counts: &PairCounts, sink: &mut Sink) {
        for (txn, msg, publish) in std::mem::take(&mut self.undelivered) {
            let is_confirmed = publish.outcome == Outcome::Ok;
            let is_stored =
                if is_missing(context, counts, &publish) { Some(false) } else { is_confirmed.then_some(true) };
            self.note(txn, is_stored, msg, publish.at);
        }
        for parts in self.known.values() {
            sink.judged(Rule::TornTransaction);
            if let (Some(done), Some(undone)) = (parts.done, parts.undone) {
                let text = "Only part of the transaction took effect.".to_owned();
                let mut found = Found::new(Rule::TornTransaction, text).of(undone.0).by([done.1, undone.1]);
                found.other = Some(done.0).filter(|other| *other != undone.0);
                sink.found(found);
            }
        }
    }

    fn note(&mut self, txn: u64, took_effect: Option<bool>, msg: MsgId, at: Location) {
        let parts = self.known.entry(txn).or_default();
        match took_effect {
            Some(true) => parts.done = parts.done.or(Some((msg, at))),
            Some(false) => parts.undone = parts.undone.or(Some((msg, at))),
            None => {}
        }
    }
}

/// Whether the final counters of a drained run show that a message that was never delivered is not stored.
fn is_missing(context: &Context, counts: &PairCounts, publish: &Publish) -> bool {
    let Some(end) = context.end.as_ref().filter(|end| end.is_drained && publish.span.call <= end.at) else {
        return false;
    };
    // A child's groups prove nothing, because the link may not have existed when the message was published.
    let is_own = |path: &Name| {
        let info = context.path(*path);
        info.sources.is_empty() || info.topic == Some(publish.topic)
    };
    let paths: Vec<Name> = context.paths_of(publish.topic).filter(is_own).collect();
    let only_delivered = |path: &Name| context.end_counters(*path).is_some_and(|end| end.dropped == 0 && end.dlq == 0);
    // As in the rule `loss`, every group must account for a confirmed message, and other messages' dead letters do not count.
    let is_confirmed = publish.outcome == Outcome::Ok && publish.span.ret <= end.at;
    let is_uncovered = |path: &Name| {
        context.end_counters(*path).is_some()
            && counts.paths.get(path).is_some_and(|book| book.covered(context, *path) == 0)
    };
    (!paths.is_empty() && paths.iter().all(only_delivered)) || (is_confirmed && paths.iter().any(is_uncovered))
}

/// Whether a settle took effect. `None` if unknown.
fn settle_took_effect(pair: &Pair<'_>, settle: &Settle) -> Option<bool> {
    match settle.outcome {
        Outcome::Ok => Some(true),
        Outcome::Refused => Some(false),
        Outcome::Unknown => {
            // The settle had no effect if the message was redelivered without a redrive or replay and then acked.
            let came_again = pair.deliveries.iter().any(|delivery| {
                settle.may_ack()
                    && settle.span.certainly_before(&delivery.span)
                    && !pair.may_be_brought_back(delivery)
                    && pair.settles_of(delivery).any(|later| later.is_ok_ack())
            });
            came_again.then_some(false)
        }
    }
}
