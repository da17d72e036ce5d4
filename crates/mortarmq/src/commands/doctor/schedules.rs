//! Names the schedules that cannot publish.

use super::Row;
use crate::admin::Admin;
use crate::commands::schedules::fetch_all;

/// Returns a finding for each blocked schedule. The other checks report a broker that does not respond.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    let mut rows = Vec::new();
    for view in fetch_all(admin).unwrap_or_default() {
        if let Some(reason) = view.blocked {
            let detail = format!("schedule {} of topic {} is blocked: {reason}", view.name, view.topic);
            rows.push(Row::finding(
                "schedules",
                detail,
                format!("mortarmq schedules describe {} {}", view.topic, view.name),
            ));
        }
    }
    rows
}
