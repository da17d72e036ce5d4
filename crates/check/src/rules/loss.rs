//! `loss`: a message was published ok before the end of a drained run, yet on some path it was never delivered, seen in the DLQ,
//! or counted as dead or dropped.
//!
//! This module selects the candidate pairs; [`crate::passes::counts`] decides whether the path's counters account for them.
//!
//! # Source
//! P1, P4: every acknowledged publish is delivered on every path, or is counted.

use super::Rule;
use crate::finding::Found;
use crate::model::operation::{Name, OperateAction, OperateKind};
use crate::model::pair::Case;

/// Returns the finding to report if the group's counters do not account for this undelivered message.
pub(crate) fn candidate(case: &Case<'_>, path: Name) -> Option<Found> {
    let end = case.context.end.as_ref().filter(|end| end.is_drained)?;
    // A publish confirmed after the end of the run is backlog, not loss.
    let publish = case
        .ok_publishes()
        .find(|publish| publish.span.ret <= end.at && case.context.path(path).owes(publish.topic) == Some(true))?;
    let text = "The publish was confirmed, but the message was not delivered to this group, dead-lettered or counted \
        as dropped."
        .to_owned();
    Some(Found::new(Rule::Loss, text).of(case.msg).on(path).by([publish.at]))
}

/// Whether an operator may have purged the message, in a run that has no final `dropped` counter.
pub(crate) fn is_purged(case: &Case<'_>, path: Name) -> bool {
    case.context.end_counters(path).is_none()
        && case
            .context
            .operates(OperateKind::Purge, path, case.msg)
            .any(|purge| case.ok_publishes().all(|publish| publish.span.may_precede(&purge.span)))
}

/// Whether the message may have been canceled, in a run that has no final `dropped` counter. Otherwise that must count it.
pub(crate) fn is_canceled(case: &Case<'_>, path: Name) -> bool {
    case.context.end_counters(path).is_none()
        && case.context.actions(OperateAction::Cancel, path, case.msg).next().is_some()
}
