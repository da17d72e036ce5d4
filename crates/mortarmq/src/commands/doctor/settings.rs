//! Finds the queues that keep a harmful default of version 0.2.0. Setting a value explicitly accepts it.

use mortarmq_admin_api::{GroupView, SqsView, TopicView, group_set_command};
use mortarmq_wire::ErrorCode;

use super::Row;
use crate::admin::{Admin, Route};
use crate::errors::Failure;

/// One finding for each such queue.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    findings(admin).unwrap_or_else(|failure| vec![Row::unknown(CHECK, failure.cause(), "mortarmq topics list")])
}

fn findings(admin: &Admin) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for name in admin.topic_names()? {
        match finding(admin, &name) {
            Err(failure) if matches!(failure.code(), Some(ErrorCode::UnknownTopic | ErrorCode::UnknownGroup)) => {}
            result => rows.extend(result?),
        }
    }
    Ok(rows)
}

fn finding(admin: &Admin, name: &str) -> Result<Option<Row>, Failure> {
    let queue: GroupView = admin.get(Route { path: &["v1", "topics", name, "groups", "default"], query: &[] })?;
    if !queue.sources.values().any(|source| source == "stored") {
        return Ok(None);
    }
    let topic: TopicView = admin.get(Route { path: &["v1", "topics", name], query: &[] })?;
    let SqsView { sqs } = admin.get(Route { path: &["v1", "topics", name, "sqs"], query: &[] })?;

    // A value that the topic has too was chosen by a user.
    let is_old = |key: &str, default: serde_json::Value| {
        queue.sources[key] == "stored" && queue.settings[key] == default && topic.settings[key] != default
    };
    // Without an attempt limit, and in SQS, a queue is meant to have no order and no backoff.
    let is_simple = queue.settings["max_attempts"] == 0 || sqs.is_some();

    let mut harms = Vec::new();
    let mut keys = Vec::new();
    if is_old("max_acked_ahead", 1024.into()) {
        harms.push("max_acked_ahead=1024 lets one slow message stop its partition");
        keys.push("max_acked_ahead");
    }

    let backoff = ["retry_backoff_base_ms", "retry_backoff_max_ms"].into_iter().filter(|key| is_old(key, 0.into()));
    if backoff.clone().count() > 0 && (!is_simple || queue.settings["retry_backoff_base_ms"] != 0) {
        harms.push("without a backoff, a brief failure uses up its attempts");
        keys.extend(backoff);
    }

    if !is_simple && is_old("order", "none".into()) {
        harms.push("it ignores its topic's order=key");
        keys.push("order");
    }

    let detail = format!("{name}/default keeps defaults of an earlier version: {}", harms.join("; "));
    let arguments: Vec<_> = keys.iter().map(|key| format!("{key}=unset")).collect();
    Ok((!keys.is_empty()).then(|| Row::finding(CHECK, detail, group_set_command(name, "default", &arguments))))
}

const CHECK: &str = "group_settings";
