//! `jobs list [TOPIC]`.

use std::io::IsTerminal as _;

use mortarmq_admin_api::{JobPage, ListedJob};

use crate::admin::{Admin, AdminArgs, Route};
use crate::commands::peek;
use crate::commands::workers::duration;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, one_line, utc};

/// List the running, retrying, delayed, dead and pending jobs of all tasks, or of one topic
///
/// Columns without a topic: id, task, state, enqueued, running_for (in milliseconds, except on a terminal), due, attempts,
/// last_error (its first line), arguments. Enqueued, last_error and arguments need the consume grant.
///
/// Columns with a topic: id, state, due, attempts, last_error (its first line). A terminal, --show-value and --state pending add key
/// and value, and so does --json for pending jobs. They need the consume grant. The value of a task's job holds its arguments.
///
/// Without --state or --count, it lists at most 100 pending jobs. A note on stderr says if any are left out.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq jobs list --state retrying,dead\n  mortarmq jobs list orders\n  mortarmq jobs list orders --state pending --count 20"
)]
pub(crate) struct Args {
    /// The name of a task or topic; without it, all tasks
    topic: Option<String>,
    /// Only the jobs in these states, separated by commas
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = STATES)]
    state: Vec<String>,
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
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// A list that is being printed.
struct Listing<'a> {
    args: &'a Args,
    admin: Admin,
    rows: Rows,
    shows_messages: bool,
    /// The rows that may still be printed.
    left: u64,
}

/// Prints one row per job, state by state.
pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let names_pending = args.state.iter().any(|state| state == PENDING);
    let shows_messages = names_pending || args.show_value || std::io::stdout().is_terminal();
    let rows = if args.topic.is_some() {
        Rows::streamed(TOPIC_COLUMNS, args.rows).with_tsv_columns(if shows_messages { 7 } else { 5 })
    } else if std::io::stdout().is_terminal() {
        // The names of tasks differ in length, so a streamed table would not be aligned.
        Rows::listed(TASK_COLUMNS, args.rows)
    } else {
        Rows::streamed(TASK_COLUMNS, args.rows)
    };
    let left = args.count.unwrap_or(u64::MAX);
    let mut listing = Listing { args, admin: Admin::new(&args.admin)?, rows, shows_messages, left };

    if args.state.is_empty() {
        listing.print_default_states()?;
    }
    for state in &args.state {
        listing.print(state)?;
    }
    listing.rows.finish()
}

impl Listing<'_> {
    fn print_default_states(&mut self) -> Result<(), Failure> {
        for state in STATES.into_iter().filter(|state| *state != PENDING) {
            self.print(state)?;
        }

        self.left = self.left.min(self.args.count.unwrap_or(PENDING_ROWS));
        match self.print(PENDING) {
            Ok(true) => {}
            Ok(false) => note("more jobs are pending; list them all with --state pending"),
            // The command must keep working with a cluster that cannot list them yet.
            Err(failure) => note(format_args!("cannot list the pending jobs: {}", one_line(failure.cause()))),
        }
        Ok(())
    }

    /// Prints the jobs in a state, and returns whether there were enough rows left for all.
    fn print(&mut self, state: &str) -> Result<bool, Failure> {
        let mut token = String::new();
        loop {
            let page = self.page(state, &token)?;
            for job in &page.jobs {
                if self.left == 0 {
                    return Ok(false);
                }
                self.left -= 1;
                self.rows.push(self.row(job, state)?)?;
            }

            token = page.next_page_token;
            if token.is_empty() {
                return Ok(true);
            }
        }
    }

    fn page(&self, state: &str, token: &str) -> Result<JobPage, Failure> {
        let limit = self.left.clamp(1, PAGE_JOBS).to_string();
        let Args { topic: Some(topic), group, .. } = self.args else {
            let query = &[("state", state), ("limit", &limit), ("page_token", token)];
            return self.admin.get(Route { path: &["v1", "jobs"], query });
        };

        let includes_messages = self.shows_messages || (self.args.rows.json && state == PENDING);
        let query = &[
            ("state", state),
            ("group", group.as_deref().unwrap_or_default()),
            ("include_messages", &includes_messages.to_string()),
            ("limit", &limit),
            ("page_token", token),
        ];
        self.admin.get_of_topic(topic, Route { path: &["v1", "topics", topic, "jobs"], query })
    }

    fn row(&self, ListedJob { view, message }: &ListedJob, state: &str) -> Result<Vec<Cell>, Failure> {
        let [key, mut value] = message.as_ref().map_or(Ok([Cell::Absent, Cell::Absent]), peek::cells)?;
        if self.rows.is_table() && !self.args.show_value {
            value = preview(value);
        }

        let id = Cell::text(view.id.as_deref());
        let state = Cell::Text(state.to_owned());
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
const TASK_COLUMNS: &[&str] =
    &["id", "task", "state", "enqueued", "running_for", "due", "attempts", "last_error", "arguments"];
const PENDING: &str = "pending";
const STATES: [&str; 5] = ["running", "retrying", "delayed", "dead", PENDING];
const PAGE_JOBS: u64 = 100;
/// A whole backlog would scroll the other jobs off the screen.
const PENDING_ROWS: u64 = 100;
/// The part of a value that a table shows.
const PREVIEW_BYTES: usize = 200;
