//! `defaults`: shows and changes the cluster's default settings.

use mortarmq_admin_api::DefaultsView;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};
use crate::settings::{self, Setting};

/// Show or change the cluster's default settings and limits
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq defaults show")]
pub(crate) enum Command {
    /// List the cluster's default settings and limits
    #[command(after_help = "Examples:\n  mortarmq defaults show")]
    Show(ShowArgs),
    /// Change the cluster's default settings and limits
    ///
    /// Existing topics and groups keep their settings. Limits apply at once.
    #[command(after_help = "Examples:\n  mortarmq defaults set lease_ms=1m")]
    Set(SetArgs),
}

/// Arguments of `defaults show`.
#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `defaults set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// Settings to change
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = settings::parse)]
    values: Vec<Setting>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

const ROUTE: Route<'_> = Route { path: &["v1", "defaults"], query: &[] };

/// Runs the subcommand and prints one row per setting.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Show(args) => {
            let found: DefaultsView = Admin::new(&args.admin)?.get(ROUTE)?;
            print(&found, |_| true, args.rows)
        }
        Command::Set(args) => {
            let body = settings::to_object(&args.values);
            let found: DefaultsView = Admin::new(&args.admin)?.patch(ROUTE, &body)?;
            settings::warn_of_conflicts(&args.values, &found.defaults);
            print(&found, |key| body.get(key).is_some(), args.rows)
        }
    }
}

fn print(found: &DefaultsView, is_shown: impl Fn(&str) -> bool, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["setting", "value"], args);
    for (key, value) in found.defaults.iter().filter(|(key, _)| is_shown(key)) {
        rows.push(vec![Cell::Text(key.clone()), Cell::json(value)])?;
    }
    rows.finish()
}
