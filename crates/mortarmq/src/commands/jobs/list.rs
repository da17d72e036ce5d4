//! `jobs list TOPIC`.

use mortarmq_admin_api::{JobPage, JobView};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, one_line, utc};

/// List a group's running, retrying, delayed and dead jobs
///
/// Columns: id, state, due, attempts, last_error (its first line). To see the pending jobs, use `peek`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq jobs list orders\n  mortarmq jobs list orders --state dead")]
pub(crate) struct Args {
    /// Topic name
    topic: String,
    /// Only the jobs in these states, separated by commas
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = STATES, default_values = STATES, hide_default_value = true)]
    state: Vec<String>,
    /// Consumer group; without it, the topic's only group or `default`
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per job, state by state.
pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let group = args.group.as_deref().unwrap_or_default();
    let mut rows = Rows::streamed(&["id", "state", "due", "attempts", "last_error"], args.rows);
    let mut is_empty = true;

    for state in &args.state {
        let mut token = String::new();
        loop {
            let query = &[("state", state.as_str()), ("group", group), ("page_token", &token)];
            let page: JobPage =
                admin.get_of_topic(&args.topic, Route { path: &["v1", "topics", &args.topic, "jobs"], query })?;
            page.jobs.iter().try_for_each(|job| rows.push(row(job, state)))?;
            is_empty &= page.jobs.is_empty();

            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
    }

    if is_empty && rows.is_table() {
        let topic = one_line(&args.topic);
        note(format_args!("jobs that only wait for a worker are not listed; count them: mortarmq groups list {topic}"));
    }
    rows.finish()
}

fn row(job: &JobView, state: &str) -> Vec<Cell> {
    vec![
        Cell::text(job.id.as_deref()),
        Cell::Text(state.to_owned()),
        Cell::text(job.due_at_ms.map(utc).as_deref()),
        Cell::Number(job.attempts.into()),
        Cell::text(job.last_error.as_deref().and_then(|error| error.lines().next())),
    ]
}

const STATES: [&str; 4] = ["running", "retrying", "delayed", "dead"];
