//! The broker's own findings, which its console shows too.

use mortarmq_admin_api::{Finding, FindingKind, FindingsView, WorkerName};

use super::Row;
use crate::admin::{Admin, Route};

/// One row for each finding that the broker lists, and one for each kind of which it has more.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    let view: FindingsView = match admin.get(Route { path: &["v1", "findings"], query: &[("partial", "true")] }) {
        Ok(view) => view,
        Err(failure) => return vec![Row::unknown("delivery", failure.cause(), "mortarmq groups list")],
    };

    let mut rows: Vec<_> = view.findings.iter().map(row).collect();
    for (kind, count) in view.counts {
        let more = count - view.findings.iter().filter(|finding| finding.kind == kind).count() as u64;
        if more > 0 {
            rows.push(row_of_kind(kind, format!("{more} more findings of the kind {kind}"), "mortarmq groups list"));
        }
    }
    rows
}

fn row(finding: &Finding) -> Row {
    let subject = match (&finding.topic, &finding.group) {
        (Some(topic), Some(group)) if !finding.is_task => format!("{topic}/{group}: "),
        (Some(topic), _) => format!("{topic}: "),
        (None, _) => String::new(),
    };
    let worker = finding.worker.as_ref().map(describe).unwrap_or_default();
    let error = finding.error.as_ref().map(|error| format!("; the commonest error is {error}")).unwrap_or_default();
    row_of_kind(finding.kind, format!("{subject}{}{worker}{error}", finding.detail), &finding.remedy)
}

fn describe(WorkerName { protocol, address, user, client }: &WorkerName) -> String {
    let user = if user.is_empty() { String::new() } else { format!(" of the user {user:?}") };
    format!(", on the {protocol} worker {client:?}{user} at {address}")
}

fn row_of_kind(kind: FindingKind, detail: String, command: &str) -> Row {
    match kind {
        FindingKind::MissingReplicas => Row::finding("shards", detail, command),
        FindingKind::FailedMove => Row::warning("shards", detail, command),
        FindingKind::Blocked | FindingKind::Paused => Row::finding("delivery", detail, command),
        FindingKind::FailingTask | FindingKind::StuckParent => Row::warning("tasks", detail, command),
        FindingKind::OldLease | FindingKind::Unknown => Row::warning("delivery", detail, command),
        FindingKind::Full | FindingKind::NoConsumer | FindingKind::OrphanSchedule | FindingKind::DeadLetters => {
            Row::warning("queues", detail, command)
        }
    }
}
