//! Finds the mistakes that take several requests to see: a key whose first message never succeeds, and a backlog without keys
//! under `keep_latest`.

use mortarmq_admin_api::{GroupStats, GroupView, JobView, KeysView, group_set_command, total_backoff_ms};
use mortarmq_wire::ErrorCode;

use super::Row;
use crate::admin::{Admin, Route};
use crate::errors::Failure;
use crate::output::shell_word;

/// One warning for each such group and cause.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    findings(admin).unwrap_or_else(|failure| vec![Row::unknown(CHECK, failure.cause(), "mortarmq groups list")])
}

fn findings(admin: &Admin) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for topic in admin.stats(None)?.topics {
        for group in &topic.groups {
            for check in [failing_key, keyless_backlog] {
                match check(admin, &topic.topic, group) {
                    Err(failure)
                        if matches!(failure.code(), Some(ErrorCode::UnknownTopic | ErrorCode::UnknownGroup)) => {}
                    found => rows.extend(found?),
                }
            }
        }
    }
    Ok(rows)
}

fn failing_key(admin: &Admin, topic: &str, group: &GroupStats) -> Result<Option<Row>, Failure> {
    if !group.waiting_by.contains_key("key_order") {
        return Ok(None);
    }
    let view: GroupView = admin.get(Route { path: &["v1", "topics", topic, "groups", &group.group], query: &[] })?;
    let blocked = view.waiting.iter().find(|wait| wait.reason == "key_order" && view.settings["max_attempts"] == 0);
    let Some((partition, sequence)) = blocked.and_then(|wait| Some((wait.partition, wait.sequence?))) else {
        return Ok(None);
    };

    let path = ["v1", "topics", topic, "jobs", &partition.to_string(), &(sequence - 1).to_string()];
    let job: JobView = admin.get(Route { path: &path, query: &[("group", &group.group)] })?;

    // The broker keeps no time of a first failure, but the backoffs of its attempts add up to about as much.
    let mut settings = view.settings;
    settings.insert("max_attempts".to_owned(), (u64::from(job.attempts) + 1).into());
    if total_backoff_ms(&settings) < Some(FAILING_MS) {
        return Ok(None);
    }

    let name = format!("{topic}/{}", group.group);
    let detail = format!("{name}: message {partition}:{sequence} has failed {} times, and its key waits", job.attempts);
    Ok(Some(Row::warning(CHECK, detail, format!("mortarmq groups set {} max_attempts=25", shell_word(name.as_ref())))))
}

fn keyless_backlog(admin: &Admin, topic: &str, group: &GroupStats) -> Result<Option<Row>, Failure> {
    // A group that has superseded a message has keys.
    if group.depth <= group.in_flight || group.dropped_by.contains_key("superseded") {
        return Ok(None);
    }
    let view: GroupView = admin.get(Route { path: &["v1", "topics", topic, "groups", &group.group], query: &[] })?;
    if view.settings.get("keep_latest").is_none_or(|value| *value == false) {
        return Ok(None);
    }

    let path = ["v1", "topics", topic, "groups", &group.group, "keys"];
    let KeysView { keys } = admin.get(Route { path: &path, query: &[] })?;
    let has_no_keys = !keys.is_empty() && keys.iter().all(|row| row.key.as_deref() == Some(""));

    let detail =
        format!("{topic}/{}: keep_latest has no effect, because the waiting messages have no key", group.group);
    let unset = group_set_command(topic, &group.group, &["keep_latest=false".to_owned()]);
    Ok(has_no_keys.then(|| Row::warning(CHECK, detail, format!("{unset}      (or publish with keys)"))))
}

const CHECK: &str = "queues";
const FAILING_MS: u64 = 3_600_000;
