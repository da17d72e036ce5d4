//! `groups delete TOPIC/GROUP`.

use super::{GroupName, Repositioned, group_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::RowArgs;

/// Delete a consumer group and drop its unsettled messages
///
/// A consumer that uses the name again starts a new group, which repeats nothing that this one has settled. To replay, run
/// `groups seek`. To empty a group that is still in use, run `topics purge`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups delete orders/billing")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the number of dropped messages.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    args.confirm.ask(&format!("Delete group {topic}/{group} and drop its unsettled messages"), &args.admin.admin)?;
    let route = Route { path: &["v1", "topics", topic, "groups", group], query: &[] };
    let counts: Repositioned = Admin::new(&args.admin)?.delete_of_topic(topic, route)?;
    super::print_repositioned(&counts, args.rows)
}
