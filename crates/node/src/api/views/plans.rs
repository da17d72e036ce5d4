//! Describes the plan of the placement table, and the loads that a plan is made from.

use mortarmq_admin_api::{PlanSteps, PlanView, StepView};
use mortarmq_calls::FamilyLoad;
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::plan::{Goal, Plan, Step};
use mortarmq_shard::{State, Topic};

/// The progress of the latest plan, if there was one.
pub(crate) fn progress(plan: &Plan) -> Option<PlanView> {
    (plan.id > 0).then(|| PlanView {
        id: plan.id,
        removes: if let Goal::Remove(shard) = plan.goal { Some(shard.get()) } else { None },
        running: plan.is_running,
        done: plan.done,
        total: plan.done + plan.steps.len() as u64,
        failure: plan.failure.clone(),
    })
}

pub(crate) fn remaining(plan: &Plan) -> PlanSteps {
    PlanSteps { id: Some(plan.id), ..draft(&plan.steps) }
}

pub(crate) fn draft(steps: &[Step]) -> PlanSteps {
    PlanSteps { id: None, steps: steps.iter().map(step).collect(), large_families: Vec::new() }
}

/// The families that have a topic.
pub(crate) fn loads(state: &State) -> Vec<FamilyLoad> {
    let mut loads = Vec::new();
    for family in state.families() {
        let topics = || family.topics().map(|id| &state.topics[&id]);
        let Some(oldest) = topics().next() else { continue };

        let count = topics().filter(|topic| !topic.holds_dead_letters()).count() as u64;
        loads.push(FamilyLoad {
            topics: count,
            ties: if count > 1 { state.describe_ties(&family) } else { Vec::new() },
            topic: oldest.name.clone(),
            shard: state.shard_id(),
            bytes: state.family_bytes(&family),
            traffic: topics().map(|topic| traffic(state, topic)).sum(),
        });
    }
    loads
}

fn traffic(state: &State, topic: &Topic) -> u64 {
    let mut traffic = super::topics::messages(topic);
    for (number, partition) in topic.partitions.iter().enumerate() {
        for id in topic.groups.values() {
            traffic += state.groups[id].partitions[number].counters(partition.last_seq).delivered;
        }
    }
    traffic
}

fn step(step: &Step) -> StepView {
    match step {
        Step::Replica { shard, from, to } => StepView {
            kind: "replica".to_owned(),
            name: shard.to_string(),
            from: from.get().into(),
            to: to.get().into(),
            bytes: None,
        },
        Step::Family { key, from, to, bytes } => StepView {
            kind: "family".to_owned(),
            name: match key {
                Key::Name(name) | Key::Exchange(name) => name.clone(),
                Key::Id(id) => id.to_hex(),
            },
            from: from.get(),
            to: to.get(),
            bytes: Some(*bytes),
        },
    }
}
