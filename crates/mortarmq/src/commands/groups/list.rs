//! `groups list [TOPIC]`.

use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// List consumer groups
///
/// Columns: group, topic, lag (unsettled messages), state (`active` with consumers, otherwise `empty`).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups list orders")]
pub(crate) struct Args {
    /// Only groups of this topic
    topic: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints a row per group.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let stats = Admin::new(&args.admin)?.stats(args.topic.as_deref())?;
    let mut rows = Rows::listed(&["group", "topic", "lag", "state"], args.rows);
    for topic in stats.topics {
        for group in topic.groups {
            rows.push(vec![
                Cell::Text(group.group),
                Cell::Text(topic.topic.clone()),
                Cell::Number(group.depth),
                Cell::Text(group.state),
            ])?;
        }
    }
    rows.finish()
}
