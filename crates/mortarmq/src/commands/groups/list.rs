//! `groups list [TOPIC]`.

use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// List consumer groups
///
/// Columns: group, topic, lag (its backlog: the unsettled messages), state and, except in TSV, consumers. A group with
/// consumers is `active`. One without is `idle` on a terminal, and `empty` in JSON and TSV.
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
    let mut rows = Rows::listed(&["group", "topic", "lag", "state", "consumers"], args.rows).with_tsv_columns(4);
    for topic in stats.topics {
        for group in topic.groups {
            rows.push(vec![
                Cell::Text(group.group.clone()),
                Cell::Text(topic.topic.clone()),
                Cell::Number(group.depth),
                super::state_cell(&group, rows.is_table()),
                Cell::Number(group.consumers),
            ])?;
        }
    }
    rows.finish()
}
