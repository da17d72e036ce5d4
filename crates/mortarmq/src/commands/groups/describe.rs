//! `groups describe TOPIC/GROUP`: prints a group's settings, counters and consumers.

use std::io::{Write, stderr};

use mortarmq_admin_api::{AssignmentView, GroupStats, GroupView, MemberView, WorkerView};

use super::{GroupName, group_name, state_cell};
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, note_wait};
use crate::settings;

/// Show a group's settings, counters and consumers, and say why its messages wait
///
/// The rows are its consumers on the wire protocol.
/// Columns: member, assignment_epoch, ownership_epoch, lag. A shared group has no epochs, and lag is its backlog. An
/// exclusive group has a row for each partition, and two more columns: partition and state (owned, revoking or unowned).
///
/// If a partition has unsettled messages and delivers none, the reasons and their remedies follow on stderr.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups describe orders/billing")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    /// Print only the settings, which otherwise go to stderr. Columns: setting, value, source
    #[arg(long, group = "part")]
    settings: bool,
    /// Print only the counters and ages, which otherwise go to stderr. Columns: counter, value
    #[arg(long, group = "part")]
    counters: bool,
    /// Print only the HTTP, SQS and AMQP workers, which admins and the owner otherwise get on stderr. Columns: protocol, address, user,
    /// count, waiting, leases, last_poll_s, client
    #[arg(long, group = "part")]
    workers: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the consumers, and then the reasons why messages wait.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    let route = Route { path: &["v1", "topics", topic, "groups", group], query: &[] };
    let found: GroupView = Admin::new(&args.admin)?.get_of_topic(topic, route)?;
    if args.settings {
        return print_settings(&found, Rows::listed(settings::COLUMNS, args.rows));
    }
    if args.counters {
        return print_counters(&found.stats, Rows::listed(COUNTER_COLUMNS, args.rows));
    }
    if args.workers {
        return print_workers(&found.workers, Rows::listed(WORKER_COLUMNS, args.rows));
    }

    if !args.rows.json {
        // An unwritable stderr must not suppress the rows.
        _ = print_settings(&found, Rows::table(stderr(), settings::COLUMNS));
        settings::note_attempts(&found.settings, "");
        note("");
        _ = print_counters(&found.stats, Rows::table(stderr(), COUNTER_COLUMNS));
        note("");
        if !found.workers.is_empty() {
            _ = print_workers(&found.workers, Rows::table(stderr(), WORKER_COLUMNS));
            note("");
        }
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

/// Prints one row per consumer, or for scripts one without a member if there is none. A shared group assigns no partitions, so
/// both epochs are absent.
fn print_members(found: &GroupView, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&COLUMNS[..4], args);
    let mut members: Vec<Cell> = found.members.iter().map(|member| Cell::Text(member.member.clone())).collect();
    if members.is_empty() {
        // The counters above already show the depth.
        if rows.is_table() {
            return Ok(());
        }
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

fn print_settings(group: &GroupView, mut rows: Rows<impl Write>) -> Result<(), Failure> {
    settings::push_all(&mut rows, &group.settings, &group.sources)?;
    rows.finish()
}

fn print_counters(stats: &GroupStats, mut rows: Rows<impl Write>) -> Result<(), Failure> {
    let state = state_cell(stats, rows.is_table());
    let mut push = |name: &str, value| rows.push(vec![Cell::text(Some(name)), value]);
    push("state", state)?;
    push("consumers", Cell::Number(stats.consumers))?;

    for (name, count) in [
        ("produced", stats.produced),
        ("delivered", stats.delivered),
        ("dropped", stats.dropped),
        ("dlq", stats.dlq),
        ("depth", stats.depth),
        ("in_flight", stats.in_flight),
        ("scheduled", stats.scheduled),
        ("unreadable", stats.unreadable),
        ("oldest_ready_s", stats.oldest_ready_s),
        ("oldest_leased_s", stats.oldest_leased_s),
    ] {
        push(name, Cell::Number(count))?;
    }
    for (name, counts) in [("dropped_by", &stats.dropped_by), ("retries_by", &stats.retries_by)] {
        for (reason, count) in counts {
            push(&format!("{name}.{reason}"), Cell::Number(*count))?;
        }
    }
    rows.finish()
}

fn print_workers(workers: &[WorkerView], mut rows: Rows<impl Write>) -> Result<(), Failure> {
    let text = |text: &str| Cell::text(Some(text).filter(|text| !text.is_empty()));
    for WorkerView { name, count, waiting, leases, last_poll_s } in workers {
        let mut row = vec![text(&name.protocol), text(&name.address), text(&name.user)];
        row.extend([*count, *waiting, *leases, *last_poll_s].map(Cell::Number));
        row.push(text(&name.client));
        rows.push(row)?;
    }
    rows.finish()
}

const COUNTER_COLUMNS: &[&str] = &["counter", "value"];
const WORKER_COLUMNS: &[&str] = &["protocol", "address", "user", "count", "waiting", "leases", "last_poll_s", "client"];
const COLUMNS: &[&str] = &["member", "assignment_epoch", "ownership_epoch", "lag", "partition", "state"];
