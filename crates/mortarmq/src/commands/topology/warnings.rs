//! Warns of what an export cannot hold, and of probable mistakes in a file.

use std::collections::BTreeMap;

use mortarmq_server::{backoff_warning, schema};
use serde_json::Value;

use super::model::{Settings, Topic, Topology};
use crate::commands::subscribe::DEAD_LETTERS;
use crate::output::warn;

/// Prints one warning for each kind of omission.
pub(super) fn print_for_export(found: &Topology) {
    let mut omissions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, topic) in &found.topics {
        for part in &topic.omitted {
            omissions.entry(part).or_default().push(name);
        }
    }

    for (part, names) in omissions {
        let others = if names.len() > 1 { format!(" and {} more", names.len() - 1) } else { String::new() };
        warn(format_args!("the file does not hold {part} (topic {}{others})", names[0]));
    }
    if let Some((name, _)) = found.exchanges.iter().find(|(_, exchange)| exchange.has_owner) {
        warn(format_args!("the file does not hold the owners of exchanges, such as {name}"));
    }
    if let Some(name) = found.topics.keys().find(|name| name.starts_with(DEAD_LETTERS)) {
        warn(format_args!("apply can set up a dead-letter topic, such as {name}, only after its first dead letter"));
    }
}

/// Prints the warnings about a file that is compared with `found`.
pub(super) fn print_for_file(wanted: &Topology, found: &Topology, defaults: &Settings) {
    let is_missing = |exchange: &&str| ![wanted, found].iter().any(|side| side.exchanges.contains_key(*exchange));
    for (name, exchange) in &wanted.exchanges {
        if let Some(alternate) = exchange.alternate.as_deref().filter(is_missing) {
            warn(format_args!("exchange {name}: its alternate {alternate} does not exist"));
        }
    }

    for (name, topic) in &wanted.topics {
        let old = found.topics.get(name);
        let mut warnings = topic.schema.as_deref().map(schema::warnings).unwrap_or_default();
        warnings.extend(backoffs(topic, old, defaults));

        if old.is_none() && name.starts_with(DEAD_LETTERS) {
            warnings
                .push("its settings and groups are deferred; run apply again after its first dead letter".to_owned());
        }
        if let Some(target) = topic.sqs.as_ref().and_then(|config| config.dead_letter_queue.as_ref())
            && !(target.is_empty() || wanted.topics.contains_key(target) || found.topics.contains_key(target))
        {
            warnings.push(format!("its dead_letter_queue {target} does not exist, so attempts are unlimited"));
        }
        if let Some(exchange) = topic.settings.get("dead_letter_exchange").and_then(Value::as_str).filter(is_missing)
            && !exchange.is_empty()
        {
            warnings
                .push(format!("its dead_letter_exchange {exchange} does not exist, so dead letters are not forwarded"));
        }

        for warning in warnings {
            warn(format_args!("topic {name}: {warning}"));
        }
    }
}

fn backoffs(topic: &Topic, old: Option<&Topic>, defaults: &Settings) -> Vec<String> {
    let mut inherited = old.map_or(defaults, |old| &old.settings).clone();
    inherited.extend(topic.settings.clone());

    let mut warnings = Vec::from_iter(backoff_warning(&topic.settings, &inherited));
    for (name, settings) in &topic.groups {
        let current = old.and_then(|old| old.groups.get(name)).unwrap_or(&inherited);
        if let Some(warning) = backoff_warning(settings, current) {
            warnings.push(format!("group {name}: {warning}"));
        }
    }
    warnings
}
