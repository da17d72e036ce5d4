//! Finds what the broker would reject, so that `apply` does not stop halfway.

use std::collections::BTreeMap;
use std::error::Error;

use mortarmq_server::{
    CHILDREN_MAX, LINK_DELAY_MAX_MS, LinkError, RETENTION_MARGIN_MS, Scope, SettingsPatch, name_key,
};

use super::model::{Settings, Topology};
use super::plan::{Action, Change, Subject};

/// Checks the names and settings of a file.
pub(super) fn check_values(wanted: &Topology, found: &Topology) -> Result<(), String> {
    let mut names: BTreeMap<_, _> = found.topics.keys().map(|name| (name_key(name), name)).collect();
    for (name, topic) in &wanted.topics {
        if let Some(other) = names.insert(name_key(name), name).filter(|other| *other != name) {
            return Err(format!("topic {name}: its name differs from {other} only in case"));
        }

        // Only an SQS queue can get a short retention, but any topic can keep one.
        let mut settings = topic.settings.clone();
        let current = found.topics.get(name).and_then(|old| old.settings.get("retention_ms"));
        if topic.short_retention_ms().is_some() || current == settings.get("retention_ms") {
            settings.remove("retention_ms");
        }

        SettingsPatch::from_json(&settings, Scope::Topic).map_err(|error| format!("topic {name}: {error}"))?;
        for (group, settings) in &topic.groups {
            let in_group = |error: &dyn Error| format!("group {name}/{group}: {error}");
            let settings = SettingsPatch::from_json(settings, Scope::Group).map_err(|error| in_group(&error))?;
            settings.check_for_group_of(name).map_err(|error| in_group(&error))?;
        }
    }
    Ok(())
}

/// Reports each link that the file would make invalid as a conflict.
pub(super) fn check_links(wanted: &Topology, found: &Topology, defaults: &Settings, changes: &mut Vec<Change>) {
    let all = wanted.topics.iter().chain(&found.topics);
    let links: BTreeMap<_, _> =
        all.filter_map(|(name, topic)| Some((name, (topic.parent.as_ref()?, topic.delay_ms())))).collect();

    let mut children = BTreeMap::<_, usize>::new();
    for (&child, &(parent, delay_ms)) in &links {
        let count = children.entry(parent).or_default();
        *count += 1;

        let layers = [wanted, found].into_iter().filter_map(|side| Some(&side.topics.get(parent)?.settings));
        let retention_ms = layers.chain([defaults]).find_map(|layer| layer.get("retention_ms")?.as_u64()).unwrap_or(0);

        let error = if child == parent {
            LinkError::SameTopic
        } else if delay_ms > LINK_DELAY_MAX_MS {
            LinkError::DelayTooLong { delay_ms }
        } else if links.contains_key(parent) {
            LinkError::ParentIsChild
        } else if *count > CHILDREN_MAX {
            LinkError::TooManyChildren
        } else if delay_ms > 0 && (1..delay_ms + RETENTION_MARGIN_MS).contains(&retention_ms) {
            LinkError::RetentionTooShort { retention_ms, delay_ms }
        } else {
            continue;
        };

        changes.retain(|change| change.target != *child || !matches!(change.subject, Subject::Link { .. }));
        let subject = Subject::Link { parent: parent.clone(), delay_ms };
        changes.push(Change { action: Action::Conflict, target: child.clone(), subject, detail: error.to_string() });
    }
}
