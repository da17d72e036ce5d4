//! `jobs list [TOPIC]`.

use std::io::IsTerminal as _;

use mortarmq_admin_api::{ListedJob, Skipped};

use super::filter::{Filter, FilterArgs, check_complete};
use crate::admin::{Admin, AdminArgs};
use crate::commands::peek;
use crate::commands::workers::duration;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, one_line, utc};

/// List or search the jobs of all tasks, or of one topic
///
/// Without a filter, it lists the running, retrying, delayed, dead and pending jobs. Any filter but --task and those states searches
/// all retained jobs, newest first in each task, and exits with 4 if some could not be searched.
///
/// Columns without a topic: id, task, state, enqueued, running_for (in milliseconds, except on a terminal), due, attempts,
/// last_error (its first line), arguments. Enqueued, last_error and arguments need the consume grant.
///
/// Columns with a topic: id, state, due, attempts, last_error (its first line). A terminal, --show-value and --state pending add key
/// and value, and so does --json for pending jobs. They need the consume grant. The value of a task's job holds its arguments.
///
/// Without a filter or --count, it lists at most 100 pending jobs. A note on stderr says if any are left out.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq jobs list --state retrying,dead\n  mortarmq jobs list --tag customer:42\n  mortarmq jobs list orders\n  mortarmq jobs list orders --state pending --count 20"
)]
pub(crate) struct Args {
    /// The name of a task or topic; without it, all tasks
    #[arg(conflicts_with = "tasks")]
    topic: Option<String>,
    /// Consumer group; without it, the topic's only group or `default`
    #[arg(long, value_name = "NAME", requires = "topic")]
    group: Option<String>,
    /// Stop after this many jobs
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// With a topic, add the columns `key` and `value` for every job. Also show whole values on a terminal
    #[arg(long)]
    show_value: bool,
    #[command(flatten)]
    rows: RowArgs,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// A list that is being printed.
struct Listing<'a> {
    args: &'a Args,
    admin: Admin,
    filter: Filter<'a>,
    skipped: Vec<Skipped>,
    rows: Rows,
    shows_messages: bool,
    /// The rows that may still be printed.
    left: u64,
}

/// Prints one row per job, state by state.
pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let filter = args.filter.filter(args.topic.as_deref(), args.group.as_deref())?;
    let names_pending = filter.states.iter().any(|state| state == PENDING);
    let shows_messages = names_pending || args.show_value || std::io::stdout().is_terminal();
    let rows = if args.topic.is_some() {
        Rows::streamed(TOPIC_COLUMNS, args.rows).with_tsv_columns(if shows_messages {
            TOPIC_COLUMNS.len()
        } else {
            STATUS_COLUMNS
        })
    } else if std::io::stdout().is_terminal() {
        // The names of tasks differ in length, so a streamed table would not be aligned.
        Rows::listed(TASK_COLUMNS, args.rows)
    } else {
        Rows::streamed(TASK_COLUMNS, args.rows)
    };
    let left = args.count.unwrap_or(u64::MAX);
    let admin = Admin::new(&args.admin)?;
    let mut listing = Listing { args, admin, filter: filter.clone(), skipped: Vec::new(), rows, shows_messages, left };

    if !filter.criteria.is_empty() || filter.states.iter().any(|state| !STATES.contains(&state.as_str())) {
        listing.print(&filter)?;
    } else if filter.states.is_empty() {
        listing.print_default_states()?;
    } else {
        for state in &filter.states {
            listing.print_state(state)?;
        }
    }
    listing.rows.finish()?;
    check_complete(&listing.skipped)
}

impl Listing<'_> {
    fn print_default_states(&mut self) -> Result<(), Failure> {
        for state in STATES.into_iter().filter(|state| *state != PENDING) {
            self.print_state(state)?;
        }

        self.left = self.left.min(self.args.count.unwrap_or(PENDING_ROWS));
        match self.print_state(PENDING) {
            Ok(true) => {}
            Ok(false) => note("more jobs are pending; list them all with --state pending"),
            // The command must keep working with a cluster that cannot list them yet.
            Err(failure) => note(format_args!("cannot list the pending jobs: {}", one_line(failure.cause()))),
        }
        Ok(())
    }

    fn print_state(&mut self, state: &str) -> Result<bool, Failure> {
        self.print(&Filter { states: vec![state.to_owned()], ..self.filter.clone() })
    }

    /// Prints the matches, and returns whether there were enough rows left for all.
    fn print(&mut self, filter: &Filter<'_>) -> Result<bool, Failure> {
        let is_pending_json = self.args.rows.json && filter.states == [PENDING];
        let has_messages = self.args.topic.is_none() || self.shows_messages || is_pending_json;
        let known_columns = if has_messages { usize::MAX } else { STATUS_COLUMNS };
        let includes_messages = has_messages.to_string();

        let mut token = String::new();
        loop {
            let limit = self.left.clamp(1, PAGE_JOBS).to_string();
            let query = [("include_messages", includes_messages.as_str()), ("limit", &limit), ("page_token", &token)];
            let page = filter.page(&self.admin, &query)?;
            Skipped::merge(&mut self.skipped, page.skipped);

            for job in &page.jobs {
                if self.left == 0 {
                    return Ok(false);
                }
                self.left -= 1;
                self.rows.push_partial(self.row(job)?, known_columns)?;
            }

            token = page.next_page_token;
            if token.is_empty() || self.left == 0 {
                return Ok(token.is_empty());
            }
        }
    }

    fn row(&self, ListedJob { view, message }: &ListedJob) -> Result<Vec<Cell>, Failure> {
        let [key, mut value] = message.as_ref().map_or(Ok([Cell::Absent, Cell::Absent]), peek::cells)?;
        if self.rows.is_table() && !self.args.show_value {
            value = preview(value);
        }

        let id = Cell::text(view.id.as_deref());
        let state = Cell::Text(if view.purged { "purged".to_owned() } else { view.state.to_string() });
        let due = Cell::text(view.due_at_ms.map(utc).as_deref());
        let attempts = Cell::Number(view.attempts.into());
        let error = Cell::text(view.last_error.as_deref().and_then(|error| error.lines().next()));
        if self.args.topic.is_some() {
            return Ok(vec![id, state, due, attempts, error, key, value]);
        }

        let task = Cell::Text(view.topic.clone());
        let enqueued = Cell::text(message.as_ref().and_then(|message| message.timestamp_ms).map(utc).as_deref());
        Ok(vec![id, task, state, enqueued, duration(view.running_ms, &self.rows), due, attempts, error, value])
    }
}

/// Cuts a value to the part that a terminal shows.
pub(super) fn preview(value: Cell) -> Cell {
    match value {
        Cell::Bytes(bytes) if bytes.len() > PREVIEW_BYTES => {
            Cell::Bytes([&bytes[..PREVIEW_BYTES], b"..."].concat().into())
        }
        other => other,
    }
}

const TOPIC_COLUMNS: &[&str] = &["id", "state", "due", "attempts", "last_error", "key", "value"];
/// The first columns of a topic, which need no message.
const STATUS_COLUMNS: usize = 5;
const TASK_COLUMNS: &[&str] =
    &["id", "task", "state", "enqueued", "running_for", "due", "attempts", "last_error", "arguments"];
const PENDING: &str = "pending";
/// The states that the broker lists without a search.
const STATES: [&str; 5] = ["running", "retrying", "delayed", "dead", PENDING];
const PAGE_JOBS: u64 = 100;
/// A whole backlog would scroll the other jobs off the screen.
const PENDING_ROWS: u64 = 100;
/// The part of a value that a table shows.
const PREVIEW_BYTES: usize = 200;
