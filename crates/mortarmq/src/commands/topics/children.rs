//! `topics children PARENT`.

use mortarmq_admin_api::ChildrenView;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};

/// List a topic's children
///
/// Columns: child, delay_ms, lag (messages not copied yet, including those that wait for the delay).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics children orders")]
pub(crate) struct Args {
    /// Parent topic
    parent: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per child, in attach order.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.parent, "children"], query: &[] };
    let view: ChildrenView = Admin::new(&args.admin)?.get_of_topic(&args.parent, route)?;
    let mut rows = Rows::listed(&["child", "delay_ms", "lag"], args.rows);
    for child in view.children {
        rows.push(vec![Cell::Text(child.name), Cell::Number(child.delay_ms), Cell::Number(child.lag_messages)])?;
    }
    rows.finish()
}
