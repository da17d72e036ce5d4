//! Changes all jobs that match a filter: it counts them, and then passes each page of their search to a batch route.

use std::collections::BTreeMap;

use mortarmq_admin_api::{JobChanged, JobCriteria, Skipped};

use super::filter::{Filter, FilterArgs, check_complete};
use super::target::{self, Change};
use crate::admin::Admin;
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Cell, Progress, Rows, grouped, one_line, warn};

/// The jobs to change: those that are named, or all that match a filter.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(mut_arg("words", |words| words.required(false)))]
pub(crate) struct Args {
    /// Without ids or a filter, change the jobs of all tasks
    #[arg(long, conflicts_with = "words")]
    all: bool,
    /// With a filter, count the matches and change nothing
    #[arg(long, conflicts_with = "words")]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    pub(super) named: target::Args,
    #[command(flatten)]
    filter: FilterArgs,
}

/// The results so far.
#[derive(Default)]
struct Tally {
    changed: u64,
    /// The jobs that have left their state since they were found.
    conflicts: u64,
    /// The number of jobs with each error.
    failures: BTreeMap<String, u64>,
    children_left: u64,
    skipped: Vec<Skipped>,
}

impl Args {
    /// The filter of a change, unless the command names its jobs.
    pub(super) fn filter(&self, change: &Change) -> Result<Option<Filter<'_>>, Failure> {
        let filter = self.filter.filter(None, None)?;
        let is_empty = filter.tasks.is_empty() && filter.states.is_empty() && filter.criteria.is_empty();

        let problem = match (self.named.is_given(), is_empty) {
            (true, true) => return Ok(None),
            (true, false) => "ids and a filter cannot be combined".to_owned(),
            (false, true) if !self.all => "no job is selected".to_owned(),
            (false, _) if self.named.has_options() => "--group and --offset need a job's id or position".to_owned(),
            (false, _) => match filter.states.iter().find(|state| !change.states.contains(&state.as_str())) {
                Some(state) => {
                    format!("{} takes only jobs that are {}, not {state}", change.verb, change.states.join(", "))
                }
                None if filter.states.is_empty() => {
                    let states = change.states.iter().map(|state| (*state).to_owned()).collect();
                    return Ok(Some(Filter { states, ..filter }));
                }
                None => return Ok(Some(filter)),
            },
        };
        Err(Failure::arguments(problem, "give ids, or TOPIC PARTITION SEQ, or a filter such as --task NAME, or --all"))
    }
}

/// Prints the numbers of matched, changed and failed jobs.
pub(super) fn change_all(args: &Args, filter: Filter<'_>, change: &Change) -> Result<(), Failure> {
    let admin = Admin::patient(&args.named.admin)?;
    let count = filter.count(&admin)?;
    let mut tally = Tally { skipped: count.skipped, ..Tally::default() };

    if !args.dry_run && count.count > 0 {
        args.confirm.ask(&format!("{} {} jobs", change.verb, grouped(count.count)), &args.named.admin.admin)?;

        // The time leaves out the jobs that have come since the count, which the user has confirmed.
        let filter = Filter { criteria: JobCriteria { until_ms: count.newest_at_ms, ..filter.criteria }, ..filter };
        let progress = Progress::of("jobs", Some(count.count));
        tally.change_pages(&admin, &filter, change, &progress).inspect_err(|_| {
            warn(format_args!(
                "at least {} jobs were changed before the error, and perhaps more",
                grouped(tally.changed)
            ));
        })?;
    }

    let failed = tally.failures.values().sum();
    let rows = Rows::listed(&["matched", "changed", "failed"], args.named.rows);
    rows.finish_with([count.count, tally.changed, failed].map(Cell::Number).into())?;
    tally.report(failed)
}

impl Tally {
    fn change_pages(
        &mut self,
        admin: &Admin,
        filter: &Filter<'_>,
        change: &Change,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let mut token = String::new();
        loop {
            let query = [("order", "newest"), ("include_messages", "false"), ("limit", BATCH), ("page_token", &token)];
            let page = filter.page(admin, &query)?;
            for skipped in page.skipped {
                if !self.skipped.iter().any(|known| (&known.topic, &known.reason) == (&skipped.topic, &skipped.reason))
                {
                    self.skipped.push(skipped);
                }
            }

            let ids: Vec<_> = page.jobs.iter().filter_map(|job| job.view.id.clone()).collect();
            if ids.len() < page.jobs.len() {
                *self.failures.entry(NO_ID.to_owned()).or_default() += (page.jobs.len() - ids.len()) as u64;
            }
            if !ids.is_empty() {
                change.send(admin, &ids, "default")?.into_iter().for_each(|result| self.add(change, result));
            }
            progress.bar().inc(page.jobs.len() as u64);

            token = page.next_page_token;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    fn add(&mut self, change: &Change, JobChanged { status, job, error, .. }: JobChanged) {
        self.children_left += job.as_ref().and_then(|job| job.children).map_or(0, |children| children.left);
        match status {
            200 => self.changed += 1,
            409 if job.is_some_and(|job| change.is_done(&job)) => self.changed += 1,
            409 => self.conflicts += 1,
            _ => *self.failures.entry(error.map(|body| body.error).unwrap_or_default()).or_default() += 1,
        }
    }

    fn report(&self, failed: u64) -> Result<(), Failure> {
        if self.conflicts > 0 {
            warn(format_args!("{} jobs have changed their state since they were found", grouped(self.conflicts)));
        }
        if self.children_left > 0 {
            warn(format_args!("children that may still run: {}; --running stops running ones", self.children_left));
        }
        for (error, jobs) in self.failures.iter().take(ERRORS_SHOWN) {
            warn(one_line(&format!("{} jobs: {error}", grouped(*jobs))));
        }
        check_complete(&self.skipped)?;

        if failed == 0 {
            return Ok(());
        }
        Err(Failure::refused(
            format!("the change failed for {} jobs", grouped(failed)),
            "fix the cause, and repeat the command",
        ))
    }
}

/// Few enough for the time limit of a batch route.
const BATCH: &str = "200";
const ERRORS_SHOWN: usize = 10;
const NO_ID: &str = "changing a job needs the consume grant on its task";
