//! Plans the moves of families for a rebalance or the removal of a shard. The leader of shard 0 checks the plan and carries it out.

mod spread;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use mortarmq_admin_api::{PlanSteps, ShardsView};
use mortarmq_calls::{Failure, FamilyLoad, NewPlan, OrObjections, operations, queries};
use mortarmq_shard::placement::plan::{Goal, SHARDS_WITH_TOPICS_IN_ZERO_MAX, Step};
use mortarmq_types::ShardId;
use mortarmq_wire::ErrorCode;

use self::spread::Spread;
use crate::{Caller, Queue};

impl Queue {
    /// Makes a plan and, unless it is a dry run, starts it. The response has the plan or the objections.
    ///
    /// # Errors
    /// If the caller is no admin, or a shard has no leader.
    pub async fn plan(&self, caller: &Caller, mut plan: NewPlan) -> Result<OrObjections<PlanSteps>, Failure> {
        caller.require_admin()?;
        plan.steps = self.family_steps(caller, plan.goal).await?;
        let (_, response) = self.admin(caller, operations::StartPlan { plan }).await?;
        Ok(response)
    }

    async fn family_steps(&self, caller: &Caller, goal: Goal) -> Result<Vec<Step>, Failure> {
        let view = self.query(caller, queries::Shards {}).await.result?;
        let open = view.shards.iter().filter(|shard| shard.open);
        let mut targets: BTreeSet<ShardId> = open.map(|shard| ShardId::new(shard.id)).collect();

        let has_work = match goal {
            Goal::Balance => targets.len() > 1,
            Goal::Remove(shard) => {
                targets.remove(&shard);
                shard != ShardId::ZERO && view.shards.iter().any(|found| found.id == shard.get() && found.topics > 0)
            }
        };
        if !has_work || view.plan.is_some_and(|plan| plan.running) {
            return Ok(Vec::new());
        }

        let spares_zero = targets.len() > SHARDS_WITH_TOPICS_IN_ZERO_MAX;
        if spares_zero {
            targets.remove(&ShardId::ZERO);
        }

        let mut spread = Spread::new(targets, self.recent_loads(caller).await?);
        match goal {
            Goal::Remove(shard) => spread.empty(shard),
            Goal::Balance => {
                if spares_zero {
                    spread.empty(ShardId::ZERO);
                }
                spread.level();
            }
        }
        Ok(spread.steps)
    }

    /// The families with their traffic between two samples.
    async fn recent_loads(&self, caller: &Caller) -> Result<Vec<FamilyLoad>, Failure> {
        let earlier: HashMap<_, _> = self.loads(caller).await?.into_iter().map(|it| (it.topic, it.traffic)).collect();
        tokio::time::sleep(SAMPLE_TIME).await;

        let mut loads = self.loads(caller).await?;
        for load in &mut loads {
            load.traffic = earlier.get(&load.topic).map_or(0, |before| load.traffic.saturating_sub(*before));
        }
        Ok(loads)
    }

    async fn loads(&self, caller: &Caller) -> Result<Vec<FamilyLoad>, Failure> {
        let reply = self.query(caller, queries::Loads {}).await;
        let loads = reply.result?;
        if reply.is_stale { Err(unmeasured()) } else { Ok(loads) }
    }
}

/// Removes the names that a caller who is no admin may not see, and the reasons, which can quote any name.
pub(crate) fn hide_names(caller: &Caller, view: &mut ShardsView) {
    for found in &mut view.moves {
        found.topics.retain(|name| caller.rights.may_see(name));
    }

    let reasons = view.moves.iter_mut().map(|found| &mut found.reason);
    for reason in reasons.chain(view.plan.as_mut().map(|plan| &mut plan.failure)).flatten() {
        "only an admin can see the reason".clone_into(reason);
    }
}

fn unmeasured() -> Failure {
    Failure::new(
        ErrorCode::ReadOnlyDegraded,
        "a shard did not report its load; nothing was changed: see mortarmq shards list",
    )
}

/// Spans many batches, and is short enough for an operator to wait for.
const SAMPLE_TIME: Duration = Duration::from_secs(2);
