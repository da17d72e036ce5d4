//! `defaults`: shows and changes the cluster's default settings.

use mortarmq_admin_api::DefaultsView;

use crate::admin::{Admin, AdminArgs, QueryArgs, Route};
use crate::errors::Failure;
use crate::output::RowArgs;
use crate::settings::{self, Setting};

/// Show or change the cluster's default settings and limits
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq defaults show")]
pub(crate) enum Command {
    /// List the cluster's default settings and limits
    ///
    /// Columns: setting, value, source, as in `topics describe`. An unset default has the source `preset`,
    /// and shows its value in the preset `standard`.
    #[command(after_help = "Examples:\n  mortarmq defaults show")]
    Show(QueryArgs),
    /// Change the cluster's default settings and limits
    ///
    /// Existing topics and groups keep their settings. Limits apply at once. `KEY=unset` leaves a setting to each topic's preset.
    #[command(after_help = "Examples:\n  mortarmq defaults set lease_ms=1m")]
    Set(SetArgs),
}

/// Arguments of `defaults set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// Settings to change
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = settings::parse_change)]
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
            settings::table(&found.defaults, &found.sources, args.rows)?.finish()
        }
        Command::Set(args) => {
            let body = settings::to_object(&args.values)?;
            let found: DefaultsView = Admin::new(&args.admin)?.patch(ROUTE, &body)?;
            settings::warn_of_conflicts(&args.values, &found.defaults);
            settings::print(&found.defaults, &[], &args.values, args.rows)
        }
    }
}
