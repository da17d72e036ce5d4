//! Plans the moves of families for a rebalance or the removal of a shard. The leader of shard 0 checks the plan and carries it out.

mod spread;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use mortarmq_admin_api::{PlanSteps, ShardView, ShardsView};
use mortarmq_calls::{Failure, FamilyLoad, NewPlan, OrObjections, operations, queries};
use mortarmq_shard::Rule;
use mortarmq_shard::placement::plan::{Goal, SHARDS_WITH_TOPICS_IN_ZERO_MAX};
use mortarmq_types::ShardId;
use mortarmq_wire::ErrorCode;
use tokio::time::Instant;

use self::spread::Spread;
use crate::{Caller, Queue};

impl Queue {
    /// Makes a plan and, unless it is a dry run, starts it. The response has the plan or the objections.
    ///
    /// # Errors
    /// If the caller is no admin, or a shard has no leader.
    pub async fn plan(&self, caller: &Caller, mut plan: NewPlan) -> Result<OrObjections<PlanSteps>, Failure> {
        caller.require_admin()?;
        let view = self.settled_shards(caller).await?;
        let spread = self.spread(caller, &view, plan.goal).await?;
        plan.steps = spread.steps;
        plan.shards = view.shards;

        let (_, response) = self.admin(caller, operations::StartPlan { plan }).await?;
        Ok(response.map(|steps| PlanSteps { large_families: spread.large_families, ..steps }))
    }

    /// Checks that a topic can be untied. Its shard checks again, but can then only keep the ties in silence.
    ///
    /// # Errors
    /// While it shares unfinished parents and children with another topic.
    pub async fn check_untie(&self, caller: &Caller, topic: &str) -> Result<(), Failure> {
        if !self.has(Rule::ParentsKnowChildren) {
            return Ok(());
        }

        let relatives = self.query(caller, queries::Relatives { topic: topic.to_owned() }).await.result?;
        let Some(other) = relatives.first() else { return Ok(()) };
        let text = format!(
            "{topic:?} and {other:?} have unfinished jobs with children in the other: \
             move them together, or untie them once those jobs have ended"
        );
        Err(Failure::new(ErrorCode::MalformedPayload, text))
    }

    /// The shards, for a request whose checks need their sizes and leaders. None if they cannot be listed.
    pub async fn shards_for_checks(&self, caller: &Caller) -> Vec<ShardView> {
        self.settled_shards(caller).await.map(|view| view.shards).unwrap_or_default()
    }

    /// Lists the shards. One that then has no leader has lost its majority, and is not merely holding an election.
    async fn settled_shards(&self, caller: &Caller) -> Result<ShardsView, Failure> {
        let deadline = Instant::now() + ELECTION_TIME;
        loop {
            let view = self.query(caller, queries::Shards {}).await.result?;
            if view.shards.len() < 2 || !view.shards.iter().any(ShardView::lacks_leader) || Instant::now() >= deadline {
                return Ok(view);
            }
            tokio::time::sleep(ELECTION_TIME / 20).await;
        }
    }

    async fn spread(&self, caller: &Caller, view: &ShardsView, goal: Goal) -> Result<Spread, Failure> {
        let open = view.shards.iter().filter(|shard| shard.open);
        let mut targets: BTreeSet<ShardId> = open.map(|shard| ShardId::new(shard.id)).collect();

        let has_work = match goal {
            Goal::Balance => targets.len() > 1,
            Goal::Remove(shard) => {
                targets.remove(&shard);
                shard != ShardId::ZERO && view.shards.iter().any(|found| found.id == shard.get() && found.topics > 0)
            }
        };
        if !has_work || view.plan.as_ref().is_some_and(|plan| plan.running) {
            return Ok(Spread::default());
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
                spread.find_large_families();
                spread.level();
            }
        }
        Ok(spread)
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
/// Longer than a failover (P12).
const ELECTION_TIME: Duration = Duration::from_secs(3);
