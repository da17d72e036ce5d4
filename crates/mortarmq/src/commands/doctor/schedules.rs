//! Names the schedules that cannot publish.

use std::collections::BTreeMap;

use super::Row;
use crate::admin::Admin;
use crate::commands::schedules::fetch_all;
use crate::output::shell_word;

/// Returns a finding for each topic and reason that blocks schedules. The other checks report a broker that does not respond.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    let mut blocked: BTreeMap<_, (String, usize)> = BTreeMap::new();
    for view in fetch_all(admin).unwrap_or_default() {
        if let Some(reason) = view.blocked {
            blocked.entry((view.topic, reason)).or_insert((view.name, 0)).1 += 1;
        }
    }

    let finding = |((topic, reason), (name, count)): ((String, String), (String, usize))| {
        let others = if count > 1 { format!(", as are {} more", count - 1) } else { String::new() };
        let detail = format!("schedule {name} of topic {topic} is blocked{others}: {reason}");
        let escape = if name.starts_with('-') || topic.starts_with('-') { "-- " } else { "" };
        Row::finding(
            "schedules",
            detail,
            format!("mortarmq schedules describe {escape}{topic} {}", shell_word(name.as_ref())),
        )
    };
    blocked.into_iter().map(finding).collect()
}
