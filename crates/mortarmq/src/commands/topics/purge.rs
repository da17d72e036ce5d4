//! `topics purge TOPIC [--group G]`.

use mortarmq_admin_api::{Committed, Dropped, PurgeRequest};
use serde_json::json;

use crate::admin::{Admin, AdminArgs, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// Drop a topic's unsettled messages, including leased ones
///
/// Without --group, a group that is created later also starts after them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics purge orders --group billing")]
pub(crate) struct Args {
    /// Topic name
    topic: String,
    /// Purge only this consumer group instead of all
    #[arg(long, short, value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the number of dropped messages.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let name = args.group.as_ref().map_or_else(|| args.topic.clone(), |group| format!("{}/{group}", args.topic));
    args.confirm.ask(&format!("Drop the unsettled messages of {name}"), &args.admin.admin)?;
    let route = Route { path: &["v1", "topics", &args.topic, "purge"], query: &[] };
    let body = json!(PurgeRequest { group: args.group.clone() });
    let purged: Committed<Dropped> = Admin::new(&args.admin)?.post_of_topic(&args.topic, route, &body)?;
    Rows::listed(&["dropped"], args.rows).finish_with(vec![Cell::Number(purged.view.dropped)])
}
