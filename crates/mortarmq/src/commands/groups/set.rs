//! `groups set TOPIC/GROUP KEY=VALUE …`.

use mortarmq_admin_api::{Committed, GroupView};

use super::{PathName, path_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::RowArgs;
use crate::settings::{self, Setting};

/// Change a consumer group's settings
///
/// With `KEY=unset`, the group follows its topic again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups set orders/billing max_attempts=10")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = path_name)]
    path: PathName,
    /// Settings to change
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = settings::parse_change)]
    settings: Vec<Setting>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the new value of each given setting.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let PathName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group], query: &[] };
    let body = settings::to_object(&args.settings)?;
    let changed: Committed<GroupView> = Admin::new(&args.admin)?.patch_of_topic(topic, route, &body)?;
    settings::print(&changed.view.settings, &changed.warnings, &args.settings, args.rows)
}
