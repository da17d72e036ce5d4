//! Compares the topology of a file with that of a broker.

use mortarmq_admin_api::{Binding, ExchangeRequest, SqsConfig};
use mortarmq_server::{QueueSettingError, schema, sqs_config};
use serde_json::{Value, json};

use super::model::{Settings, Topic, Topology};
use crate::commands::exchanges::bindings::destination;
use crate::commands::schedules::Spec;
use crate::commands::subscribe::DEAD_LETTERS;
use crate::output::Cell;

/// One difference.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) action: Action,
    /// The name of the topic or exchange.
    pub(super) target: String,
    pub(super) subject: Subject,
    pub(super) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Action {
    Create,
    Update,
    /// The change would drop messages, or is impossible.
    Conflict,
    /// An incompatible schema that the user has accepted.
    Force,
    /// Only the broker has it.
    Extra,
    /// It is on a dead-letter topic that does not exist yet.
    Deferred,
}

impl Action {
    /// Whether `apply` leaves the difference as it is.
    pub(super) const fn is_skipped(self) -> bool {
        matches!(self, Self::Extra | Self::Deferred)
    }
}

/// The part that differs, with the values to set. The order of the variants is the order of applying them: a
/// child adopts its parent's schema, and its groups must exist before messages are copied into it.
#[derive(Debug, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Subject {
    Topic(Settings),
    Schema(String),
    Sqs(SqsConfig),
    Group(String, Settings),
    Link { parent: String, delay_ms: u64 },
    Exchange(ExchangeRequest),
    Binding(Binding),
    Schedule(String, Box<Spec>),
}

impl Change {
    pub(super) const COLUMNS: &[&str] = &["action", "kind", "name", "detail"];

    pub(super) fn row(&self) -> Vec<Cell> {
        [self.action.to_string(), self.subject.to_string(), self.name(), self.detail.clone()].map(Cell::Text).into()
    }

    pub(super) fn name(&self) -> String {
        match &self.subject {
            Subject::Topic(_) | Subject::Schema(_) | Subject::Sqs(_) | Subject::Exchange(_) => self.target.clone(),
            Subject::Binding(binding) => format!("{}->{}", self.target, destination(binding).1),
            Subject::Group(name, _) | Subject::Schedule(name, _) => format!("{}/{name}", self.target),
            Subject::Link { parent, .. } => format!("{parent}->{}", self.target),
        }
    }
}

/// A difference within one topic.
type Difference = (Action, Subject, String);

/// All differences, in the order in which they can be applied.
pub(super) fn changes(wanted: &Topology, found: &Topology) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut add = |topic: &String, (action, subject, detail)| {
        changes.push(Change { action, target: topic.clone(), subject, detail })
    };
    let exists = |name: &str| wanted.topics.contains_key(name) || found.topics.contains_key(name);
    for (name, topic) in &wanted.topics {
        let old = found.topics.get(name);
        if old.is_none()
            && let Some(source) = name.strip_prefix(DEAD_LETTERS)
        {
            let (action, detail) = if exists(source) {
                (Action::Deferred, "it exists only after its first dead letter")
            } else {
                (Action::Conflict, "its source does not exist")
            };
            add(name, (action, Subject::Topic(Settings::new()), detail.to_owned()));
            continue;
        }

        let has_parent = topic.parent.as_deref().is_none_or(exists);
        let parts = [settings(topic, old), schema(topic, old), link(topic, old, has_parent)];
        for difference in parts.into_iter().flatten().chain(sqs(name, topic, old)).chain(groups(topic, old)) {
            add(name, difference);
        }
    }

    for name in found.topics.keys().filter(|name| !wanted.topics.contains_key(*name)) {
        add(name, (Action::Extra, Subject::Topic(Settings::new()), String::new()));
    }
    changes.extend(super::schedules::changes(wanted, found));
    changes.extend(super::exchanges::changes(wanted, found));
    changes.sort_by_key(|change| match change.subject {
        Subject::Topic(_) => 0,
        Subject::Schema(_) | Subject::Sqs(_) => 1,
        Subject::Group(..) => 2,
        Subject::Link { .. } => 3,
        Subject::Exchange(_) => 4,
        Subject::Binding(_) => 5,
        Subject::Schedule(..) => 6,
    });
    changes
}

/// Overrides a conflict in a topic's schema.
pub(super) fn force_schema(changes: &mut [Change], topic: &str) {
    for change in changes {
        if change.target == topic && change.action == Action::Conflict && matches!(change.subject, Subject::Schema(_)) {
            change.action = Action::Force;
        }
    }
}

