//! `jobs`: status, result, list, count, cancel, reschedule, run, retry, purge, signal and events.

mod awaited;
mod count;
mod details;
mod events;
pub(crate) mod filter;
mod list;
mod matches;
mod signal;
mod target;

use std::io::Write as _;
use std::time::{Duration, Instant};

use mortarmq_admin_api::{CanceledChildren, Committed, JobState, JobView};
use mortarmq_text::units;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use self::awaited::Awaited;
use self::details::Details;
use self::target::{Args, Change, Target};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, json_for_terminal, note, note_wait, one_line, utc, warn};
use crate::values::period;

/// Find, inspect, follow, signal, cancel, retry or purge jobs
///
/// A job is pending, delayed, retrying or running, and ends done, dead, canceled or dropped. Name it by its id, or by its topic,
/// partition and sequence. Columns: group, state, due, attempts, reason (why it waits, or why it was dropped or is dead), last_error,
/// and on a terminal or in JSON, id. Advice follows on stderr.
///
/// In a pipe and in JSON, the column state has scheduled for delayed and retrying, leased for running, and acked for done. It is
/// settled if the job has ended and its history is gone, and unreadable if its record is corrupt.
///
/// A change takes up to 1,000 ids, or a filter for the jobs of tasks. With a filter, it changes all matches and prints the columns
/// matched, changed and failed.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  \
    mortarmq jobs list --state dead\n  \
    mortarmq jobs status 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935\n  \
    mortarmq jobs cancel orders 0 --offset 40")]
pub(crate) enum Command {
    /// Show a job's state, arguments and progress, and why it has not run
    ///
    /// A terminal shows the job's task, arguments, times and progress after the table. JSON has them as task, state_name, arguments,
    /// enqueued, started, running_ms, ended and progress. Arguments need the consume grant.
    #[command(after_help = "Examples:\n  mortarmq jobs status orders 0 41 --group billing")]
    Status(Args),
    /// Wait for a job to end, and print its result as JSON
    ///
    /// Fails with the job's last error unless it is done.
    #[command(after_help = "Examples:\n  mortarmq jobs result 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935 --timeout 30s")]
    Result {
        /// Fail if the job has not ended after this long
        #[arg(long, value_name = "DURATION", value_parser = period)]
        timeout: Option<Duration>,
        #[command(flatten)]
        args: Args,
    },
    List(list::Args),
    Count(count::Args),
    /// Drop a waiting job and its children, so that its group never delivers it
    ///
    /// Fails if the job has ended, unless it is already canceled, or is running, unless --running is given.
    #[command(
        after_help = "Examples:\n  mortarmq jobs cancel orders 0 41\n  mortarmq jobs cancel --tag customer:42 --running"
    )]
    Cancel {
        /// Also cancel a job that is running; its worker stops it after its next renewal
        #[arg(long)]
        running: bool,
        /// Also cancel the unfinished jobs that its steps have started, and theirs; this is the default
        #[arg(long)]
        children: bool,
        /// Let those jobs continue
        #[arg(long, conflicts_with = "children")]
        no_children: bool,
        #[command(flatten)]
        args: matches::Args,
    },
    /// Give a waiting job a new delay
    #[command(after_help = "Examples:\n  mortarmq jobs reschedule orders 0 41 --delay 2h")]
    Reschedule {
        /// The new delay, counted from now, such as 30s
        #[arg(long, value_name = "MS", value_parser = units::milliseconds)]
        delay: u64,
        #[command(flatten)]
        args: matches::Args,
    },
    /// End a job's delay or backoff now
    #[command(after_help = "Examples:\n  mortarmq jobs run orders 0 41")]
    Run(matches::Args),
    /// Run a dead job again, with new attempts
    #[command(after_help = "Examples:\n  mortarmq jobs retry 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935\n  \
        mortarmq jobs retry orders 0 41 --from-step charge\n  \
        mortarmq jobs retry --task shop.sync --error \"KeyError: 'currency'\" --dry-run")]
    Retry {
        /// Run this saved step and all later ones again
        #[arg(long, value_name = "NAME")]
        from_step: Option<String>,
        #[command(flatten)]
        args: matches::Args,
    },
    /// Drop a dead job permanently, so that it cannot be retried
    #[command(after_help = "Examples:\n  mortarmq jobs purge --task shop.sync --error 'answered 410'")]
    Purge(matches::Args),
    Signal(signal::Args),
    Events(events::Args),
}

