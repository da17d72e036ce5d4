//! The part of shard 0's leader in a rebalance or the removal of a shard: it checks a new plan, and advances the recorded one.

use std::collections::BTreeMap;

use mortarmq_admin_api::Objection;
use mortarmq_calls::{NewPlan, QueryResponse};
use mortarmq_shard::Command;
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::placement::PlacementError;
use mortarmq_shard::placement::plan::{Action, Goal, PlanCommand, STEPS_MAX, Step};
use mortarmq_types::{MonotonicTime, MoveId, ShardId};

use super::room::{Seen, check_families};
use super::{object, pending_nodes};
use crate::api::views::plans;
use crate::base::Base;
use crate::cluster::Cluster;
use crate::engine::Engine;
use crate::write::waiter::{Change, WaiterKind};

impl Cluster {
    /// Handles a request whose read index is confirmed. One with the goal of the running plan joins that.
    pub(crate) fn start_plan(&self, engine: &mut Engine, query: u64, request: &NewPlan) {
        let current = engine.base.state().placement.plan();
        let response = match self.draft_plan(&engine.base, request) {
            _ if current.is_running && current.goal == request.goal => QueryResponse::Plan(plans::remaining(current)),
            Err(objection) => QueryResponse::Objections(vec![objection]),
            Ok(steps) if request.dry_run || (steps.is_empty() && request.goal == Goal::Balance) => {
                QueryResponse::Plan(plans::draft(&steps))
            }
            Ok(steps) => return propose(engine, query, PlanCommand::Start(request.goal, steps)),
        };
        engine.base.reply(query, Ok(response));
    }

    /// Proposes the next action of the plan, if there is one. Call it on every tick.
    pub(crate) fn advance_plan(&mut self, engine: &mut Engine, now: MonotonicTime) {
        let table = &engine.base.state().placement;
        let Some(action) =
            table.next_action(engine.base.state().defaults().apply_version).filter(|_| engine.base.is_ready())
        else {
            self.plan_due_since = None;
            return;
        };

        let waited_ms = now.since_ms(*self.plan_due_since.get_or_insert(now));
        let delay_ms = match action {
            _ if !table.plan().delays(&action) => 0,
            Action::Finish => LINGER_MS,
            _ => RETRY_MS,
        };

        if waited_ms >= delay_ms && engine.writes.log_has_capacity(&engine.base, 0) {
            self.plan_due_since = None;
            engine.writes.add_command(&command(PlanCommand::Advance(table.plan().actions)), WaiterKind::Nobody);
        }
    }

    fn draft_plan(&self, base: &Base, request: &NewPlan) -> Result<Vec<Step>, Objection> {
        let table = &base.state().placement;
        if table.plan().is_running {
            return object("plan_running", PlacementError::PlanRunning.to_string());
        }

        let mut steps = match request.goal {
            Goal::Remove(ShardId::ZERO) => return object("shard_zero", "shard 0 cannot be removed".to_owned()),
            Goal::Remove(shard) if table.shards().contains_key(&shard) => Vec::new(),
            Goal::Remove(shard) => return object("unknown_shard", format!("shard {shard} does not exist")),
            Goal::Balance if let Some((node, _)) = pending_nodes(base).next() => {
                return object(
                    "members_changing",
                    format!("node {node} is joining or leaving: wait until that is done"),
                );
            }
            Goal::Balance => self.replica_steps(base, Seen(&request.shards)),
        };

        steps.extend_from_slice(&request.steps);
        steps.truncate(STEPS_MAX);
        check_families(base, Seen(&request.shards), &steps)?;
        Ok(steps)
    }

    fn replica_steps(&self, base: &Base, seen: Seen) -> Vec<Step> {
        let settled = base.state().placement.shards().iter().filter(|(_, row)| row.is_open && row.leaving.is_empty());
        let shards: BTreeMap<_, _> = settled.map(|(shard, row)| (*shard, row.staying().collect())).collect();
        self.running_layout(base).level(shards, seen)
    }
}

/// Handles a request whose read index is confirmed.
pub(crate) fn stop_plan(engine: &mut Engine, query: u64) {
    let plan = engine.base.state().placement.plan();
    if plan.is_running {
        return propose(engine, query, PlanCommand::Stop(plan.id));
    }

    let objection = Objection { code: "no_plan".to_owned(), message: "no rebalance or removal is running".to_owned() };
    engine.base.reply(query, Ok(QueryResponse::Objections(vec![objection])));
}

/// Stops the plan if a move that is being canceled is one of its steps. It would otherwise begin that move again.
pub(crate) fn stop_plan_of(engine: &mut Engine, canceled: MoveId) {
    let table = &engine.base.state().placement;
    if table.undecided().any(|(id, row)| id == canceled && table.is_planned(row)) {
        engine.writes.add_command(&command(PlanCommand::Stop(table.plan().id)), WaiterKind::Nobody);
    }
}

fn propose(engine: &mut Engine, query: u64, change: PlanCommand) {
    engine.writes.add_command(&command(change), WaiterKind::Change { query, change: Box::new(Change::Plan) });
}

fn command(change: PlanCommand) -> Command {
    Command::Placement(Box::new(PlacementCommand::Plan(change)))
}

/// Outlasts a failover, and the time for which the table keeps the row of a topic that was never created.
const RETRY_MS: u64 = 3000;
/// An emptied shard still sends back the requests that follow old routes. Once it is removed, they would time out.
const LINGER_MS: u64 = 1000;
