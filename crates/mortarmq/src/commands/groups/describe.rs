//! `groups describe TOPIC/GROUP`: prints a group's consumers, and in an exclusive group their partitions.

use mortarmq_admin_api::{AssignmentView, GroupView, MemberView};

use super::{PathName, path_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, note_wait};
use crate::settings;

/// Show a group's settings and consumers, and say why its messages wait
///
/// Columns: member, assignment_epoch, ownership_epoch, lag. A shared group has no epochs, and lag is that of the whole group. An
/// exclusive group has a row for each partition, and two more columns: partition and state (owned, revoking or unowned).
///
/// If a partition has unsettled messages and delivers none, the reasons and their remedies follow on stderr.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups describe orders/billing")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = path_name)]
    path: PathName,
    /// Print only the settings, which otherwise go to stderr. Columns: setting, value, source
    #[arg(long)]
    settings: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the consumers, and then the reasons why messages wait.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let PathName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group], query: &[] };
    let found: GroupView = Admin::new(&args.admin)?.get_of_topic(topic, route)?;
    if args.settings {
        return print_settings(&found, Rows::listed(settings::COLUMNS, args.rows));
    }
    if !args.rows.json {
        // An unwritable stderr must not suppress the rows.
        _ = print_settings(&found, Rows::table(std::io::stderr(), settings::COLUMNS));
        note("");
    }

    match &found.assignment {
        Some(assignment) => print_owners(assignment, &found.members, args.rows)?,
        None => print_members(&found, args.rows)?,
    }

    if !found.waiting.is_empty() {
        note(format_args!("{topic}/{group} is waiting:"));
    }
    for wait in &found.waiting {
        note_wait(wait);
    }
    Ok(())
}

/// Prints one row per consumer, or one row without a member if there is none. A shared group assigns no partitions, so
/// both epochs are absent.
fn print_members(found: &GroupView, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&COLUMNS[..4], args);
    let mut members: Vec<Cell> = found.members.iter().map(|member| Cell::Text(member.member.clone())).collect();
    if members.is_empty() {
        members.push(Cell::Absent);
    }
    for member in members {
        rows.push(vec![member, Cell::Absent, Cell::Absent, Cell::Number(found.stats.depth)])?;
    }
    rows.finish()
}

/// Prints one row per partition, and then one for each consumer that has none.
fn print_owners(assignment: &AssignmentView, members: &[MemberView], args: RowArgs) -> Result<(), Failure> {
    let (mut rows, epoch) = (Rows::listed(COLUMNS, args), || Cell::Number(assignment.assignment_epoch.into()));
    for owner in &assignment.partitions {
        let state = match (&owner.member, owner.revoking) {
            (None, _) => "unowned",
            (Some(_), true) => "revoking",
            (Some(_), false) => "owned",
        };
        rows.push(vec![
            Cell::text(owner.member.as_deref()),
            epoch(),
            Cell::number(owner.member.as_ref().map(|_| owner.ownership_epoch)),
            Cell::Number(owner.lag),
            Cell::Number(owner.partition.into()),
            Cell::Text(state.to_owned()),
        ])?;
    }
    for MemberView { member, .. } in members {
        if !assignment.partitions.iter().any(|owner| owner.member.as_ref() == Some(member)) {
            rows.push(vec![
                Cell::Text(member.clone()),
                epoch(),
                Cell::Absent,
                Cell::Absent,
                Cell::Absent,
                Cell::Absent,
            ])?;
        }
    }
    rows.finish()
}

fn print_settings(group: &GroupView, mut rows: Rows<impl std::io::Write>) -> Result<(), Failure> {
    settings::push_all(&mut rows, &group.settings, &group.sources)?;
    rows.finish()
}

const COLUMNS: &[&str] = &["member", "assignment_epoch", "ownership_epoch", "lag", "partition", "state"];
