//! `doctor`: checks a machine or a running broker for likely future problems, and suggests a command to fix each one.

mod broker;
mod certificates;
mod cluster;
mod findings;
mod here;
mod histogram;
mod limits;
mod queues;
mod retention;
mod schedules;
mod settings;
mod shards;
mod zones;

use std::path::PathBuf;

use crate::admin::AdminArgs;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Check a machine or a running broker for operational problems
///
/// By default, queries the broker at --admin for version skew, access control, readiness, open file limit, file system,
/// free space, fsync latency, rejected connections, certificates in use and corruption. In a cluster it also checks peer reachability,
/// `peers` lists, clock skew, shared disks, zones and versions; query the leader to include replication.
///
/// It lists the findings that the console shows: failing tasks, backlogs without a consumer, jobs that seem to hang, stuck parents,
/// full queues, dead letters that stay, groups that are paused or blocked, and missing replicas. It also names each group that keeps a harmful default of
/// an old release, and each group or delayed message that holds data past its retention.
///
/// With --config or --data-dir, checks this machine instead and needs no running broker: access control, TLS files,
/// certificates that expire within 14 days, open file limit, file system, free space and fsync latency.
///
/// Columns: check, state (`ok`, `finding`, `warning` or `unknown`), detail, and a suggested command. Changes nothing, and exits
/// with 1 if there is a finding. A warning is about an application's work, such as a dead letter, and leaves the exit code at 0.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq doctor\n  mortarmq doctor --config mortarmq.toml\n  \
        mortarmq doctor --data-dir /var/lib/mortarmq")]
pub(crate) struct Args {
    /// Check this machine for a node with this configuration file
    #[arg(long, env = "MORTARMQ_CONFIG", value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    config: Option<PathBuf>,
    /// Check this machine for a node with this data directory
    #[arg(long, value_name = "DIR", value_parser = mortarmq_text::path::expand)]
    data_dir: Option<PathBuf>,
    /// Report warnings as findings, so that they also make the exit code 1
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// The result of one check.
#[derive(Debug, PartialEq, Eq)]
struct Row {
    check: &'static str,
    state: State,
    detail: String,
    /// The suggested command; `None` if the check passed.
    command: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
enum State {
    Ok,
    /// The check found a problem.
    Finding,
    /// An application's work needs attention, but the broker is healthy.
    Warning,
    /// The check could not be performed.
    Unknown,
}

impl Row {
    fn ok(check: &'static str, detail: impl Into<String>) -> Self {
        Self { check, state: State::Ok, detail: detail.into(), command: None }
    }

    fn finding(check: &'static str, detail: impl Into<String>, command: impl Into<String>) -> Self {
        Self { check, state: State::Finding, detail: detail.into(), command: Some(command.into()) }
    }

    fn warning(check: &'static str, detail: impl Into<String>, command: impl Into<String>) -> Self {
        Self { state: State::Warning, ..Self::finding(check, detail, command) }
    }

    fn unknown(check: &'static str, detail: impl Into<String>, command: impl Into<String>) -> Self {
        Self { check, state: State::Unknown, detail: detail.into(), command: Some(command.into()) }
    }

    fn cells(self) -> Vec<Cell> {
        vec![
            Cell::Text(self.check.to_owned()),
            Cell::Text(self.state.to_string()),
            Cell::Text(self.detail),
            Cell::text(self.command.as_deref()),
        ]
    }
}

/// Prints a row per check on stdout, and the number of findings on stderr.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut found = if args.config.is_some() || args.data_dir.is_some() {
        here::examine(args.config.as_deref(), args.data_dir.as_deref())?
    } else {
        broker::examine(&args.admin)?
    };
    for row in &mut found {
        if args.strict && row.state == State::Warning {
            row.state = State::Finding;
        }
    }

    let warnings = found.iter().filter(|row| row.state == State::Warning).count();
    let findings = found.iter().filter(|row| row.state == State::Finding).count();
    let mut rows = Rows::listed(COLUMNS, args.rows);
    for row in found {
        rows.push(row.cells())?;
    }
    rows.finish()?;

    let mut summary = counted(findings, "finding");
    if warnings > 0 {
        summary = format!("{summary}, {}", counted(warnings, "warning"));
    }
    note(summary);
    if findings == 0 { Ok(()) } else { Err(Failure::Verdict) }
}

fn counted(count: usize, noun: &str) -> String {
    match count {
        0 => format!("no {noun}s"),
        1 => format!("1 {noun}"),
        more => format!("{more} {noun}s"),
    }
}

const COLUMNS: &[&str] = &["check", "state", "detail", "command"];
