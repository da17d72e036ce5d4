//! `topics describe NAME`: prints the topic's settings, then its partitions.

use mortarmq_admin_api::TopicView;
use serde_json::json;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Show a topic's settings and partitions
///
/// Prints two tables: setting, value, source; then partition, leader, last_seq, depth (backlog), bytes. After the settings come `owner`,
/// `schema_version` (0 without a schema), `parent` and `fanout_delay_ms` for a child or `children` for a parent, and `preset`.
/// With several shards, `shard` and `family` follow. TSV has rows named `source.SETTING` in place of the third column.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics describe orders")]
pub(crate) struct Args {
    /// Topic name
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per setting, then one row per partition.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.name], query: &[] };
    let topic: TopicView = Admin::new(&args.admin)?.get_of_topic(&args.name, route)?;

    let mut details = Vec::new();
    let mut add = |name: &str, value| details.push((name.to_owned(), value));
    add("owner", json!(topic.summary.owner));
    add("schema_version", json!(topic.schema_version));
    if let Some(parent) = &topic.summary.parent {
        add("parent", json!(parent));
        add("fanout_delay_ms", json!(topic.summary.fanout_delay_ms.unwrap_or(0)));
    }
    if !topic.summary.children.is_empty() {
        add("children", json!(topic.summary.children.join(",")));
    }
    add("preset", json!(topic.preset));
    if let Some(shard) = topic.summary.shard {
        add("shard", json!(shard));
        add("family", json!(topic.family.join(",")));
    }

    let values = topic.settings.iter().chain(details.iter().map(|(name, value)| (name, value)));
    crate::settings::table(values, &topic.sources, args.rows)?.finish_before_another()?;

    let mut rows = Rows::listed(&["partition", "leader", "last_seq", "depth", "bytes"], args.rows);
    for partition in &topic.partition_stats {
        rows.push(vec![
            Cell::Number(partition.index.into()),
            Cell::number(partition.leader.map(u64::from)),
            Cell::Number(partition.last_seq),
            Cell::Number(partition.depth),
            Cell::Number(partition.size_bytes),
        ])?;
    }
    rows.finish()?;

    crate::settings::note_attempts(&topic.settings, "");
    if topic.unread > 0 {
        note(format_args!("the topic has no group yet; unread messages: {}", topic.unread));
    }
    Ok(())
}