/// Qualifies the statement that the broker matches the file.
pub(super) fn exception(changes: &[Change]) -> &'static str {
    if changes.iter().any(|change| change.action == Action::Deferred) { ", except for what is deferred" } else { "" }
}

/// The action and the settings that turn `old` into `new`, with their description; `None` if there is nothing to do.
/// An `inherited` key differs even if its value is the same.
fn compare(new: &Settings, old: Option<&Settings>, inherited: &[String]) -> Option<(Action, Settings, String)> {
    let Some(old) = old else { return Some((Action::Create, new.clone(), String::new())) };
    let mut changed = new.clone();
    changed.retain(|key, value| old.get(key) != Some(value) || inherited.contains(key));
    let describe = |(key, value): (&String, &Value)| match old.get(key).unwrap_or(&Value::Null) {
        before if before == value || before.is_null() => format!("{key}: unset -> {value}"),
        before => format!("{key}: {before} -> {value}"),
    };
    let detail = changed.iter().map(describe).collect::<Vec<_>>().join(", ");
    (!changed.is_empty()).then_some((Action::Update, changed, detail))
}

fn settings(topic: &Topic, old: Option<&Topic>) -> Option<Difference> {
    let mut settings = topic.settings.clone();
    if topic.short_retention_ms().is_some() {
        settings.remove("retention_ms");
    }

    if let Some(detail) = priority_conflict(topic, old).or_else(|| queue_conflict(topic, old)) {
        return Some((Action::Conflict, Subject::Topic(settings), detail));
    }
    // A broker reports no `max_priority` of 0.
    if topic.max_priority() == Some(0) {
        settings.remove("max_priority");
    }

    // The wire protocol creates `standard` by default.
    let current = old.and_then(|old| old.preset.as_deref()).unwrap_or("standard");
    if let Some(preset) = topic.preset.as_deref().filter(|preset| *preset != current) {
        if old.is_some() {
            let detail = format!("preset: {current} -> {preset}; a topic's preset cannot change");
            return Some((Action::Conflict, Subject::Topic(settings), detail));
        }
        settings.insert("preset".to_owned(), preset.into());
    }

    let inherited = old.map(|old| old.inherited.as_slice()).unwrap_or_default();
    let (action, changed, detail) = compare(&settings, old.map(|old| &old.settings), inherited)?;
    let partitions = |topic: &Topic| topic.settings.get("partitions")?.as_u64();
    if partitions(topic).zip(old.and_then(partitions)).is_some_and(|(new, old)| new < old) {
        return Some((Action::Conflict, Subject::Topic(changed), format!("{detail}; partitions can only grow")));
    }
    Some((action, Subject::Topic(changed), detail))
}

/// Describes the part of a topic that its priorities rule out.
fn priority_conflict(topic: &Topic, old: Option<&Topic>) -> Option<String> {
    let current = old.map(|old| old.max_priority().unwrap_or(0));
    let wanted = topic.max_priority().or(current)?;
    if let Some(current) = current.filter(|current| *current != wanted) {
        return Some(format!("max_priority: {current} -> {wanted}; a topic's max_priority cannot change"));
    }
    if wanted == 0 {
        return None;
    }

    let partitions = wanted.saturating_add(1);
    if topic.settings.get("partitions").is_some_and(|given| *given != partitions) {
        return Some(format!("with max_priority {wanted}, partitions must be {partitions}"));
    }

    let (name, _) = topic.groups.iter().find(|(_, group)| group.get("type").is_some_and(|kind| kind == "exclusive"))?;
    Some(format!("with max_priority, group {name} cannot be exclusive"))
}

/// Describes a setting of the queue that the broker would refuse.
fn queue_conflict(topic: &Topic, old: Option<&Topic>) -> Option<String> {
    let is_wanted = |key| topic.settings.contains_key(key);
    let is_set = |key| old.is_some_and(|old| old.settings.contains_key(key));

    if is_wanted("max_ready_bytes") && old.is_some() && !is_set("max_ready_bytes") {
        return Some(QueueSettingError::LateByteLimit.to_string());
    }
    let has_exchange = is_wanted("dead_letter_exchange") || is_set("dead_letter_exchange");
    (is_wanted("dead_letter_routing_key") && !has_exchange).then(|| QueueSettingError::KeyWithoutExchange.to_string())
}

