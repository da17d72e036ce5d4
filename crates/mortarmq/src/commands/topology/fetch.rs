//! Reads a broker's topology through the admin API.

use std::collections::BTreeMap;

use mortarmq_admin_api::{DefaultsView, GroupsView, SqsView, TopicView};
use mortarmq_server::sqs_config;
use mortarmq_wire::ErrorCode;

use super::model::{FROM_SOURCE, Settings, Topic, Topology};
use crate::admin::{Admin, Route};
use crate::commands::schemas;
use crate::commands::subscribe::DEAD_LETTERS;
use crate::errors::Failure;
use crate::output::Progress;

/// Fetches the cluster's default settings, which needs the admin grant.
pub(super) fn defaults(admin: &Admin) -> Result<Settings, Failure> {
    admin.get(Route { path: &["v1", "defaults"], query: &[] }).map(|view: DefaultsView| view.defaults)
}

/// Fetches every topic and exchange, except exclusive queues and whatever is deleted meanwhile.
pub(super) fn topology(admin: &Admin) -> Result<Topology, Failure> {
    let mut found = collect(admin.topic_names()?, |name| topic(admin, name))?;
    for (name, _) in Vec::from_iter(found.topics.extract_if(.., |_, topic| topic.is_locked)) {
        found.topics.remove(&format!("{DEAD_LETTERS}{name}"));
    }

    super::exchanges::fetch(admin, super::schedules::fetch(admin, found)?)
}

fn collect(names: Vec<String>, read: impl Fn(&str) -> Result<Topic, Failure>) -> Result<Topology, Failure> {
    let refresh = |found: &mut Topology, name: String| {
        match read(&name) {
            Ok(topic) => found.topics.insert(name, topic),
            // An owner's access ends with its topic.
            Err(failure) if matches!(failure.code(), Some(ErrorCode::UnknownTopic | ErrorCode::Forbidden)) => {
                found.topics.remove(&name)
            }
            Err(failure) => return Err(failure),
        };
        Ok(())
    };

    let mut found = Topology::default();
    let progress = Progress::of("topics", Some(names.len() as u64));
    for name in progress.bar().wrap_iter(names.into_iter()) {
        refresh(&mut found, name)?;
    }

    // A missing parent or source was created after the listing, or deleted after the topic that names it was read.
    for name in Vec::from_iter(found.topics.keys().cloned()) {
        let parent = found.topics[&name].parent.as_deref();
        if let Some(needed) = parent.or(name.strip_prefix(DEAD_LETTERS)).map(str::to_owned)
            && !found.topics.contains_key(&needed)
        {
            refresh(&mut found, needed)?;
            refresh(&mut found, name)?;
        }
    }
    Ok(found)
}

fn topic(admin: &Admin, name: &str) -> Result<Topic, Failure> {
    let TopicView { summary, settings, sources, preset, schema_version, locked, .. } =
        admin.get(Route { path: &["v1", "topics", name], query: &[] })?;
    let GroupsView { groups } = admin.get(Route { path: &["v1", "topics", name, "groups"], query: &[] })?;

    // A topic keeps the cluster defaults that it was created with, so the file must hold those too.
    let inherited = keys_from(sources, &["preset"]);
    let mut topic = Topic { preset: Some(preset), settings, inherited, ..Topic::default() };
    for group in groups {
        let inherited = keys_from(group.sources, &["topic", "cluster", "preset"]);
        topic.inherited_by_groups.insert(group.stats.group.clone(), inherited);
        topic.groups.insert(group.stats.group, group.settings);
    }

    if name.starts_with(DEAD_LETTERS) {
        topic.settings.retain(|key, _| !FROM_SOURCE.contains(&key.as_str()));
        return Ok(topic);
    }

    topic.is_locked = locked;
    topic.parent = summary.parent;
    topic.fanout_delay_ms = summary.fanout_delay_ms.filter(|ms| *ms > 0).map(Into::into);
    if summary.owner.is_some() {
        topic.omitted.push("owners");
    }

    // A child has the schema of its parent.
    if schema_version > 0 && topic.parent.is_none() {
        topic.schema = schemas::current(admin, name)?;
        if schema_version > 1 {
            topic.omitted.push("earlier schema versions");
        }
    }

    topic.sqs = admin.get::<SqsView>(Route { path: &["v1", "topics", name, "sqs"], query: &[] })?.sqs;
    if let Some(config) = &mut topic.sqs {
        sqs_config::complete(name, config);
    }
    Ok(topic)
}

/// The keys with one of the `wanted` sources, except those that cannot be unset.
fn keys_from(mut sources: BTreeMap<String, String>, wanted: &[&str]) -> Vec<String> {
    sources.retain(|key, source| wanted.contains(&source.as_str()) && key != "partitions" && key != "type");
    sources.into_keys().collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::{Failure, Topic, collect};

    #[test]
    fn deleted_topic_leaves_no_reference() {
        let names = ["$dlq.parent", "child", "parent"].map(str::to_owned);
        let is_deleted = Cell::new(false);
        let found = collect(names.to_vec(), |name| {
            is_deleted.set(is_deleted.get() || name == "parent");
            match (name, is_deleted.get()) {
                ("child", false) => Ok(Topic { parent: Some("parent".to_owned()), ..Topic::default() }),
                ("child", true) | (_, false) => Ok(Topic::default()),
                (_, true) => Err(Failure::unknown_topic(name, &[])),
            }
        });
        assert_eq!(found.expect("a deletion is no error").to_toml(), "[topics.child]\n");

        assert!(collect(names.to_vec(), |_| Err(Failure::unreachable("down", ""))).is_err());
    }
}
