//! The topology file: a table per topic, with a table per group inside it, and a table per exchange.

use std::collections::BTreeMap;

use mortarmq_admin_api::{Binding, SqsConfig};
use mortarmq_server::{canonical_key, sqs_config};
use mortarmq_wire::names::{NameKind, check_name};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::exchanges::Exchange;
use crate::commands::schedules::{self, Spec};
use crate::commands::schemas;
use crate::commands::subscribe::DEAD_LETTERS;
use crate::errors::nearest;
use crate::output::toml_for_terminal;
use crate::settings::normalize;

/// Settings by key.
pub(super) type Settings = Map<String, Value>;

/// The settings that a dead-letter topic takes from its source.
pub(super) const FROM_SOURCE: [&str; 5] =
    ["partitions", "max_priority", "retention_ms", "retention_bytes", "keep_settled"];

/// Topics and exchanges by name.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Topology {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) topics: BTreeMap<String, Topic>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) exchanges: BTreeMap<String, Exchange>,
}

/// One topic.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Topic {
    /// The values of the settings that are not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) preset: Option<String>,
    /// The topic that this one is a child of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) parent: Option<String>,
    /// The delay of the link from the parent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fanout_delay_ms: Option<Value>,
    #[serde(flatten)]
    pub(super) settings: Settings,
    /// The text of its JSON Schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schema: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) groups: BTreeMap<String, Settings>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) schedules: BTreeMap<String, Spec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sqs: Option<SqsConfig>,
    /// The keys of a broker's topic whose values come from its preset.
    #[serde(skip)]
    pub(super) inherited: Vec<String>,
    /// For each group of a broker's topic, the keys that it does not set.
    #[serde(skip)]
    pub(super) inherited_by_groups: BTreeMap<String, Vec<String>>,
    /// Whether a broker's topic is an exclusive queue, which ends with its connection.
    #[serde(skip)]
    pub(super) is_locked: bool,
    /// The parts of a broker's topic that the file cannot hold.
    #[serde(skip)]
    pub(super) omitted: Vec<&'static str>,
}

impl Topology {
    /// Parses a file, and converts its sizes and durations to numbers.
    ///
    /// # Errors
    /// A message that names the line or the key.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut topology: Self = toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
            let line = before.split('\n').count();
            let column = before.chars().rev().take_while(|it| *it != '\n').count() + 1;
            format!("line {line}: {} (column {column})", error.message())
        })?;
        for (name, topic) in &mut topology.topics {
            topic.normalize(name).map_err(|cause| format!("topic {name}: {cause}"))?;
        }
        for (name, exchange) in &topology.exchanges {
            exchange.check(name).map_err(|cause| format!("exchange {name}: {cause}"))?;
        }
        Ok(topology)
    }

    /// Rejects a setting that the broker does not know.
    pub(super) fn check_keys(&self, known: &[String]) -> Result<(), String> {
        for (name, topic) in &self.topics {
            let mut keys = topic.groups.values().chain([&topic.settings]).flat_map(Settings::keys);
            if let Some(key) = keys.find(|key| !known.contains(key)) {
                let hint = nearest(key, known).map(|near| format!(" (did you mean {near:?}?)")).unwrap_or_default();
                return Err(format!("topic {name}: unknown setting {key:?}{hint}"));
            }
        }
        Ok(())
    }

    /// Removes the dead-letter topics that are as the broker creates them, unless `wanted` names them.
    pub(super) fn remove_automatic(&mut self, defaults: &Settings, wanted: &Self) {
        self.topics.retain(|name, topic| {
            !name.starts_with(DEAD_LETTERS) || wanted.topics.contains_key(name) || !topic.is_automatic(defaults)
        });
    }

    /// Removes the inherited values, which `apply` would make explicit.
    pub(super) fn remove_inherited(&mut self) {
        for topic in self.topics.values_mut() {
            topic.settings.retain(|key, _| !topic.inherited.contains(key));
            for (name, settings) in &mut topic.groups {
                settings.retain(|key, _| !topic.inherited_by_groups[name].contains(key));
            }
        }
    }

    /// Whether it has the topic or exchange that a binding leads to.
    pub(super) fn has_destination(&self, binding: &Binding) -> bool {
        binding.topic.as_ref().is_some_and(|name| self.topics.contains_key(name))
            || binding.exchange.as_ref().is_some_and(|name| self.exchanges.contains_key(name))
    }

    pub(super) fn to_toml(&self) -> String {
        let text = toml::to_string_pretty(self).expect("settings are booleans, strings and integers below 2^63");
        toml_for_terminal(text)
    }
}

