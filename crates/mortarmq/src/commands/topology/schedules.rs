//! The schedules of a topology: fetches and compares them.

use std::collections::BTreeSet;

use mortarmq_server::schema::Schema;
use mortarmq_types::Partition;
use mortarmq_types::priority::partition_for;
use serde_json::Value;

use super::model::Topology;
use super::plan::{Action, Change, Subject};
use crate::admin::Admin;
use crate::commands::schedules::{Spec, fetch_all};
use crate::commands::subscribe::DEAD_LETTERS;
use crate::errors::Failure;

/// Adds a broker's schedules to its topics.
pub(super) fn fetch(admin: &Admin, mut found: Topology) -> Result<Topology, Failure> {
    for view in fetch_all(admin)? {
        let Some(topic) = found.topics.get_mut(&view.topic) else { continue };
        if let Some(spec) = Spec::from_view(&view) {
            topic.schedules.insert(view.name, spec);
        } else if !topic.omitted.contains(&UNREADABLE) {
            topic.omitted.push(UNREADABLE);
        }
    }
    Ok(found)
}

/// The differences in the schedules of the topics that the file names.
pub(super) fn changes(wanted: &Topology, found: &Topology) -> Vec<Change> {
    let mut changes = Vec::new();
    for (topic, table) in &wanted.topics {
        let stored = found.topics.get(topic).map(|old| &old.schedules);
        let mut add = |action, name: &String, spec: &Spec, detail| {
            let subject = Subject::Schedule(name.clone(), Box::new(spec.clone()));
            changes.push(Change { action, target: topic.clone(), subject, detail });
        };

        for (name, spec) in &table.schedules {
            let difference = stored.and_then(|stored| stored.get(name)).map(|old| difference(old, spec));
            match (conflict(topic, spec, [wanted, found]), difference) {
                (Some(cause), _) => add(Action::Conflict, name, spec, cause),
                (None, None) => add(Action::Create, name, spec, String::new()),
                (None, Some(detail)) if detail.is_empty() => {}
                (None, Some(detail)) => add(Action::Update, name, spec, detail),
            }
        }

        for (name, spec) in stored.into_iter().flatten() {
            if !table.schedules.contains_key(name) {
                add(Action::Extra, name, spec, String::new());
            }
        }
    }
    changes
}

/// Lists the fields that differ. It omits the contents of the message, because a diff often ends up in a build log.
fn difference(old: &Spec, new: &Spec) -> String {
    let old = old.fields();
    let new = new.fields();
    let shown = |value: &Value| if value.is_null() { "unset".to_owned() } else { value.to_string() };

    let mut parts = Vec::new();
    for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        match key.as_str() {
            _ if old.get(key) == new.get(key) => {}
            "payload" | "key" | "headers" => parts.push(format!("{key}: changed")),
            _ => parts.push(format!("{key}: {} -> {}", shown(&old[key]), shown(&new[key]))),
        }
    }
    parts.join(", ")
}

/// The reason that a topic will reject a schedule's message once the file is applied. The file comes first in `layers`.
fn conflict(topic: &str, spec: &Spec, layers: [&Topology; 2]) -> Option<String> {
    let tables = |name: &str| layers.map(|layer| layer.topics.get(name)).into_iter().flatten();
    if topic.starts_with(DEAD_LETTERS) || tables(topic).any(|table| table.delay_ms() > 0) {
        return Some("nothing can be published to a dead-letter topic or a delay child".to_owned());
    }

    let setting = |key: &str| tables(topic).find_map(|table| table.settings.get(key)?.as_u64());
    let max_priority = setting("max_priority").and_then(|max| u8::try_from(max).ok()).unwrap_or(0);
    if let Err(error) = partition_for(max_priority, spec.priority, spec.partition.map(Partition::new)) {
        return Some(error.to_string());
    }
    if let Some((partition, count)) = spec.partition.zip(setting("partitions"))
        && u64::from(partition) >= count
    {
        return Some(format!("partition {partition} does not exist: the topic has {count}"));
    }

    let value = spec.value();
    if let Some(limit) = setting("max_message_bytes")
        && value.len() as u64 > limit
    {
        return Some(format!("the payload has {} bytes, but the topic's max_message_bytes is {limit}", value.len()));
    }

    let source = tables(topic).find_map(|table| table.parent.as_deref()).unwrap_or(topic);
    let schema = Schema::compile(tables(source).find_map(|table| table.schema.as_deref())?).ok()?;
    schema.validate(&value).err().map(|violation| violation.to_string())
}

const UNREADABLE: &str = "schedules, whose messages need the consume grant";
