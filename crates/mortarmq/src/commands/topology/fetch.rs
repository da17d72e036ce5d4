//! Reads a broker's topology through the admin API.

use mortarmq_admin_api::{GroupsView, TopicView};

use super::model::{Topic, Topology};
use crate::admin::{Admin, Route};
use crate::commands::schemas;
use crate::commands::subscribe::DEAD_LETTERS;
use crate::errors::Failure;
use crate::output::Progress;

/// Fetches every topic but the dead-letter topics, which the broker manages.
pub(super) fn topology(admin: &Admin) -> Result<Topology, Failure> {
    let mut names = admin.topic_names()?;
    names.retain(|name| !name.starts_with(DEAD_LETTERS));
    let progress = Progress::of("topics", Some(names.len() as u64));
    let topics = progress.bar().wrap_iter(names.into_iter()).map(|name| topic(admin, &name).map(|topic| (name, topic)));
    Ok(Topology { topics: topics.collect::<Result<_, _>>()? })
}

fn topic(admin: &Admin, name: &str) -> Result<Topic, Failure> {
    let TopicView { summary, settings, schema_version, .. } =
        admin.get(Route { path: &["v1", "topics", name], query: &[] })?;
    let GroupsView { groups } = admin.get(Route { path: &["v1", "topics", name, "groups"], query: &[] })?;
    // A child has the schema of its parent.
    let has_schema = schema_version > 0 && summary.parent.is_none();
    Ok(Topic {
        parent: summary.parent,
        fanout_delay_ms: summary.fanout_delay_ms.filter(|ms| *ms > 0).map(Into::into),
        settings,
        schema: if has_schema { schemas::current(admin, name)? } else { None },
        groups: groups.into_iter().map(|group| (group.stats.group, group.settings)).collect(),
    })
}