impl Topic {
    /// The delay of the link from the parent, in milliseconds.
    pub(super) fn delay_ms(&self) -> u64 {
        self.fanout_delay_ms.as_ref().and_then(Value::as_u64).unwrap_or(0)
    }

    /// Its `max_priority`, if it names one.
    pub(super) fn max_priority(&self) -> Option<u64> {
        self.settings.get("max_priority")?.as_u64()
    }

    /// Its retention, if that is so short that it must be set with the SQS configuration.
    pub(super) fn short_retention_ms(&self) -> Option<u64> {
        let retention_ms = self.settings.get("retention_ms")?.as_u64()?;
        (self.sqs.is_some() && sqs_config::SHORT_RETENTION_MS.contains(&retention_ms)).then_some(retention_ms)
    }

    /// Whether a dead-letter topic has only the group and the settings that it is created with.
    fn is_automatic(&self, defaults: &Settings) -> bool {
        let is_inherited = |settings: &Settings, base: &Settings, zeroed: &str| {
            settings.iter().all(|(key, value)| {
                if key == zeroed { *value == 0 } else { base.get(key).is_none_or(|inherited| inherited == value) }
            })
        };
        is_inherited(&self.settings, defaults, "max_attempts")
            && self.groups.keys().all(|name| name == "default")
            && self.groups.values().all(|group| is_inherited(group, &self.settings, "expire_idle_ms"))
    }

    fn normalize(&mut self, name: &str) -> Result<(), String> {
        if let Some(config) = &mut self.sqs {
            if config.retention_ms.is_some() {
                return Err("sqs: retention_ms belongs in the topic's table".to_owned());
            }
            sqs_config::normalize(name, config).map_err(|cause| format!("sqs: {cause}"))?;
        }

        for (name, spec) in &mut self.schedules {
            schedules::parse_name(name)
                .and_then(|_| spec.normalize())
                .map_err(|cause| format!("schedule {name}: {cause}"))?;
        }

        if let Some(preset) = &mut self.preset {
            preset.make_ascii_lowercase();
            if !matches!(preset.as_str(), "standard" | "jobs" | "simple" | "amqp") {
                return Err(format!(
                    "unknown preset {preset:?}: expected \"standard\", \"jobs\", \"simple\" or \"amqp\""
                ));
            }
        }
        self.groups.values_mut().chain([&mut self.settings]).try_for_each(replace_aliases)?;

        let source = name.strip_prefix(DEAD_LETTERS);
        let sets_inherited = FROM_SOURCE.iter().any(|key| self.settings.contains_key(*key));
        if source.is_some() && (sets_inherited || self.parent.is_some() || self.schema.is_some()) {
            return Err(format!("a dead-letter topic cannot set parent, schema, {}", FROM_SOURCE.join(", ")));
        }

        let topics =
            [source.or(Some(name)), self.parent.as_deref()].into_iter().flatten().map(|name| (NameKind::Topic, name));
        for (kind, name) in topics.chain(self.groups.keys().map(|group| (NameKind::Group, group.as_str()))) {
            check_name(kind, name.as_bytes()).map_err(|rule| rule.to_string())?;
        }
        let settings = self.groups.values_mut().chain([&mut self.settings]).flatten();
        let delay = self.fanout_delay_ms.as_mut().map(|delay| ("fanout_delay_ms", delay));
        for (key, value) in settings.map(|(key, value)| (key.as_str(), value)).chain(delay) {
            if value.is_object() {
                return Err(format!("unknown table {key:?}; quote a name that has a dot, as in [topics.\"a.b\"]"));
            }
            *value = normalize(key, value.take()).map_err(|cause| format!("{key}: {cause}"))?;
        }
        if self.fanout_delay_ms.as_ref().is_some_and(|delay| self.parent.is_none() || !delay.is_u64()) {
            return Err("fanout_delay_ms must be a duration, and needs a parent".to_owned());
        }
        if self.schema.is_some() && self.parent.is_some() {
            return Err("a child has the schema of its parent; set it there".to_owned());
        }
        let Some(schema) = &self.schema else { return Ok(()) };
        schemas::file::parse(schema).map_err(|problem| format!("the schema {problem}"))?;
        mortarmq_server::schema::Schema::compile(schema).map(drop).map_err(|error| error.to_string())
    }
}

fn replace_aliases(settings: &mut Settings) -> Result<(), String> {
    for (name, value) in std::mem::take(settings) {
        let key = canonical_key(&name);
        if settings.insert(key.to_owned(), value).is_some() {
            return Err(format!("{key} is given under two names"));
        }
    }
    Ok(())
}
