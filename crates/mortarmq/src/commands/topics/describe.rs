//! `topics describe NAME`: prints the topic's settings, then its partitions.

use mortarmq_admin_api::TopicView;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// Show a topic's settings and partitions
///
/// Prints two tables: setting, value; then partition, leader, last_seq, depth, bytes. The first table ends with `owner`
/// and `schema_version` (0 without a schema), then `parent` and `fanout_delay_ms` for a child, or `children` for a
/// parent.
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
    let mut rows = Rows::listed(&["setting", "value"], args.rows);
    for (key, value) in &topic.settings {
        rows.push(vec![Cell::Text(key.clone()), Cell::json(value)])?;
    }
    rows.push(vec![Cell::text(Some("owner")), Cell::text(topic.summary.owner.as_deref())])?;
    rows.push(vec![Cell::text(Some("schema_version")), Cell::Number(topic.schema_version.into())])?;
    if let Some(parent) = &topic.summary.parent {
        rows.push(vec![Cell::text(Some("parent")), Cell::text(Some(parent))])?;
        rows.push(vec![Cell::text(Some("fanout_delay_ms")), Cell::Number(topic.summary.fanout_delay_ms.unwrap_or(0))])?;
    }
    if !topic.summary.children.is_empty() {
        rows.push(vec![Cell::text(Some("children")), Cell::Text(topic.summary.children.join(","))])?;
    }
    rows.finish_before_another()?;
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
    rows.finish()
}
