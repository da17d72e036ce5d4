//! `Placement(Plan)`: starts, advances or stops the [plan](crate::placement::plan).

use std::sync::Arc;

use mortarmq_types::{MoveId, ShardId};

use super::placement::move_replica;
use super::placement_moves;
use crate::outcome::Refusal;
use crate::placement::plan::{Action, Goal, Plan, PlanCommand, Step};
use crate::placement::{Decision, MoveTarget, NewMove, PlacementError, ShardRow};
use crate::rule::Rule;
use crate::state::State;

pub(super) fn apply(state: &mut State, command: PlanCommand) -> Result<(), PlacementError> {
    let plan = state.placement.plan();
    match command {
        PlanCommand::Start(goal, _) if plan.is_running && plan.goal == goal => {}
        PlanCommand::Start(..) if plan.is_running => return Err(PlacementError::PlanRunning),
        PlanCommand::Start(goal, steps) => start(state, goal, steps)?,
        PlanCommand::Advance(taken) if taken == plan.actions => advance(state),
        PlanCommand::Stop(id) if id == plan.id && plan.is_running => stop(state, "an operator stopped it".to_owned()),
        PlanCommand::Advance(_) | PlanCommand::Stop(_) => {}
    }
    Ok(())
}

fn plan_of(state: &mut State) -> &mut Plan {
    Arc::make_mut(&mut Arc::make_mut(&mut state.placement).plan)
}

fn start(state: &mut State, goal: Goal, steps: Vec<Step>) -> Result<(), PlacementError> {
    let shard = if let Goal::Remove(shard) = goal { shard } else { ShardId::ZERO };
    if !state.placement.shards.contains_key(&shard) || goal == Goal::Remove(ShardId::ZERO) {
        return Err(PlacementError::UnknownShard(shard));
    }

    let plan = plan_of(state);
    *plan = Plan { id: plan.id + 1, goal, is_running: true, steps, actions: plan.actions, ..Plan::default() };
    Ok(())
}

pub(super) fn stop(state: &mut State, failure: String) {
    let plan = plan_of(state);
    plan.is_running = false;
    plan.failure = Some(failure);
}

/// Takes the next action. From apply version 4 on, also takes those after it that need no delay.
fn advance(state: &mut State) {
    let version = state.defaults().apply_version;
    let Some(action) = state.placement.next_action(version) else { return };
    plan_of(state).actions += 1;

    let mut goes_on = take(state, action) && Rule::PlanStepsRunTogether.is_in_force(version);
    while goes_on && let Some(action) = state.placement.next_action(version) {
        goes_on = !state.placement.plan().delays(&action) && take(state, action);
    }
}

/// Returns whether the action has changed anything.
fn take(state: &mut State, action: Action) -> bool {
    match action {
        Action::Begin => begin(state),
        Action::BeginAhead(index) => return begin_step(state, index).is_ok(),
        Action::EndStep => end_step(plan_of(state)),
        Action::GiveUp => give_up(state, &last_abort(state)),
        Action::Add(steps) => plan_of(state).steps.extend(steps),
        Action::Finish => finish(state),
    }
    true
}

fn begin(state: &mut State) {
    plan_of(state).attempts += 1;

    match begin_step(state, 0) {
        Ok(id) => plan_of(state).last_move = id,
        Err(error) => give_up(state, &error.to_string()),
    }
}

fn begin_step(state: &mut State, index: usize) -> Result<Option<MoveId>, Refusal> {
    match state.placement.plan.steps[index].clone() {
        Step::Replica { shard, from, to } => Ok(move_replica(state, shard, from, to).map(|()| None)?),
        Step::Family { key, to, .. } => {
            placement_moves::begin(state, &NewMove { key, to: MoveTarget::Shard(to), unties: false }).map(Some)
        }
    }
}

fn end_step(plan: &mut Plan) {
    plan.steps.remove(0);
    plan.done += 1;
    plan.attempts = 0;
    plan.last_move = None;
}

fn last_abort(state: &State) -> String {
    let table = &state.placement;
    match table.plan.last_move.and_then(|id| table.moves.get(&id)?.decision.as_ref()) {
        Some(Decision::Aborted(reason)) => reason.clone(),
        Some(Decision::Done) | None => "the family is still in its shard".to_owned(),
    }
}

/// A rebalance is still of use without one step, but a removal is not.
fn give_up(state: &mut State, reason: &str) {
    let plan = plan_of(state);
    plan.failure = Some(format!("step {} failed: {reason}", plan.done + 1));

    match plan.goal {
        Goal::Balance => end_step(plan),
        Goal::Remove(_) => plan.is_running = false,
    }
}

fn finish(state: &mut State) {
    plan_of(state).is_running = false;

    let table = Arc::make_mut(&mut state.placement);
    if let Goal::Remove(shard) = table.plan.goal
        && let Some(row) = table.shards.remove(&shard)
    {
        let retired =
            row.replicas.keys().chain(row.retired.keys()).map(|node| (*node, row.latest_incarnation(*node))).collect();
        table.removed.insert(shard, ShardRow { retired, recovered_as: row.recovered_as, ..ShardRow::default() });
    }
}
