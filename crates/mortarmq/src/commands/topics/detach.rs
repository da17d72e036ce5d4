//! `topics detach PARENT CHILD`.

use clap::builder::NonEmptyStringValueParser;
use mortarmq_admin_api::DROPPED_HEADER;

use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// Stop copying a parent's messages into a child
///
/// Column: dropped, the number of messages that were not copied yet and never will be. The child keeps its messages
/// and its schema.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics detach orders audit")]
pub(crate) struct Args {
    /// Parent topic
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    parent: String,
    /// Child topic
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    child: String,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the number of dropped messages.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    args.confirm.ask(&format!("Detach {} and drop the messages not yet copied", args.child), &args.admin.admin)?;
    let route = Route { path: &["v1", "topics", &args.parent, "children", &args.child], query: &[] };
    let dropped = Admin::new(&args.admin)?.send_for_header(route, Method::Delete, DROPPED_HEADER)?;
    Rows::listed(&["dropped"], args.rows).finish_with(vec![Cell::Number(dropped)])
}
