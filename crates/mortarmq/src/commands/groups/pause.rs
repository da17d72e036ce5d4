//! `groups pause TOPIC/GROUP` and `groups resume TOPIC/GROUP`.

use std::time::Duration;

use mortarmq_admin_api::GroupView;
use serde_json::{Value, json};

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

#[derive(Debug, clap::Args)]
pub(crate) struct PauseArgs {
    /// End the pause after this time, such as 90s or 2h, unless the group is already paused for longer
    #[arg(long = "for", value_name = "DURATION", value_parser = mortarmq_text::units::duration)]
    duration: Option<Duration>,
    #[command(flatten)]
    group: Args,
}

pub(crate) fn pause(args: &PauseArgs) -> Result<(), Failure> {
    let body = args.duration.map_or_else(|| json!({}), |duration| json!({"duration_ms": duration.as_millis()}));
    post(&args.group, "pause", &body)
}

pub(crate) fn resume(args: &Args) -> Result<(), Failure> {
    post(args, "resume", &json!({}))
}

/// Posts `action` to the group's route, and prints the group afterward.
fn post(args: &Args, action: &str, body: &Value) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group, action], query: &[] };
    let GroupView { stats, .. } = Admin::new(&args.admin)?.post_of_topic(topic, route, body)?;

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