/// The fields of a job that only its status has.
#[derive(Deserialize)]
struct Outcome {
    #[serde(default, deserialize_with = "including_null")]
    result: Option<Box<RawValue>>,
    result_error: Option<String>,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    let reschedule = |delay_ms: u64, states| Change { verb: "reschedule", body: json!({"delay_ms": delay_ms}), states };
    match command {
        Command::Status(args) => print_status(&Target::new(args)?, args.rows),
        Command::Result { timeout, args } => print_result(&Target::new(args)?, *timeout),
        Command::List(args) => list::run(args),
        Command::Count(args) => count::run(args),
        Command::Signal(args) => signal::run(args),
        Command::Events(args) => events::run(args),
        Command::Cancel { running, children, no_children, args } => {
            let children = (*children || *no_children).then_some(*children);
            let states: &[_] = if *running { &UNFINISHED } else { &UNFINISHED[..3] };
            change(args, Change { verb: "cancel", body: json!({"running": running, "children": children}), states })
        }
        Command::Reschedule { delay, args } => change(args, reschedule(*delay, &UNFINISHED[..3])),
        Command::Run(args) => change(args, reschedule(0, &UNFINISHED[..2])),
        Command::Retry { from_step, args } => {
            let body = from_step.as_ref().map_or_else(|| json!({}), |step| json!({"from_step": step}));
            change(args, Change { verb: "retry", body, states: &["dead"] })
        }
        Command::Purge(args) => change(args, Change { verb: "purge", body: json!({}), states: &["dead"] }),
    }
}

fn change(args: &matches::Args, change: Change) -> Result<(), Failure> {
    if let Some(filter) = args.filter(&change)? {
        return matches::change_all(args, filter, &change);
    }

    let args = &args.named;
    let Some(results) = target::change_many(args, &change)? else {
        return print_one(&Target::new(args)?.change(&change)?, None, None, args.rows);
    };

    let mut rows = table(args.rows);
    let mut failed = 0;
    for result in &results {
        match &result.job {
            Some(job) if result.status == 200 || change.is_done(job) => rows.push(row(job, &rows))?,
            _ => {
                failed += 1;
                warn(format_args!("{}: {}", result.id, result.error.as_ref().map_or("failed", |body| &body.error)));
            }
        }
        result.job.iter().for_each(note_children);
        result.warnings.iter().for_each(|warning| warn(format_args!("{}: {warning}", result.id)));
    }
    rows.finish()?;

    if failed == 0 {
        return Ok(());
    }
    let what = format!("the change failed for {failed} of {} jobs", results.len());
    let remedy = "see each of them: mortarmq jobs status ID";
    let is_unknown = results.iter().any(|result| result.error.as_ref().is_some_and(|body| body.outcome == "unknown"));
    Err(if is_unknown { Failure::unreachable(what, remedy) } else { Failure::refused(what, remedy) })
}

fn print_status(target: &Target<'_>, args: RowArgs) -> Result<(), Failure> {
    let body: Box<RawValue> = target.status(Duration::ZERO)?;
    let response: Committed<JobView> = parse(&body)?;

    // A script that reads only the first columns should not wait for two more requests.
    let has_room = args.json || table(args).is_table();
    let details = has_room.then(|| Details::fetch(target, &response.view));
    print_one(&response, details.as_ref(), Awaited::fetch(target, &response.view), args)?;

    if let Some(error) = parse::<Outcome>(&body)?.result_error {
        warn(format_args!("the result was not stored: {error}"));
    }
    Ok(())
}

fn print_result(target: &Target<'_>, timeout: Option<Duration>) -> Result<(), Failure> {
    let started = Instant::now();
    let (job, outcome) = loop {
        let left = timeout.map_or(POLL, |timeout| timeout.saturating_sub(started.elapsed()));
        let body: Box<RawValue> = target.status(left.min(POLL))?;
        let job: JobView = parse(&body)?;

        if job.has_ended() {
            break (job, parse::<Outcome>(&body)?);
        }
        if left.is_zero() {
            let what = format!("the job is still {}", job.state);
            return Err(Failure::local(what, "see why: mortarmq jobs status, with the same arguments"));
        }
    };

    let cause = match (&job.state, outcome) {
        (_, Outcome { result_error: Some(error), .. }) => {
            format!("the job has run, but its result was not stored: {error}")
        }
        (_, Outcome { result: Some(json), .. }) => return print_json(&json),
        (JobState::Done, _) => "reading a result needs the produce or consume grant on the topic".to_owned(),
        (JobState::Ended, _) => "the job has ended, and may have failed: retention removed its outcome".to_owned(),
        (state, _) => match job.last_error.or(job.cause).filter(|why| why != state.as_ref()) {
            Some(why) => format!("the job is {state}: {}", why.lines().next().unwrap_or_default()),
            None => format!("the job is {state}"),
        },
    };
    Err(Failure::refused(cause, "see more: mortarmq jobs status, with the same arguments"))
}

