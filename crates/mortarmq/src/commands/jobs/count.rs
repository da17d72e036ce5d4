//! `jobs count [TOPIC]`.

use mortarmq_admin_api::{ErrorText, JobCount};

use super::filter::{FilterArgs, check_complete};
use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, grouped, note};

/// Count the retained jobs that match a filter, by state or by error
///
/// Columns: state, jobs. With --errors: jobs, error_group, and the group's commonest exact texts. Exits with 4 if some jobs could not be searched.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq jobs count --tag customer:42\n  mortarmq jobs count --state dead --errors"
)]
pub(crate) struct Args {
    /// The name of a task or topic; without it, all tasks
    #[arg(conflicts_with = "tasks")]
    topic: Option<String>,
    /// Consumer group; without it, the topic's only group or `default`
    #[arg(long, value_name = "NAME", requires = "topic")]
    group: Option<String>,
    /// Count by the group of the last error, which has # for ids, numbers and times; leaves out done jobs
    #[arg(long)]
    errors: bool,
    #[command(flatten)]
    rows: RowArgs,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let filter = args.filter.filter(args.topic.as_deref(), args.group.as_deref())?;
    let count = filter.count(&Admin::new(&args.admin)?)?;

    if args.errors { print_errors(&count, args.rows) } else { print_states(&count, args.rows) }?;
    check_complete(&count.skipped)
}

fn print_states(count: &JobCount, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["state", "jobs"], args);
    for (state, jobs) in &count.states {
        rows.push(vec![Cell::Text(state.clone()), Cell::Number(*jobs)])?;
    }
    rows.finish()
}

fn print_errors(count: &JobCount, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["jobs", "error_group", "texts"], args);
    for group in &count.errors {
        let shown = if args.json { group.texts.len() } else { TEXTS_SHOWN };
        let texts: Vec<_> = group.texts.iter().take(shown).map(|ErrorText { text, .. }| text.as_str()).collect();
        let texts = if args.json { Cell::json(&texts.into()) } else { Cell::Text(texts.join(" | ")) };
        rows.push(vec![Cell::Number(group.count), Cell::Text(group.group.clone()), texts])?;
    }
    rows.finish()?;

    if count.other_errors > 0 {
        note(format_args!(
            "{} jobs have rarer errors, and the counts above can be too low",
            grouped(count.other_errors)
        ));
    }
    Ok(())
}

const TEXTS_SHOWN: usize = 3;
