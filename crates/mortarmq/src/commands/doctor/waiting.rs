//! Names the groups that are paused, or in which a limit or a fault has stopped a partition.

use mortarmq_admin_api::{GroupsView, group_command};
use mortarmq_wire::ErrorCode;

use super::Row;
use crate::admin::{Admin, Route};
use crate::errors::Failure;

/// One finding for each such group and reason.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    findings(admin).unwrap_or_else(|failure| vec![Row::unknown(CHECK, failure.cause(), "mortarmq groups list")])
}

fn findings(admin: &Admin) -> Result<Vec<Row>, Failure> {
    let is_finding = |reason: &String| REASONS.contains(&reason.as_str());

    let mut rows = Vec::new();
    for topic in admin.stats(None)?.topics {
        for group in topic.groups.iter().filter(|group| group.paused) {
            let detail = format!("{}/{}: paused; unsettled messages: {}", topic.topic, group.group, group.depth);
            rows.push(Row::finding(CHECK, detail, group_command("resume", &topic.topic, &group.group)));
        }

        if !topic.groups.iter().any(|group| group.waiting_by.keys().any(is_finding)) {
            continue;
        }

        let view: GroupsView = match admin.get(Route { path: &["v1", "topics", &topic.topic, "groups"], query: &[] }) {
            Err(failure) if failure.code() == Some(ErrorCode::UnknownTopic) => continue,
            result => result?,
        };
        for group in view.groups {
            for wait in group.waiting.into_iter().filter(|wait| is_finding(&wait.reason)) {
                let detail = format!("{}/{}: {}: {}", topic.topic, group.stats.group, wait.reason, wait.detail);
                rows.push(Row::finding(CHECK, detail, wait.remedy.unwrap_or_default()));
            }
        }
    }
    Ok(rows)
}

const CHECK: &str = "delivery";
/// A healthy group can run at `max_in_flight`, `max_leases` or `rate_limit`, and other checks report the remaining faults.
const REASONS: &[&str] =
    &["max_acked_ahead", "max_passed_over", "hot_key_limit", "holder_limit", "state_entries_max", "unreadable_index"];
