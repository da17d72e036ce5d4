//! `workers`: the live task workers, and the jobs that they run.

use mortarmq_admin_api::{TaskWorker, WorkersView};

use super::tasks::all_pages;
use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, span};

/// List live task workers, or the jobs that they run
///
/// Columns: host, pid, app, slots, free, running, longest (for how long its oldest job has run), oldest_job, tasks (the first 20,
/// or 3 on a terminal). With --jobs: host, pid, id, task, attempt, running_for, for the 20 oldest jobs of each worker.
/// Times are in milliseconds, except on a terminal. Only admins and the owner of a task see its workers.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq workers\n  mortarmq workers --task send_email --jobs")]
pub(crate) struct Args {
    /// Only the workers whose host or app contains this text
    search: Option<String>,
    /// Only the workers that serve this task
    #[arg(long, value_name = "NAME")]
    task: Option<String>,
    /// List their running jobs instead, of all their tasks
    #[arg(long)]
    jobs: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per worker, or per running job.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let search = args.search.as_deref().unwrap_or_default();
    let query = [("search", search), ("task", args.task.as_deref().unwrap_or_default())];
    let workers = all_pages(&admin, "workers", &query, |page: WorkersView| page.workers)?;

    if args.jobs {
        print_jobs(&workers, args.rows)?;
    } else {
        print_workers(&workers, args.rows)?;
    }
    if workers.is_empty() {
        note("no live task worker was found; only admins and the owner of a task see its workers");
    }
    Ok(())
}

fn print_workers(workers: &[TaskWorker], args: RowArgs) -> Result<(), Failure> {
    let columns = &["host", "pid", "app", "slots", "free", "running", "longest", "oldest_job", "tasks"];
    let mut rows = Rows::listed(columns, args);

    for worker in workers {
        let oldest = worker.jobs.first();
        let shown = if rows.is_table() { TABLE_TASKS } else { TaskWorker::LISTED_MAX };
        rows.push(vec![
            Cell::Text(worker.host.clone()),
            Cell::number(worker.pid.map(u64::from)),
            Cell::text(worker.app.as_deref()),
            Cell::number(worker.slots),
            Cell::number(worker.free_slots),
            Cell::Number(worker.running),
            duration(oldest.and_then(|job| job.running_ms), &rows),
            Cell::text(oldest.and_then(|job| job.id.as_deref())),
            Cell::Text(task_names(worker, shown)),
        ])?;
    }
    rows.finish()
}

fn print_jobs(workers: &[TaskWorker], args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["host", "pid", "id", "task", "attempt", "running_for"], args);
    for worker in workers {
        for job in &worker.jobs {
            rows.push(vec![
                Cell::Text(worker.host.clone()),
                Cell::number(worker.pid.map(u64::from)),
                Cell::text(job.id.as_deref()),
                Cell::Text(job.task.clone()),
                Cell::Number(job.attempt.into()),
                duration(job.running_ms, &rows),
            ])?;
        }
    }
    rows.finish()?;

    if workers.iter().any(|worker| worker.running > worker.jobs.len() as u64) {
        note("more jobs are running; list them all with: mortarmq jobs list --state running");
    }
    Ok(())
}

/// A duration, in words on a terminal and otherwise in milliseconds.
pub(super) fn duration(ms: Option<u64>, rows: &Rows) -> Cell {
    if rows.is_table() { Cell::text(ms.map(span).as_deref()) } else { Cell::number(ms) }
}

fn task_names(worker: &TaskWorker, most: usize) -> String {
    let shown = &worker.tasks[..most.min(worker.tasks.len())];
    match worker.task_count.saturating_sub(shown.len() as u64) {
        0 => shown.join(","),
        more => format!("{} and {more} more", shown.join(",")),
    }
}

const TABLE_TASKS: usize = 3;
