//! Names the groups and delayed messages that keep data past its retention.

use std::cmp::Reverse;

use mortarmq_admin_api::{RetentionHold, TopicView};

use super::Row;
use crate::admin::{Admin, Route};

/// Returns a row for each hold, largest first.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    let Ok(stats) = admin.stats(None) else {
        return vec![Row::unknown(CHECK, "cannot read the counters of the topics", "mortarmq balance")];
    };

    let mut holds = Vec::new();
    for topic in &stats.topics {
        holds.extend(topic.retention_holds.iter().map(|hold| (&topic.topic, hold)));
    }
    if holds.is_empty() {
        return vec![Row::ok(CHECK, "no group or delayed message holds data past its retention")];
    }

    holds.sort_by_key(|(_, hold)| Reverse(hold.bytes));
    holds.into_iter().map(|(topic, hold)| row(admin, topic, hold)).collect()
}

fn row(admin: &Admin, topic: &str, hold: &RetentionHold) -> Row {
    let RetentionHold { reason, group, partition, seq, bytes } = hold;
    let holder = group.as_ref().map_or_else(|| topic.to_owned(), |group| format!("{topic}/{group}"));
    let detail = format!(
        "{holder} holds about {bytes} bytes past its retention: the message at partition {partition}, sequence {seq} is {reason}"
    );

    let command = match (topic.strip_prefix("$dlq."), group.as_deref()) {
        (Some(source), Some("default")) => format!("mortarmq dlq list {source}      (then redrive or purge them)"),
        (_, Some(_)) => {
            format!("mortarmq groups describe '{holder}'      (then consume, or purge or delete the group)")
        }
        (_, None) => format!("mortarmq trace '{topic}' {partition} {seq}      (to drop it, see runbook RB-4)"),
    };

    // Unfinished jobs are an application's work. With any other preset, a hold is a fault.
    if has_jobs_preset(admin, topic) {
        Row::warning(CHECK, detail, command)
    } else {
        Row::finding(CHECK, detail, command)
    }
}

fn has_jobs_preset(admin: &Admin, topic: &str) -> bool {
    let source = topic.strip_prefix("$dlq.").unwrap_or(topic);
    let view = admin.get::<TopicView>(Route { path: &["v1", "topics", source], query: &[] });
    view.is_ok_and(|view| view.preset == "jobs")
}

const CHECK: &str = "retention";
