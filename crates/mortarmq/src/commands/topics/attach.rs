//! `topics attach PARENT CHILD [--delay-ms MS]`.

use clap::builder::NonEmptyStringValueParser;
use mortarmq_admin_api::{AttachRequest, TopicView};
use serde_json::json;

use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::errors::Failure;
use crate::output::{RowArgs, print_result};

/// Copy every new message of a parent topic into a child topic
///
/// Prints `attached`. Both topics must exist. Messages that the parent already has are not copied.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics attach orders audit\n  \
    mortarmq topics attach orders reminders --delay 1h")]
pub(crate) struct Args {
    /// Topic to copy from
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    parent: String,
    /// Topic to copy into
    child: String,
    /// Copy each message this long after the parent stored it, such as 1h
    #[arg(long, visible_alias = "delay", value_name = "MS", value_parser = mortarmq_text::units::milliseconds)]
    delay_ms: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the result.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.parent, "children"], query: &[] };
    let body = json!(AttachRequest { child: args.child.clone(), delay_ms: args.delay_ms }).to_string();
    Admin::new(&args.admin)?.send::<TopicView>(route, Method::Post(&body))?;
    print_result("attached", args.rows)
}