/// Prints a value on one line. JSON has line breaks only between its tokens, so removing them changes no value.
fn print_json(value: &RawValue) -> Result<(), Failure> {
    let line = json_for_terminal(value.get().replace(['\n', '\r'], ""));
    writeln!(std::io::stdout(), "{line}").map_err(Failure::from_stdout)
}

fn print_one(
    response: &Committed<JobView>,
    details: Option<&Details>,
    awaited: Option<Awaited>,
    args: RowArgs,
) -> Result<(), Failure> {
    let job = &response.view;
    let more_columns = details.filter(|_| args.json);
    let mut rows = if more_columns.is_some() { Rows::listed(&COLUMNS, args) } else { table(args) };
    let stack_trace = job.last_error.as_ref().filter(|error| rows.is_table() && error.contains('\n'));
    let mut cells = row(job, &rows);
    cells.extend(more_columns.into_iter().flat_map(|details| details.cells(job)));
    rows.push(cells)?;
    rows.finish()?;

    if let (Some(details), false) = (details, args.json) {
        details.print(job)?;
    }
    stack_trace.into_iter().for_each(note);
    // The details already say for how long a running job has run, and on which worker.
    let wait = job.waiting.as_ref().filter(|_| details.is_none() || job.running_ms.is_none());
    if let Some(awaited) = awaited {
        awaited.note();
    } else if let Some(wait) = wait {
        note_wait(wait);
    } else if job.state == JobState::Pending {
        note("  the job is due, and waits for its turn");
    }
    if let Some(successor) = &job.superseded_by {
        let id = successor.id.as_ref().map_or_else(String::new, |id| format!(", job {}", one_line(id)));
        note(format_args!("  superseded by sequence {}{id}", successor.sequence));
    }
    if job.purged {
        note("  its dead letter is gone, so it cannot be retried");
    } else if let (Some(id), Some(_)) = (&job.id, &job.dead_letter) {
        note(one_line(&format!("  run it again: mortarmq jobs retry {id} --group={}", job.group)));
    }
    note_children(job);
    response.warnings.iter().for_each(warn);
    Ok(())
}

fn note_children(job: &JobView) {
    let Some(CanceledChildren { canceled, left }) = job.children else { return };
    note(format_args!("  children canceled: {canceled}"));
    if left > 0 {
        warn(format_args!(
            "children that may still run: {left}; repeat the command, with --running to stop running ones"
        ));
    }
}

fn table(args: RowArgs) -> Rows {
    Rows::listed(&COLUMNS[..7], args).with_tsv_columns(6)
}

/// A table has only the first line of an error.
fn row(job: &JobView, rows: &Rows) -> Vec<Cell> {
    let error =
        job.last_error.as_deref().and_then(|error| if rows.is_table() { error.lines().next() } else { Some(error) });
    // The reason of a running job only repeats its state.
    let repeats_state = rows.is_table() && job.state == JobState::Running;
    let reason = if repeats_state { None } else { job.reason.as_deref().or(job.cause.as_deref()) };

    vec![
        Cell::Text(job.group.clone()),
        Cell::Text(if rows.is_table() { job.state.as_ref() } else { job.state.delivery_term() }.to_owned()),
        Cell::text(job.due_at_ms.map(utc).as_deref()),
        Cell::Number(job.attempts.into()),
        Cell::text(reason),
        Cell::text(error),
        Cell::text(job.id.as_deref()),
    ]
}

fn parse<'a, T: Deserialize<'a>>(body: &'a RawValue) -> Result<T, Failure> {
    serde_json::from_str(body.get())
        .map_err(|error| Failure::local(format!("cannot read the job's status: {error}"), "check the broker's version"))
}

fn including_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

/// Only the JSON of a status has those after `id`.
const COLUMNS: [&str; 15] = [
    "group",
    "state",
    "due",
    "attempts",
    "reason",
    "last_error",
    "id",
    "task",
    "state_name",
    "arguments",
    "enqueued",
    "started",
    "running_ms",
    "ended",
    "progress",
];
/// The states of the jobs that can be made due, then also of those that can be postponed, and last that of those that can be stopped.
const UNFINISHED: [&str; 4] = ["delayed", "retrying", "pending", "running"];
/// The wait of one request, well within the timeout of a response.
const POLL: Duration = Duration::from_secs(5);