fn schema(topic: &Topic, old: Option<&Topic>) -> Option<Difference> {
    let (action, text) = match (&topic.schema, old.and_then(|old| old.schema.as_ref())) {
        (Some(new), None) => (Action::Create, new),
        (Some(new), Some(old)) => match schema::compare(old, new) {
            Ok(schema::Change::Same) => return None,
            Ok(schema::Change::Widened) => (Action::Update, new),
            Err(cause) => return Some((Action::Conflict, Subject::Schema(new.clone()), cause.to_string())),
        },
        (None, Some(old)) => (Action::Extra, old),
        (None, None) => return None,
    };
    Some((action, Subject::Schema(text.clone()), String::new()))
}

fn sqs(name: &str, topic: &Topic, old: Option<&Topic>) -> Vec<Difference> {
    let stored = old.and_then(|old| old.sqs.as_ref());
    let mut current = stored.cloned().unwrap_or_default();
    sqs_config::complete(name, &mut current);
    current.retention_ms = old.and_then(|old| old.settings.get("retention_ms")?.as_u64());
    let mut wanted = SqsConfig { retention_ms: topic.short_retention_ms(), ..topic.sqs.clone().unwrap_or_default() };
    let new_values = flatten(&wanted);
    let old_values = flatten(&current);

    let mut differences = Vec::new();
    if topic.sqs.is_some()
        && let Some((action, _, detail)) = compare(&new_values, stored.and(Some(&old_values)), &[])
    {
        wanted.attributes.retain(|key, value| current.attributes.get(key) != Some(value));
        differences.push((action, Subject::Sqs(wanted), detail));
    }

    for (key, value) in old_values {
        let is_set = key.starts_with("tags.") || (key != "retention_ms" && value != "" && value != false);
        if is_set && !new_values.contains_key(&key) {
            differences.push((Action::Extra, Subject::Sqs(SqsConfig::default()), key));
        }
    }
    differences
}

/// The values of an SQS configuration under dotted keys, such as `tags.team`.
fn flatten(config: &SqsConfig) -> Settings {
    let mut values = Settings::new();
    for (key, value) in json!(config).as_object().expect("a struct is an object") {
        if let Value::Object(table) = value {
            values.extend(table.iter().map(|(name, value)| (format!("{key}.{name}"), value.clone())));
        } else {
            values.insert(key.clone(), value.clone());
        }
    }
    values
}

fn groups(topic: &Topic, old: Option<&Topic>) -> Vec<Difference> {
    let wanted = topic.groups.iter().filter_map(|(name, settings)| {
        // A topic with a byte limit is created with its queue.
        let has_queue = old.is_none() && name == "default" && topic.settings.contains_key("max_ready_bytes");
        let created = has_queue.then(|| Settings::from_iter([("type".to_owned(), "shared".into())]));
        let inherited = old.and_then(|old| old.inherited_by_groups.get(name)).map(Vec::as_slice).unwrap_or_default();
        let (action, changed, detail) =
            compare(settings, old.and_then(|old| old.groups.get(name)).or(created.as_ref()), inherited)?;
        if action == Action::Update && changed.contains_key("type") {
            return Some((
                Action::Conflict,
                Subject::Group(name.clone(), changed),
                format!("{detail}; a group's type cannot change"),
            ));
        }
        Some((action, Subject::Group(name.clone(), changed), detail))
    });
    let extra = old.iter().flat_map(|old| old.groups.keys()).filter(|name| !topic.groups.contains_key(*name));
    wanted
        .chain(extra.map(|name| (Action::Extra, Subject::Group(name.clone(), Settings::new()), String::new())))
        .collect()
}

fn link(topic: &Topic, old: Option<&Topic>, has_parent: bool) -> Option<Difference> {
    let of = |topic: &Topic| Some((topic.parent.clone()?, topic.delay_ms()));
    let (action, (parent, delay_ms), detail) = match (of(topic), old.and_then(of)) {
        (Some(new), _) if !has_parent => (Action::Conflict, new, "the parent does not exist".to_owned()),
        (Some(new), None) => (Action::Create, new, String::new()),
        (Some(new), Some(old)) if new != old => {
            (Action::Conflict, new, format!("attached to {} with a delay of {} ms; detach it first", old.0, old.1))
        }
        (None, Some(old)) => (Action::Extra, old, String::new()),
        (Some(_), Some(_)) | (None, None) => return None,
    };
    Some((action, Subject::Link { parent, delay_ms }, detail))
}
