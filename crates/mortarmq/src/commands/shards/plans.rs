//! `shards rebalance` and `shards remove`.

use mortarmq_admin_api::{PlanSteps, PlanView, RebalanceRequest};

use super::moves::MoveProgress;
use super::{REMEDY, follow, objected};
use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, one_line};

/// Arguments of `shards rebalance`.
#[derive(Debug, clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Only list the steps
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `shards remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// ID of the shard
    shard: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, clap::Args)]
struct CommonArgs {
    /// Return once the plan is recorded; it runs in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

pub(super) fn rebalance(RebalanceArgs { dry_run, common }: &RebalanceArgs) -> Result<(), Failure> {
    let admin = Admin::new(&common.admin)?;
    let route = Route { path: &["v1", "cluster", "shards", "rebalance"], query: &[] };
    let plan: PlanSteps = admin.post(route, &serde_json::json!(RebalanceRequest { dry_run: *dry_run }), REMEDY)?;
    print(&plan, common.rows)?;
    for family in &plan.large_families {
        note(one_line(&format!("{family}, so they cannot be spread; see docs/operating/scaling.md")));
    }

    match plan.id {
        Some(id) if !dry_run && !common.no_wait => wait(&admin, id)?,
        None if plan.steps.is_empty() => note("no move would improve the balance"),
        Some(_) | None => {}
    }
    Ok(())
}

pub(super) fn remove(RemoveArgs { shard, common }: &RemoveArgs) -> Result<(), Failure> {
    let admin = Admin::new(&common.admin)?;
    let route = Route { path: &["v1", "cluster", "shards", &shard.to_string()], query: &[] };
    let plan: PlanSteps = admin.send_with_remedy(route, Method::Delete, objected)?;
    print(&plan, common.rows)?;

    match plan.id {
        Some(id) if !common.no_wait => wait(&admin, id),
        Some(_) | None => Ok(()),
    }
}

/// The state of a plan in one line.
pub(super) fn describe(plan: &PlanView) -> String {
    let name = plan.removes.map_or_else(|| "the rebalance".to_owned(), |shard| format!("the removal of shard {shard}"));
    match &plan.failure {
        _ if plan.running => format!("{name} has taken {} of {} steps", plan.done, plan.total),
        Some(failure) => format!("{name} is incomplete: {}", one_line(failure)),
        None => format!("{name} is complete"),
    }
}

fn wait(admin: &Admin, id: u64) -> Result<(), Failure> {
    note("the plan continues even if this command is interrupted");
    let mut progress = MoveProgress::new();

    let plan = follow(admin, |view| {
        let plan = view.plan.filter(|plan| plan.id >= id)?;
        if plan.id > id || !plan.running {
            return Some(plan);
        }
        progress.show(describe(&plan), view.moves.iter().find(|found| found.is_running()));
        None
    })?;
    drop(progress);

    if plan.id > id {
        return Err(Failure::local(
            "the plan has ended, and another has replaced its result",
            "see: mortarmq shards list",
        ));
    }
    if plan.failure.is_some() {
        return Err(Failure::local(describe(&plan), "see mortarmq shards list --moves, and repeat this command"));
    }
    note(describe(&plan));
    Ok(())
}

fn print(plan: &PlanSteps, rows: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["kind", "name", "from", "to", "bytes"], rows);
    for step in &plan.steps {
        rows.push(vec![
            Cell::Text(step.kind.clone()),
            Cell::Text(step.name.clone()),
            Cell::Number(step.from.into()),
            Cell::Number(step.to.into()),
            Cell::number(step.bytes),
        ])?;
    }
    rows.finish()
}
