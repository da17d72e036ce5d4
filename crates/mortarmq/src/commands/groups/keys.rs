//! `groups keys TOPIC/GROUP`.

use mortarmq_admin_api::KeysView;

use super::{GroupName, group_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// List the 20 keys of a fair consumer group that have the most unsettled messages
///
/// Columns: key (empty for messages without one), partition, depth (its backlog), leases.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups keys mail/default")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints a row per key, largest backlog first.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group, "keys"], query: &[] };
    let view: KeysView = Admin::new(&args.admin)?.get_of_topic(topic, route)?;

    let mut rows = Rows::listed(&["key", "partition", "depth", "leases"], args.rows);
    for row in view.keys {
        let key = row.key.map_or(Cell::Absent, |key| Cell::Bytes(key.into()));
        rows.push(vec![key, Cell::Number(row.partition.into()), Cell::Number(row.depth), Cell::Number(row.leases)])?;
    }
    rows.finish()
}
