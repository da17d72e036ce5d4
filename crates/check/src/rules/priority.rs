//! `priority`: a message was leased while one of a higher priority was certainly ready.
//!
//! A message is certainly ready from its publish, or the group's last replay, until a delivery that has no predecessor. That does
//! not hold if it can be delayed or wait for its key. Only deliveries with a `priority` and a commit index take part.
//!
//! # Source
//! docs/guides/priorities.md.

use std::collections::BTreeMap;

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Context;
use crate::model::location::Location;
use crate::model::operation::{Cause, Delivery, MsgId, Name, OperateAction, OperateKind, Outcome};
use crate::model::pair::{Case, Pair};

/// The deliveries with a priority, by group.
#[derive(Debug, Default)]
pub(crate) struct Priorities(BTreeMap<Name, Vec<Lease>>);

#[derive(Debug)]
struct Lease {
    msg: MsgId,
    priority: u8,
    commit: u64,
    ret: u64,
    at: Location,
    is_replay: bool,
    /// The commit index and the record of the publish, if nothing of its own has held the message since.
    publish: Option<(u64, Location)>,
}

impl Priorities {
    /// Adds the deliveries of a message. It may be added again with more records.
    pub(crate) fn add(&mut self, case: &Case<'_>) {
        for pair in &case.pairs {
            for delivery in &pair.deliveries {
                let Some((priority, commit)) = delivery.priority.zip(delivery.span.commit) else { continue };
                self.0.entry(pair.path).or_default().push(Lease {
                    msg: case.msg,
                    priority,
                    commit,
                    ret: delivery.span.ret,
                    at: delivery.at,
                    is_replay: delivery.cause == Some(Cause::Replayed),
                    publish: ready_publish(case, pair, delivery),
                });
            }
        }
    }

    /// Checks every group in commit order.
    pub(crate) fn judge(&mut self, context: &Context, sink: &mut Sink) {
        for (&path, leases) in &mut self.0 {
            // The sort is stable, so the copy that is based on the most records stays.
            leases.reverse();
            leases.sort_by_key(|lease| (lease.commit, lease.at));
            leases.dedup_by_key(|lease| lease.at);

            let mut latest: BTreeMap<u8, &Lease> = BTreeMap::new();
            for command in leases.chunk_by(|one, next| one.commit == next.commit) {
                for lease in command {
                    let lower =
                        latest.range(..lease.priority).map(|(_, lower)| *lower).max_by_key(|lower| lower.commit);
                    lease.judge(context, path, lower, sink);
                }
                latest.extend(command.iter().map(|lease| (lease.priority, lease)));
            }
        }
    }
}

impl Lease {
    /// Compares it with the last earlier lease of a lower priority.
    fn judge(&self, context: &Context, path: Name, lower: Option<&Self>, sink: &mut Sink) {
        let Some((ready, record)) = self.ready_since(context, path) else { return sink.not_judged(Rule::Priority) };
        sink.judged(Rule::Priority);

        if let Some(lower) = lower.filter(|lower| lower.commit > ready) {
            let text = format!(
                "A message of priority {} was delivered while one of priority {} was ready.",
                lower.priority, self.priority
            );
            let found = Found::new(Rule::Priority, text).of(lower.msg).on(path).by([record, lower.at, self.at]);
            sink.found(Found { other: Some(self.msg), ..found });
        }
    }

    /// The commit index from which its message was certainly ready, and the record that shows it.
    fn ready_since(&self, context: &Context, path: Name) -> Option<(u64, Location)> {
        let publish = self.publish?;
        if context.actions(OperateAction::Reschedule, path, self.msg).next().is_some() {
            return None;
        }

        let mut last_replay = None;
        for replay in context.operates(OperateKind::Replay, path, self.msg) {
            if replay.span.call <= self.ret {
                if replay.outcome != Outcome::Ok {
                    return None;
                }
                last_replay = last_replay.max(Some((replay.span.commit?, replay.at)));
            }
        }

        if self.is_replay && last_replay.is_none() { None } else { last_replay.max(Some(publish)) }
    }
}

fn ready_publish(case: &Case<'_>, pair: &Pair<'_>, delivery: &Delivery) -> Option<(u64, Location)> {
    let is_first = matches!(delivery.cause, Some(Cause::First | Cause::Replayed)) && delivery.prev.is_none();
    let may_wait_for_key = pair.info.is_ordered && case.key.is_some();
    if !is_first || may_wait_for_key || case.publishes.iter().any(|publish| publish.delay_ms > 0) {
        return None;
    }

    let position = delivery.position?;
    let publish = case
        .ok_publishes()
        .find(|publish| Some(publish.topic) == pair.info.topic && publish.position == Some(position))?;
    Some((publish.span.commit?, publish.at))
}
