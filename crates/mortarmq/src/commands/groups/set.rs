//! `groups set TOPIC/GROUP KEY=VALUE …`.

use mortarmq_admin_api::{Committed, GroupView};
use mortarmq_wire::ErrorCode;

use super::{GroupName, group_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::RowArgs;
use crate::settings::{self, Setting};

/// Change a consumer group's settings
///
/// With `KEY=unset`, the group follows its topic again. `keep_latest=true` drops waiting messages, so it asks first on a terminal.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups set orders/billing max_attempts=10")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    /// Settings to change
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = settings::parse_change)]
    settings: Vec<Setting>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the new value of each given setting.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group], query: &[] };
    let body = settings::to_object(&args.settings)?;
    let admin = Admin::new(&args.admin)?;

    if body.get(KEEP_LATEST).is_some_and(|value| *value == true) {
        confirm_dropping(args, &admin, route)?;
    }

    let changed: Committed<GroupView> = admin.patch_of_topic(topic, route, &body)?;
    settings::print(&changed.view.settings, &changed.warnings, &args.settings, args.rows)
}

fn confirm_dropping(args: &Args, admin: &Admin, route: Route<'_>) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    let view: GroupView = match admin.get_of_topic(topic, route) {
        // The change creates the group `default` of a topic without messages, and reports any other missing group.
        Err(failure) if failure.code() == Some(ErrorCode::UnknownGroup) => return Ok(()),
        result => result?,
    };
    if view.settings.get(KEEP_LATEST).is_none_or(|value| *value == true) {
        return Ok(());
    }

    let depth = view.stats.depth;
    let action = format!("Of the {depth} unsettled messages of {topic}/{group}, keep only the latest of each key");
    args.confirm.ask(&action, &args.admin.admin)
}

const KEEP_LATEST: &str = "keep_latest";
