//! `topics delete NAME`.

use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{RowArgs, print_result};
use crate::session::{self, ServerArgs};

/// Delete a topic with its messages, groups and dead letters
///
/// Prints `deleted` or `not_found`; both exit with 0.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics delete orders")]
pub(crate) struct Args {
    /// Topic name
    name: String,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints whether the topic existed.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    args.confirm.ask(&format!("Delete topic {} with all of its messages", args.name), &args.server.server.join(","))?;
    session::block_on_question(async {
        let is_deleted = args.server.ask(async |client| client.delete_topic(&args.name).await).await?;
        print_result(if is_deleted { "deleted" } else { "not_found" }, args.rows)
    })
}
