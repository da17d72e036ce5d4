//! `tasks`: each task with its jobs, failures and times.

use mortarmq_admin_api::{TaskSchedule, TaskView, TasksView};
use serde::de::DeserializeOwned;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, span};

/// List tasks with their jobs, failures and times
///
/// Columns: task, status (failing, paused, both, no worker or ok), workers, the jobs that are pending, delayed, retrying, running, done
/// and dead, then for the last hour failed_percent (of the attempts), run_ms and wait_ms (means), then schedule and error
/// (the commonest recent one, which needs the consume grant). A pipe and JSON add app, canceled and dropped.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq tasks\n  mortarmq tasks mail --sort failures")]
pub(crate) struct Args {
    /// Only the tasks whose name or app contains this text
    search: Option<String>,
    /// The order; attention puts failing tasks and those without a worker first, and the others but name put the highest first
    #[arg(long, value_name = "ORDER", default_value = "name", value_parser = ORDERS)]
    sort: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per task.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let query = [("search", args.search.as_deref().unwrap_or_default()), ("sort", &args.sort)];
    let tasks = all_pages(&admin, "tasks", &query, |page: TasksView| page.tasks)?;

    let is_table = Rows::listed(&COLUMNS, args.rows).is_table();
    let columns = if is_table { &COLUMNS[..TABLE_COLUMNS] } else { &COLUMNS[..] };
    let mut rows = Rows::listed(columns, args.rows);
    for task in &tasks {
        rows.push(cells(task).into_iter().take(columns.len()).collect())?;
    }
    rows.finish()?;

    if tasks.is_empty() && args.search.is_none() {
        note("no tasks: a task appears when its worker starts or its first job is enqueued");
    }
    Ok(())
}

/// Fetches the items of all pages of `/v1/tasks` or `/v1/workers`.
pub(super) fn all_pages<Page: DeserializeOwned, Item>(
    admin: &Admin,
    name: &str,
    query: &[(&str, &str)],
    items_of: impl Fn(Page) -> Vec<Item>,
) -> Result<Vec<Item>, Failure> {
    let limit = PAGE_ITEMS.to_string();
    let mut items = Vec::new();
    loop {
        let offset = items.len().to_string();
        let query = [query, &[("offset", offset.as_str()), ("limit", limit.as_str())]].concat();
        let page = items_of(admin.get(Route { path: &["v1", name], query: &query })?);

        let is_last = page.len() < PAGE_ITEMS;
        items.extend(page);
        if is_last {
            return Ok(items);
        }
    }
}

fn cells(task: &TaskView) -> [Cell; COLUMNS.len()] {
    let TaskView { jobs, last_hour, .. } = task;
    [
        Cell::Text(task.name.clone()),
        Cell::Text(status(task).to_owned()),
        Cell::Number(task.workers),
        Cell::Number(jobs.pending),
        Cell::Number(jobs.delayed),
        Cell::Number(jobs.retrying),
        Cell::Number(jobs.running),
        Cell::Number(jobs.done),
        Cell::Number(jobs.dead),
        Cell::number(last_hour.failures_per_mille().map(|share| share.div_ceil(10))),
        Cell::number(last_hour.run_mean_ms),
        Cell::number(last_hour.wait_mean_ms),
        Cell::text(task.schedule.as_ref().map(timing).as_deref()),
        Cell::text(task.error.as_ref().map(|error| error.text.as_str())),
        Cell::text(task.app.as_deref()),
        Cell::Number(jobs.canceled),
        Cell::Number(jobs.dropped),
    ]
}

const fn status(task: &TaskView) -> &'static str {
    if task.failing {
        if task.paused { "failing, paused" } else { "failing" }
    } else if task.paused {
        "paused"
    } else if task.workers == 0 && task.jobs.running == 0 {
        "no worker"
    } else {
        "ok"
    }
}

fn timing(schedule: &TaskSchedule) -> String {
    let timing = match (&schedule.cron, &schedule.time_zone) {
        (Some(cron), Some(zone)) => format!("{cron} {zone}"),
        (Some(cron), None) => cron.clone(),
        (None, _) => format!("every {}", span(schedule.interval_ms.unwrap_or_default())),
    };
    if schedule.paused { format!("{timing}, paused") } else { timing }
}

const COLUMNS: [&str; 17] = [
    "task",
    "status",
    "workers",
    "pending",
    "delayed",
    "retrying",
    "running",
    "done",
    "dead",
    "failed_percent",
    "run_ms",
    "wait_ms",
    "schedule",
    "error",
    "app",
    "canceled",
    "dropped",
];
/// A terminal has no room for the others.
const TABLE_COLUMNS: usize = 14;
const ORDERS: [&str; 9] =
    ["name", "attention", "pending", "running", "retrying", "dead", "failures", "run_time", "wait_time"];
const PAGE_ITEMS: usize = 1000;
