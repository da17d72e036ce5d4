//! `topology`: keeps topics, groups, links, schemas, schedules and exchanges in one TOML file.
//!
//! [`model`] is the file's format, [`fetch`] reads the same from a broker, [`plan`] compares the two, and [`apply`] carries
//! out the difference. [`import`] writes such a file from RabbitMQ's definitions.

mod apply;
mod checks;
mod exchanges;
mod fetch;
mod import;
mod model;
mod plan;
mod schedules;
mod warnings;

use std::io::Write;
use std::path::PathBuf;

use mortarmq_wire::ErrorCode;

use mortarmq_server::Setting;

use self::model::{Settings, Topology};
use self::plan::Change;
use crate::admin::{Admin, AdminArgs, BothArgs};
use crate::errors::Failure;
use crate::output::{RowArgs, Rows, note, warn};

/// Export, compare or apply topics, groups, links, schemas, schedules and exchanges as one TOML file
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "Examples:\n  mortarmq topology export > topology.toml\n  mortarmq topology apply topology.toml"
)]
pub(crate) enum Command {
    /// Print the broker's topology
    ///
    /// Includes presets, the settings that are set, SQS attributes and tags, and the current version of each schema, but no messages,
    /// positions, owners, users, exclusive AMQP queues or cluster defaults.
    #[command(after_help = "Examples:\n  mortarmq topology export > topology.toml")]
    Export(AdminArgs),
    /// List what `apply` would change
    ///
    /// Columns: action, kind, name, detail. The action is `create`, `update`, `conflict` for a change that `apply` refuses,
    /// `force` for a schema that --force-schema lets through, `extra` for something that only the broker has, or `deferred` for a
    /// dead-letter topic that does not exist yet. Exits with 1 if there is anything but `extra` and `deferred`.
    #[command(after_help = "Examples:\n  mortarmq topology diff topology.toml")]
    Diff {
        #[command(flatten)]
        file: FileArgs,
        #[command(flatten)]
        admin: AdminArgs,
        #[command(flatten)]
        rows: RowArgs,
    },
    /// Create and update everything that a file describes
    ///
    /// Never deletes or detaches, and keeps the settings that the file omits. Changes nothing if there is a conflict. Prints
    /// each change as in `diff` once it is made; after a failure, run it again.
    #[command(after_help = "Examples:\n  mortarmq topology apply topology.toml")]
    Apply {
        #[command(flatten)]
        file: FileArgs,
        #[command(flatten)]
        broker: BothArgs,
        #[command(flatten)]
        rows: RowArgs,
    },
    /// Convert RabbitMQ's definitions into a topology file
    ///
    /// Needs no broker. Converts queues, exchanges, bindings and their policies, and suggests a command for each user. If anything
    /// cannot be converted, lists it, prints no file and exits with 1.
    #[command(after_help = "Examples:\n  mortarmq topology import definitions.json > topology.toml")]
    Import(import::Args),
}

/// The arguments that `diff` and `apply` share.
#[derive(Debug, clap::Args)]
pub(crate) struct FileArgs {
    /// Topology file, or - for stdin
    file: PathBuf,
    /// Accept this topic's schema even if it is incompatible; repeatable; needs the admin grant
    #[arg(long, value_name = "TOPIC")]
    force_schema: Vec<String>,
}

/// The differences between a file and a broker.
struct Comparison {
    changes: Vec<Change>,
    is_file_empty: bool,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Export(admin) => export(&Admin::new(admin)?),
        Command::Import(args) => import::run(args),
        Command::Diff { file, admin, rows } => {
            let Comparison { changes, is_file_empty } = compare(file, &Admin::new(admin)?)?;
            let mut rows = Rows::listed(Change::COLUMNS, *rows);
            changes.iter().try_for_each(|change| rows.push(change.row()))?;
            rows.finish()?;
            if changes.iter().any(|change| !change.action.is_skipped()) {
                return Err(Failure::Verdict);
            }
            if !is_file_empty {
                note(format_args!("the broker matches the file{}", plan::exception(&changes)));
            }
            Ok(())
        }
        Command::Apply { file, broker, rows } => {
            let admin = Admin::new(&broker.admin())?;
            let Comparison { changes, is_file_empty } = compare(file, &admin)?;
            if is_file_empty { Ok(()) } else { apply::run(changes, &admin, &broker.server, *rows) }
        }
    }
}

fn export(admin: &Admin) -> Result<(), Failure> {
    let defaults = match fetch::defaults(admin) {
        Err(failure) if failure.code() == Some(ErrorCode::Forbidden) => Settings::new(),
        result => result?,
    };
    let mut found = fetch::topology(admin)?;
    found.remove_automatic(&defaults, &Topology::default());
    found.remove_inherited();

    warnings::print_for_export(&found);
    std::io::stdout().write_all(found.to_toml().as_bytes()).map_err(Failure::from_stdout)
}

/// Reads and validates a file, and compares it with the broker.
fn compare(args: &FileArgs, admin: &Admin) -> Result<Comparison, Failure> {
    let (name, text) = crate::values::file_or_stdin(&args.file, FILE_BYTES_MAX)?;
    let invalid = |cause| Failure::arguments(format!("{name}: {cause}"), "see the format: mortarmq topology export");
    let wanted = Topology::parse(&text).map_err(invalid)?;
    let defaults = fetch::defaults(admin)?;
    let without_default =
        [Setting::Partitions, Setting::MaxPriority, Setting::KeepLatest].iter().chain(Setting::OF_QUEUE);
    let known: Vec<_> =
        defaults.keys().cloned().chain(without_default.map(|setting| setting.key().to_owned())).collect();
    wanted.check_keys(&known).map_err(invalid)?;

    let mut found = fetch::topology(admin)?;
    found.remove_automatic(&defaults, &wanted);
    checks::check_values(&wanted, &found).map_err(invalid)?;
    warnings::print_for_file(&wanted, &found, &defaults);

    let mut changes = plan::changes(&wanted, &found);
    checks::check_links(&wanted, &found, &defaults, &mut changes);
    for topic in &args.force_schema {
        if wanted.topics.get(topic).is_none_or(|topic| topic.schema.is_none()) {
            let cause = format!("{name} has no schema for the topic {topic:?}");
            return Err(Failure::arguments(cause, "correct or remove --force-schema"));
        }
        plan::force_schema(&mut changes, topic);
    }

    // This is no error, because it is the export of a new broker.
    let is_file_empty = wanted.topics.is_empty() && wanted.exchanges.is_empty();
    if is_file_empty {
        warn(format_args!("{name} defines nothing: it has no [topics.NAME] or [exchanges.NAME] table"));
    }
    Ok(Comparison { changes, is_file_empty })
}

/// Enough for the most topics and the largest schemas that a cluster can hold.
const FILE_BYTES_MAX: usize = 128 << 20;
