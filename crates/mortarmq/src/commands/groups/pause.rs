//! `groups pause TOPIC/GROUP` and `groups resume TOPIC/GROUP`.

use mortarmq_admin_api::GroupView;
use serde_json::json;

use super::{GroupName, group_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Posts `action` to the group's route, and prints the group afterward.
pub(crate) fn run(args: &Args, action: &str) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group, action], query: &[] };
    let GroupView { stats, .. } = Admin::new(&args.admin)?.post_of_topic(topic, route, &json!({}))?;

    let mut rows = Rows::listed(&["group", "topic", "paused", "in_flight", "lag"], args.rows);
    rows.push(vec![
        Cell::Text(stats.group),
        Cell::Text(topic.clone()),
        Cell::json(&stats.paused.into()),
        Cell::Number(stats.in_flight),
        Cell::Number(stats.depth),
    ])?;
    rows.finish()
}
